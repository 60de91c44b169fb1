# SPDX-License-Identifier: BSD-3-Clause
"""Long first writes go to the disk once (decision 46), and are as safe as logged ones."""

from collections.abc import Callable

import pytest
from support.filler import PIECE, Filler
from support.stack import Stack
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(240)


def _filler(stack: Stack, pieces: int) -> Filler:
    stack.create_volume("disk", "1G")
    return Filler(stack.gateway("disk").uri, 0, pieces * PIECE)


def _await_more(filler: Filler, pieces: int) -> None:
    enough = len(filler.acknowledged) + pieces
    wait_until(lambda: bool(filler.error) or len(filler.acknowledged) >= enough, "writes")
    assert filler.error is None


@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_they_bypass_the_log_and_survive_kills(
    stack_factory: Callable[..., Stack], backend: str
) -> None:
    stack = stack_factory(chunkserver_options=("--backend", backend, "--wal-size", "128M"))
    filler = _filler(stack, 2000)
    filler.start()
    _await_more(filler, 20)
    filler.stop()
    logged, bypassed, recalled = (
        stack.chunkserver_metric(f"{name}_bytes_total")
        for name in ("wal", "log_bypassed", "log_recalled")
    )
    assert 0 < recalled < logged < bypassed / 2
    filler.start()
    for _ in range(4):
        stack.chunkserver.kill()
        stack.chunkserver.start()
        _await_more(filler, 20)
    filler.stop()
    assert filler.verify() >= 100
    assert stack.chunkserver_metric("bad_blocks") == 0


def test_one_replica_that_has_them_and_one_that_lacks_them_are_a_majority(
    stack_factory: Callable[..., Stack],
) -> None:
    """After a start the one does not know what is committed before the other has every entry, also
    those whose blocks were written again."""
    stack = stack_factory(replicas=3, chunkserver_options=("--wal-size", "256M"))
    has, lost, lacks = stack.chunkservers
    filler = _filler(stack, 40)
    lacks.kill()
    filler.start()
    wait_until(lambda: len(filler.acknowledged) == 40, "writes")
    filler.stop()
    assert stack.chunkserver_metric("log_bypassed_bytes_total") > 0
    has.kill()
    lost.kill()
    has.start()
    lacks.start()
    assert filler.verify() == 40
