# SPDX-License-Identifier: BSD-3-Clause
"""A client's calls leave a leader that has gone silent, and share what they learn about it."""

import asyncio
import contextlib
from types import SimpleNamespace

import grpc
import pytest
from support.waiting import LIMIT_S, eventually

from gateway.client import servers as module
from gateway.client.servers import LOOK, Servers

DEAD, SUCCESSOR, STANDBY = ADDRESSES = ("127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3")
POLL = ("/copygate.ExportService/ListExports", *LOOK[1:])
HOUR_S = 3600


@pytest.fixture
async def site(monkeypatch):
    """Nothing is sent. A call to DEAD ends only when the test puts an error into `errors`."""
    made = SimpleNamespace(calls=[], errors=asyncio.Queue(), is_elected=True)

    async def attempt(address, name, _request, _kind, timeout_s, **_):
        made.calls.append((address, name, timeout_s))
        if address == DEAD:
            raise await made.errors.get()
        if address == STANDBY or not made.is_elected:
            raise module._error(grpc.StatusCode.UNAVAILABLE, "standby", DEAD)
        return address, ""

    class Link(str):
        __slots__ = ()

        def lost(self):
            pass

    monkeypatch.setattr(module, "_try", attempt)
    monkeypatch.setattr(module, "Link", lambda address, _: Link(address))
    monkeypatch.setattr(module, "TRY_S", 0.01)
    made.servers = Servers(",".join(ADDRESSES), LIMIT_S)
    return made


async def begin(site, *call, **options):
    def count():
        return sum(name == call[0] for _, name, _ in site.calls)

    before, task = count(), asyncio.create_task(site.servers.call(*call, **options))
    await eventually(lambda: count() > before, "the call")
    return task


async def answerer(call):
    return (await asyncio.wait_for(call, LIMIT_S))[0]


async def test_long_poll_moves_when_another_call_finds_the_successor(site):
    poll = await begin(site, *POLL, wait_s=HOUR_S)
    await site.servers.call(*LOOK)
    assert await answerer(poll) == SUCCESSOR


async def test_call_does_not_wait_again_for_a_server_that_is_still_silent(site, monkeypatch):
    site.is_elected = False
    first = await begin(site, *LOOK)
    await eventually(lambda: len(site.calls) > 1, "a search")
    first.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await first
    site.is_elected = True
    monkeypatch.setattr(module, "TRY_S", HOUR_S)
    assert await answerer(site.servers.call(*LOOK)) == SUCCESSOR


async def test_long_poll_that_moves_late_has_time_for_its_whole_wait(site, monkeypatch):
    poll = await begin(site, *POLL, wait_s=HOUR_S)
    loop = asyncio.get_running_loop()
    now = loop.time
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: now() + HOUR_S / 2)
        site.errors.put_nowait(module._error(grpc.StatusCode.UNAVAILABLE, "reset"))
        assert await answerer(poll) == SUCCESSOR
    assert site.calls[-1][2] > HOUR_S


async def test_late_failure_at_the_dead_leader_does_not_lead_away_from_its_successor(site):
    site.servers._heard = float("inf")  # a change is then sent without a look
    change = await begin(site, "/curve.mds.CurveFSService/DeleteFile", *LOOK[1:])
    await site.servers.call(*LOOK)
    site.errors.put_nowait(module._error(grpc.StatusCode.DEADLINE_EXCEEDED, "late"))
    with pytest.raises(module.DeadlineError):
        await change
    assert site.servers.current == SUCCESSOR


async def test_calls_that_find_the_same_successor_go_straight_to_it(site):
    site.is_elected = False
    polls = [await begin(site, *POLL) for _ in range(3)]
    site.is_elected = True
    assert [await answerer(poll) for poll in polls] == [SUCCESSOR] * 3
    asked = sorted(address for address, name, _ in site.calls if name == POLL[0])
    assert asked == [DEAD] * 3 + [SUCCESSOR] * 3
