# SPDX-License-Identifier: BSD-3-Clause
from gateway.proto.conditions_pb2 import LunFacts

from gateway.health import condition, paths


def test_no_takeover_is_advised_while_it_would_cut_another_host_off():
    active = LunFacts.Path(gateway="g1", state=paths.DOWN, problem=f"{paths.STRANDS}h2")
    standby = LunFacts.Path(gateway="g2", state=paths.STANDBY)
    [problem] = condition.of_lun(LunFacts(volume="/v", paths=[active, standby]))
    assert "log each host in to every gateway" in repr(problem)
    assert "copygate" not in repr(problem)
