# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots of several volumes at one moment, or of one that is shared: the writers hold still, and
all snapshots come to be or none."""

import asyncio
import threading

import pytest
from support.snapshot_writers import Writer, watching
from support.waiting import LIMIT_S, eventually

from gateway.errors import (
    BusyError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
)
from gateway.mds.shared.snapshots import Snapshots
from gateway.mds.volumes import groups
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
pytestmark = pytest.mark.asyncio


@pytest.fixture
def long_hold(monkeypatch):
    """The server waits for writers that are slow to pause, and does not start another attempt."""
    monkeypatch.setattr("gateway.mds.shared.groups.HOLD_S", LIMIT_S)


@pytest.fixture
async def writers(mds, long_hold):
    """Of /a and /b."""
    for path in ("/a", "/b", "/idle"):
        await mds.client.create_volume(path, GIB)
    async with watching([await Writer(mds, path).open() for path in ("/a", "/b")]) as made:
        yield made


@pytest.fixture
def time_out_only(mds, monkeypatch):
    """Replaces the clock of group snapshots by one that advances only while the server waits for
    the writer of `path`. The writers in `others` have all the time they need."""

    async def install(path, others):
        silent_id, news, now_s = (await mds.client.info(path)).id, Snapshots.news, 0.0

        async def simulated_news(self, file_id, timeout_s):
            nonlocal now_s
            if file_id != silent_id:
                return await news(self, file_id, LIMIT_S)
            await eventually(lambda: all(writer.holding for writer in others))
            now_s += timeout_s
            return False

        monkeypatch.setattr(Snapshots, "news", simulated_news)
        for module in ("groups", "snapshots"):
            monkeypatch.setattr(f"gateway.mds.shared.{module}.now_s", lambda: now_s)

    return install


async def names(mds, path):
    return [s.name for s in await mds.client.list_snapshots(path) if not s.is_being_deleted]


async def test_all_writers_hold_still_and_the_snapshots_are_done(mds, writers):
    taken = await mds.client.create_snapshots(["/a@x", "/b@x", "/idle@x"])
    assert [(s.path, s.is_pending) for s in taken] == [
        ("/a@x", False), ("/b@x", False), ("/idle@x", False),
    ]  # fmt: skip
    assert all(w.was_held and not w.holding for w in writers)
    assert [w.number for w in writers] == [s.number + 1 for s in taken[:2]]
    assert not any(s.is_pending for s in await mds.client.list_snapshots("/a"))


async def test_what_a_writer_breaks_is_tried_again_and_leaves_nothing(mds, writers):
    writers[1].breaks = 1
    await mds.client.create_snapshots(["/a@x", "/b@x"])
    assert (await names(mds, "/a"), await names(mds, "/b")) == (["x"], ["x"])
    assert writers[0].was_held > 1


async def test_a_writer_that_does_not_answer_is_named_and_the_others_go_on(
    mds, writers, time_out_only
):
    await mds.client.create_volume("/dead", GIB)
    await Writer(mds, "/dead").open()
    await time_out_only("/dead", writers[:1])
    with pytest.raises(BusyError, match=r"writes /dead, does not respond"):
        await mds.client.create_snapshots(["/a@x", "/dead@x"], wait_s=1)
    await eventually(lambda: not writers[0].holding)
    mds.clock.move(60)
    with pytest.raises(BusyError, match=r"writes /dead, .*may still be writing"):
        await mds.client.create_snapshots(["/dead@x", "/idle@x"], wait_s=1)
    assert await names(mds, "/a") == []


async def test_snapshots_of_a_group_that_nobody_sees_to_any_more_go(mds, writers):
    writers[0].stuck = True
    making = asyncio.create_task(mds.client.create_snapshots(["/a@x", "/idle@x"]))

    async def both_taken():
        return await names(mds, "/a") == await names(mds, "/idle") == ["x"]

    async def both_gone():
        return await names(mds, "/a") == await names(mds, "/idle") == []

    await eventually(both_taken)
    assert all(s.is_pending for s in await mds.client.list_snapshots("/idle"))
    with pytest.raises(BusyError, match="may yet be discarded"):
        await mds.client.create_snapshot("/idle@x")
    making.cancel()
    await mds.restart()
    await eventually(both_gone)


async def test_what_makes_no_group_is_refused_at_once(mds, writers):
    with pytest.raises(InvalidArgumentError, match="names a volume twice"):
        await mds.client.create_snapshots(["/a@x", "/a@y"])
    await mds.client.create_snapshot("/b@x")
    with pytest.raises(ExistsError):
        await mds.client.create_snapshots(["/a@x", "/b@x"])
    await mds.client.create_volume("/old", GIB)
    await Writer(mds, "/old").open(watches=False)
    with pytest.raises(InvalidArgumentError, match="does not support pausing its writes"):
        await mds.client.create_snapshots(["/a@x", "/old@x"])
    assert writers[0].was_held == 0


@pytest.mark.parametrize("owned", [False, True])
async def test_all_who_share_a_volume_hold_still_for_its_snapshot(mds, long_hold, owned):
    await mds.client.create_volume("/disk", GIB)
    made = [await Writer(mds, "/disk").open()] if owned else []  # they joined the one who has it
    made += [await Writer(mds, "/disk").open(shares=True) for _ in range(2)]
    async with watching(made):
        assert not (await mds.client.create_snapshot("/disk@x")).is_pending
        before = [w.was_held for w in made]
        assert all(before)
        keep = [ns.SnapshotSchedule.Keep(count=1, periodS=60)]
        await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=3600, keep=keep))

        async def taken():
            return len(await names(mds, "/disk")) > 1

        await eventually(taken)
        assert all(w.was_held > held for w, held in zip(made, before, strict=True))


async def test_one_of_those_who_share_a_volume_may_be_dead(mds, long_hold, monkeypatch):
    finish = Snapshots.finish  # the only wait that includes the dead writer
    monkeypatch.setattr(Snapshots, "finish", lambda self, info, _: finish(self, info, deadline=0))
    await mds.client.create_volume("/disk", GIB)
    await Writer(mds, "/disk").open(shares=True)
    mds.clock.move(60)
    async with watching([await Writer(mds, "/disk").open(shares=True) for _ in range(2)]) as made:
        taken = await mds.client.create_snapshot("/disk@x")
        assert taken.is_pending, "it may be cut off from us, and write on"
        assert all(w.was_held for w in made)


async def test_leases_that_ran_out_while_the_server_heard_nobody_are_not_taken_for_death(
    mds, beat, monkeypatch
):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    made = [await Writer(mds, "/disk").open(shares=True) for _ in range(2)]
    mds.clock.move(60)
    async with watching(made[:1]):
        for _ in range(3):
            with pytest.raises(BusyError, match="writes /disk, does not respond"):
                await mds.client.create_snapshot("/disk@x", wait_s=1)
            await mds.client.heartbeat(beat())
            mds.clock.move(5)
        await mds.client.heartbeat(beat())
        mds.clock.move(6)
        monkeypatch.setattr("gateway.mds.shared.groups.HOLD_S", LIMIT_S)
        assert (await mds.client.create_snapshot("/disk@x", wait_s=0)).is_pending


async def test_a_silent_client_that_cannot_hold_still_is_named_also_after_a_start(mds):
    await mds.client.create_volume("/disk", GIB)
    await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)  # as CurveBS's does
    mds.clock.move(60)
    await mds.next_sweep()
    await mds.restart()
    async with watching([await Writer(mds, "/disk").open(shares=True) for _ in range(2)]):
        with pytest.raises(BusyError, match="may still be writing"):
            await mds.client.create_snapshot("/disk@x", wait_s=1)


@pytest.mark.parametrize("trouble", ["is silent", "goes on too early"])
async def test_a_schedule_waits_for_a_moment_at_which_all_hold_still(mds, trouble):
    await mds.client.create_volume("/disk", GIB)
    made = [await Writer(mds, "/disk").open(shares=True) for _ in range(2)]
    keep = [ns.SnapshotSchedule.Keep(count=1, periodS=60)]

    async def missed():
        return bool((await mds.client.status()).missed_schedules)

    async def done():
        listed = await mds.client.list_snapshots("/disk")
        return [s for s in listed if not s.is_being_deleted and not s.is_pending]

    made[1].breaks = 1000
    async with watching(made[:1] if trouble == "is silent" else made):
        await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=3600, keep=keep))
        await eventually(missed)
        assert not await done()
        made[1].breaks = 0
        async with watching(made[1:] if trouble == "is silent" else []):
            await eventually(done)
            await mds.next_schedule_check()
            assert len(await names(mds, "/disk")) == 1


async def test_scheduled_snapshot_is_discarded_if_a_writer_resumed_while_another_was_slow(mds):
    await mds.client.create_volume("/disk", GIB)
    made = [await Writer(mds, "/disk").open(shares=True) for _ in range(2)]
    slow, early = sorted(made, key=lambda writer: writer.session)  # as the server checks them
    slow.stuck, early.breaks = True, 1
    keep = [ns.SnapshotSchedule.Keep(count=1, periodS=60)]

    async def finished():
        listed = await mds.client.list_snapshots("/disk")
        return [s.number for s in listed if not s.is_being_deleted and not s.is_pending]

    async with watching(made):
        await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=3600, keep=keep))
        await eventually(lambda: slow.number > 1 and early.number > 1)
        await asyncio.sleep(0.2)  # time for the early writer to pause again, if it is asked to
        slow.stuck = False
        async with watching([slow]):
            assert 1 not in await eventually(finished)


async def test_numbers_that_writers_have_learned_are_not_used_again(mds, writers, monkeypatch):
    """Else the next snapshot would lack what was written with them before it."""

    def fails(*_args, **_more):
        raise StorageError("the disk is gone")

    with monkeypatch.context() as patch, pytest.raises(StorageError):
        patch.setattr(groups, "take", fails)
        await mds.client.create_snapshots(["/a@x", "/b@x"])
    await eventually(lambda: writers[0].number > 1)
    made = await mds.client.create_snapshot("/a@y")
    assert made.number >= 2
    assert not made.is_pending
    assert writers[0].number > made.number

    async def only_the_later_one():
        return (await names(mds, "/a"), await names(mds, "/b")) == (["y"], [])

    await eventually(only_the_later_one)


async def test_writers_go_on_while_the_store_notes_the_snapshots(mds, writers, monkeypatch):
    take, gone_on = groups.take, threading.Event()

    def takes(*args, **more):
        assert gone_on.wait(LIMIT_S)
        return take(*args, **more)

    monkeypatch.setattr(groups, "take", takes)
    making = asyncio.create_task(mds.client.create_snapshots(["/a@x", "/b@x"]))
    await eventually(lambda: all(writer.number > 1 for writer in writers))
    gone_on.set()
    assert [taken.number for taken in await making] == [1, 1]


async def test_a_snapshot_is_not_there_before_all_hold_still(mds, writers, time_out_only):
    writers[0].when_held = asyncio.Event().wait
    await time_out_only("/a", writers[1:])
    making = asyncio.create_task(mds.client.create_snapshots(["/a@x", "/b@x"], wait_s=1))
    await eventually(lambda: writers[1].was_held > 0)
    assert await names(mds, "/b") == []
    with pytest.raises(NotFoundError):
        await mds.client.info("/b@x")
    with pytest.raises(BusyError, match="writes /a, does not respond"):
        await making
    assert await names(mds, "/b") == []


async def test_who_begins_to_write_while_the_others_hold_still_is_noticed(
    mds, writers, time_out_only
):
    """He has the old number, and may write with it after that moment."""

    async def another_comes():
        writers[0].when_held = None
        await Writer(mds, "/idle").open()

    writers[0].when_held = another_comes
    await time_out_only("/idle", writers[:1])
    with pytest.raises(BusyError, match="writes /idle, does not respond"):
        await mds.client.create_snapshots(["/a@x", "/idle@x"], wait_s=2)
    assert writers[0].was_held > 1
    assert (await names(mds, "/a"), await names(mds, "/idle")) == ([], [])
