# SPDX-License-Identifier: BSD-3-Clause
"""The status blames no chunkserver for the delays of the metadata server."""

import asyncio
import threading
from types import SimpleNamespace

import pytest
from support.waiting import LIMIT_S, eventually

from gateway.daemon import background
from gateway.errors import CopygateError
from gateway.mds import heartbeat, housekeeping
from gateway.proto import cluster_pb2 as cl

ALL = (1, 2, 3, 4, 5, 6)


@pytest.fixture
async def report(mds, beat, lead):
    """Sends a heartbeat of one of six chunkservers, each of which leads eight copysets."""

    def send(number, **changes):
        copysets = lead(*range(8 * number - 7, 8 * number + 1), member_id=number)
        return mds.client.heartbeat(beat(number, number, copysets=copysets, **changes))

    for number in ALL:
        await mds.add_chunkserver(number)
        await report_all(send, ALL[:number])
    return send


async def report_all(send, numbers):
    await asyncio.gather(*map(send, numbers))


def outage(status):
    return [one.id for one in status.chunkservers if not one.online], status.copysets.leaderless


async def test_heartbeats_that_wait_for_the_store_are_no_outage(mds, report, monkeypatch):
    async def impersonate(number):
        with pytest.raises(CopygateError):
            await report(number, uuid="00000000-0000-0000-0000-000000000099")

    arrived, entered, release = [], threading.Event(), threading.Event()
    check = heartbeat.Heartbeats._refuse_stale
    monkeypatch.setattr(
        heartbeat.Heartbeats, "_refuse_stale", lambda *call: arrived.append(check(*call))
    )
    service = mds.server.term.service
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(mds.server.store.run(lambda _: entered.set() or release.wait(LIMIT_S)))
        await eventually(entered.is_set)
        tasks.create_task(report_all(report, ALL[:-1]))
        tasks.create_task(impersonate(6))
        await eventually(lambda: len(arrived) == len(ALL))
        mds.clock.move(4)
        asked = tasks.create_task(service.operators.status())
        await asyncio.sleep(0)
        release.set()
    assert outage(asked.result()) == ([6], 8)


async def test_heartbeat_that_times_out_in_the_server_is_a_sign_of_life(mds, report):
    context = mds.server.term.service.context
    with pytest.raises(asyncio.CancelledError), context.liveness.serving(1, context.now_ms):
        mds.clock.move(5)
        raise asyncio.CancelledError
    assert outage(await mds.client.status()) == ([2, 3, 4, 5, 6], 40)


async def test_pause_of_the_server_is_no_outage_and_hides_none(mds, report, monkeypatch):
    monkeypatch.setattr(housekeeping, "TICK_S", 0)
    monkeypatch.setattr(
        housekeeping, "time", SimpleNamespace(monotonic=lambda: mds.clock.now_ms() / 1000)
    )
    service = mds.server.term.service
    ticking = background.start(service.housekeeping._excuse_always(), "ticks")
    await asyncio.sleep(0)
    mds.clock.move(40)
    await asyncio.sleep(0)
    await background.stop(ticking)
    assert outage(await mds.client.status()) == ([], 0)
    assert {one.state for one in await mds.client.list_copysets()} == {cl.CopysetStatus.HEALTHY}
    mds.clock.move(3)
    await report_all(report, ALL[:-1])
    assert outage(await mds.client.status()) == ([6], 8)
