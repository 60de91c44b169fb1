# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate rejoin` refuses to delete."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from gateway.api import rejoin
from gateway.errors import InvalidArgumentError
from gateway.proto import cluster_pb2 as cl

State = cl.CopysetStatus.State


def cluster_with(*states):
    """A cluster as the command sees it, with a copyset in each of the states."""
    copysets = [
        cl.CopysetStatus(logical_pool_id=1, copyset_id=n, state=state, configuration_epoch=1)
        for n, state in enumerate(states, 1)
    ]
    return SimpleNamespace(
        status=lambda: SimpleNamespace(replicas=3),
        run=lambda _: copysets,
    )


@pytest.mark.parametrize("state", [State.LEADERLESS, State.NO_MAJORITY])
def test_what_a_copyset_without_a_leader_may_need_is_kept(state):
    with pytest.raises(InvalidArgumentError, match="1 copysets of chunkserver 2 have no leader"):
        rejoin._check_others(cluster_with(State.HEALTHY, state), Path("/disk"), 2)


def test_what_the_others_have_may_go():
    rejoin._check_others(cluster_with(State.HEALTHY, State.DEGRADED), Path("/disk"), 2)
