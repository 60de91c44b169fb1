# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate cluster check` says of chunkservers."""

from gateway.health import faults, health
from gateway.proto import cluster_pb2 as cl


def server(number, machine="m1", state="online", **changes):
    fields = {
        "id": number, "server": machine, "state": state.upper(), "online": state == "online",
        "address": f"10.0.0.1:{number}", "data_directory": f"/d/{number}", "copysets": 3,
    }  # fmt: skip
    return fields | changes


def said(*servers):
    status = health.describe(cl.ClusterStatusResponse(chunkservers=servers), "", {})
    return [problem.what for problem in faults.silent(status)]


def test_a_machine_that_is_silent_is_told_from_a_single_chunkserver():
    assert said(server(1), server(2)) == []
    assert said(server(1), server(2, state="unstable")) == [
        "chunkserver 2 (10.0.0.1:2, /d/2) is unstable"
    ]
    gone = [server(n, state="offline") for n in (1, 2)]
    assert said(*gone, server(3, "m2")) == ["machine m1 with 2 chunkservers is unreachable"]
    assert said(server(1, state="offline", retiring=True, copysets=0)) == []
