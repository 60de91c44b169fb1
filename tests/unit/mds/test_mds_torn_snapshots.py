# SPDX-License-Identifier: BSD-3-Clause
"""A snapshot is marked exactly when a writer that was not paused may have torn it."""

import pytest
from support.snapshot_writers import Writer, watching
from support.waiting import LIMIT_S, eventually

from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
async def _volume(mds, monkeypatch):
    monkeypatch.setattr("gateway.mds.shared.groups.HOLD_S", LIMIT_S)
    monkeypatch.setattr("gateway.mds.shared.snapshots.Snapshots.finish", _no_wait)
    await mds.client.create_volume("/disk", GIB)


async def _no_wait(*_):
    """The test's clock stands still, so a pending snapshot would be waited for in vain."""


async def sharers(mds, count, path="/disk"):
    return [await Writer(mds, path).open(shares=True) for _ in range(count)]


async def cut_off(mds, count, path="/disk"):
    made = await sharers(mds, count, path)
    mds.clock.move(60)
    return made


async def marks(mds, path="/disk"):
    return [s.may_be_torn for s in await mds.client.list_snapshots(path)]


@pytest.mark.parametrize(
    ("silent", "live", "torn"),
    [(0, 1, False), (0, 2, False), (1, 0, False), (1, 1, True), (1, 2, True), (2, 0, True)],
)
async def test_snapshot_is_marked_if_one_of_several_writers_is_silent(mds, silent, live, torn):
    await cut_off(mds, silent)
    async with watching(await sharers(mds, live)):
        taken = await mds.client.create_snapshot("/disk@x")
    assert (taken.may_be_torn, taken.is_suspect) == (torn, False)
    await mds.restart()
    assert await marks(mds) == [torn]


async def test_snapshot_is_marked_if_the_owner_is_silent_and_another_client_shares(mds, caplog):
    await Writer(mds, "/disk").open()
    mds.clock.move(60)
    async with watching(await sharers(mds, 1)):
        assert (await mds.client.create_snapshot("/disk@x")).may_be_torn
    assert "/disk@x may be torn" in caplog.text
    assert caplog.text.count("(lease expired)") == 1


async def test_snapshot_is_marked_if_a_client_that_cannot_pause_shares_the_volume(mds):
    await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    async with watching(await sharers(mds, 1)):
        assert (await mds.client.create_snapshot("/disk@x")).may_be_torn


@pytest.mark.parametrize("shares", [True, False])
async def test_pending_snapshot_is_marked_if_a_client_joins_without_a_takeover(mds, shares):
    await mds.client.create_snapshot("/disk@final")
    await sharers(mds, 1)
    assert (await mds.client.create_snapshot("/disk@pending")).is_pending
    await Writer(mds, "/disk").open(shares=shares)
    assert await marks(mds) == [False, shares]


async def test_whole_group_is_marked_if_the_only_writer_of_one_volume_is_silent(mds):
    await mds.client.create_volume("/log", GIB)
    await cut_off(mds, 1)
    async with watching([await Writer(mds, "/log").open()]):
        taken = await mds.client.create_snapshots(["/log@x", "/disk@x"])
    assert [s.may_be_torn for s in taken] == [True, True]


@pytest.mark.parametrize("live", [1, 2])
async def test_scheduled_snapshot_is_marked(mds, live):
    await cut_off(mds, 1)
    keep = [ns.SnapshotSchedule.Keep(count=1, periodS=60)]
    async with watching(await sharers(mds, live)):
        await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=3600, keep=keep))
        assert await eventually(lambda: marks(mds)) == [True]


async def test_snapshot_is_not_marked_after_a_takeover_has_fenced_the_silent_writer(mds):
    await cut_off(mds, 2)
    owner = await Writer(mds, "/disk").open()
    await mds.client.create_snapshot("/disk@tells-the-owner")
    async with watching([owner]):
        await eventually(lambda: owner.number > 1)
        assert not (await mds.client.create_snapshot("/disk@x")).may_be_torn


async def test_snapshot_is_not_marked_after_the_silent_writer_has_returned(mds):
    made = await cut_off(mds, 2)
    for writer in made:
        request = ns.ReFreshSessionRequest(fileName="/disk", sessionID=writer.session)
        await mds.call(request, ns.ReFreshSessionResponse)
    async with watching(made):
        assert not (await mds.client.create_snapshot("/disk@x")).may_be_torn
