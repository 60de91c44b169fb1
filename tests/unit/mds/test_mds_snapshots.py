# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots: their records, who has to know of one before it is done, how chunks forget them."""

import asyncio

import pytest
from support.waiting import eventually

from gateway.errors import BusyError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.mds.volumes import schedule
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
pytestmark = pytest.mark.asyncio


async def opened(mds, path="/disk", *, writes=True, watches=None):
    """A session's id; one that ``writes`` has taken the volume over."""
    watches = writes if watches is None else watches
    request = ns.OpenFileRequest(fileName=path, numbered=writes, watches=watches)
    request.process.program = "test"
    response = await mds.call(request, ns.OpenFileResponse)
    assert response.statusCode == ns.kOK
    session_id = response.protoSession.sessionID
    if writes:
        request = ns.IncreaseFileEpochRequest(fileName=path, sessionID=session_id, numbered=True)
        response = await mds.call(request, ns.IncreaseFileEpochResponse)
        assert response.statusCode == ns.kOK
    return session_id


def watch(mds, session_id, number, path="/disk", epoch=None):
    request = ns.WatchFileRequest(fileName=path, sessionID=session_id, seqNum=number, epoch=epoch)
    return asyncio.create_task(mds.call(request, ns.WatchFileResponse))


async def info(mds, path="/disk"):
    return (await mds.call(ns.GetFileInfoRequest(fileName=path), ns.GetFileInfoResponse)).fileInfo


async def names(mds, path="/disk"):
    return [snapshot.name for snapshot in await mds.client.list_snapshots(path)]


async def test_a_watch_is_answered_at_once_when_the_number_is_higher_and_else_after_a_while(mds):
    await mds.restart(lease_s=1)
    await mds.client.create_volume("/disk", GIB)
    session = await opened(mds)
    answer = await watch(mds, session, 0)
    assert answer.fileInfo.seqNum == 1
    assert not answer.HasField("waitedMs")
    answer = await watch(mds, session, 1)
    assert answer.statusCode == ns.kOK
    assert answer.waitedMs >= 200


async def test_a_watch_renews_the_lease(mds):
    await mds.restart(lease_s=4)
    await mds.client.create_volume("/disk", GIB)
    session = await opened(mds)
    mds.clock.move(3)
    answer = await watch(mds, session, 1)
    mds.clock.move(2)
    assert answer.leaseTime == 4_000_000
    assert answer.waitedMs > 0
    with pytest.raises(BusyError):
        await mds.client.delete("/disk")


async def test_a_watch_tells_what_the_volume_is_when_it_is_answered(mds, monkeypatch):
    """The client would take old news for new ones: a volume that has grown would shrink."""
    await mds.client.create_volume("/disk", GIB)

    async def resize_and_time_out(_waits, _timeout_s):
        await mds.client.resize("/disk", 2 * GIB)
        return False

    monkeypatch.setattr("gateway.mds.shared.snapshots.wait_among", resize_and_time_out)
    answer = await watch(mds, await opened(mds), 1)
    assert answer.fileInfo.length == 2 * GIB


async def test_only_who_has_the_volume_open_can_watch_it(mds):
    await mds.client.create_volume("/disk", GIB)
    assert (await watch(mds, "nobody", 0)).statusCode == ns.kSessionNotExist


async def test_a_snapshot_takes_the_volume_s_number_and_the_volume_the_next_one(mds):
    await mds.client.create_volume("/disk", GIB)
    made = await mds.client.create_snapshot("/disk@monday")
    assert (made.path, made.number, made.size, made.is_pending) == ("/disk@monday", 1, GIB, False)
    unnamed = await mds.client.create_snapshot("/disk")
    assert (unnamed.path, unnamed.number) == ("/disk@2", 2)
    now = await info(mds)
    assert (now.seqNum, now.newestSnapshot) == (3, 2)
    await mds.client.resize("/disk", 2 * GIB)
    await mds.restart()
    assert await names(mds) == ["monday", "2"]
    then = await info(mds, "/disk@monday")
    assert (then.fileName, then.fileType) == ("disk@monday", ns.INODE_SNAPSHOT_PAGEFILE)
    assert (then.id, then.seqNum, then.length) == (now.id, 1, GIB)
    assert then.uuid not in (now.uuid, b"")


async def test_a_snapshot_is_done_when_its_volume_s_writer_says_the_new_number(mds):
    await mds.client.create_volume("/disk", GIB)
    writer = await opened(mds)
    await opened(mds, writes=False)
    watching = watch(mds, writer, 1)
    making = asyncio.create_task(mds.client.create_snapshot("/disk@now"))
    told = await watching
    assert (told.fileInfo.seqNum, told.fileInfo.newestSnapshot) == (2, 1)
    assert not (await asyncio.wait([making], timeout=0.1))[0]
    assert (await info(mds, "/disk@now")).pending
    again = watch(mds, writer, 2)
    assert not (await making).is_pending
    assert not (await info(mds, "/disk@now")).pending
    await mds.client.create_snapshot("/disk@later", wait_s=0)
    assert (await again).fileInfo.seqNum == 3


async def test_who_takes_a_volume_over_speaks_for_the_one_before_when_chunkservers_know_it(mds):
    await mds.client.create_volume("/disk", GIB)
    await opened(mds)
    mds.clock.move(60)  # that one may write on
    second = await opened(mds)
    assert (await mds.client.create_snapshot("/disk@now", wait_s=0)).is_pending

    async def settled():
        return not (await info(mds, "/disk@now")).pending

    watching = [watch(mds, second, 2, epoch=0)]
    assert not (await asyncio.wait(watching, timeout=0.5))[0]
    assert not await settled()
    watching.append(watch(mds, second, 2, epoch=(await info(mds)).epoch))
    await eventually(settled)
    for task in watching:
        task.cancel()


async def test_a_snapshot_does_not_wait_for_a_writer_that_closes_the_volume(mds):
    await mds.client.create_volume("/disk", GIB)
    writer = await opened(mds)
    making = asyncio.create_task(mds.client.create_snapshot("/disk@now"))
    await eventually(lambda: names(mds))
    await mds.call(ns.CloseFileRequest(fileName="/disk", sessionID=writer), ns.CloseFileResponse)
    assert not (await making).is_pending


async def test_a_snapshot_stays_pending_while_the_writer_is_cut_off_and_until_another_one_writes(
    mds,
):
    await mds.client.create_volume("/disk", GIB)
    await opened(mds)
    mds.clock.move(60)
    assert (await mds.client.create_snapshot("/disk@now", wait_s=1)).is_pending
    await mds.restart()
    assert (await info(mds, "/disk@now")).pending
    await watch(mds, await opened(mds), 1)
    assert (await info(mds, "/disk@now")).pending, "it has not said that it knows"
    watching = watch(mds, await opened(mds), 2)

    async def settled():
        return not (await info(mds, "/disk@now")).pending

    await eventually(settled)
    watching.cancel()


async def test_a_snapshot_is_done_without_a_silent_writer_when_chunkservers_refuse_its_number(
    mds, beat
):
    """Also one that does not answer us: the writer may reach it. Those of another pool, which is
    off, have nothing of the volume."""
    await mds.client.apply_topology(cl.Topology(pools=[cl.Topology.Pool(name="off", replicas=1)]))
    await mds.add_chunkserver()
    await mds.add_chunkserver(2)
    await mds.add_chunkserver(3, pool="off", zone="off")
    await mds.client.create_volume("/disk", GIB)
    await opened(mds)
    mds.clock.move(60)
    await mds.client.heartbeat(beat())
    assert (await mds.client.create_snapshot("/disk@now", wait_s=1)).is_pending

    async def told():
        return (await mds.client.heartbeat(beat())).epochs

    await eventually(told)
    raised = await mds.client.heartbeat(beat())
    file_id = (await info(mds)).id
    assert [(e.file_id, e.epoch) for e in raised.epochs][-1] == (file_id | 1 << 63, 2)
    assert (await info(mds, "/disk@now")).pending
    await mds.client.heartbeat(beat(epoch_revision=raised.epoch_revision))

    async def settled():
        return not (await info(mds, "/disk@now")).pending

    mds.clock.move(3600)
    await mds.next_snapshot_check()
    assert not await settled()
    await mds.client.heartbeat(beat(2, 2, epoch_revision=raised.epoch_revision))
    await eventually(settled)


async def test_creation_waits_until_the_chunkservers_refuse_a_crashed_writer(mds, beat):
    """Backups and replication delete a snapshot that is pending, so they would fail each time."""
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    await opened(mds)
    mds.clock.move(60)
    await mds.client.heartbeat(beat())
    making = asyncio.create_task(mds.client.create_snapshot("/disk@now"))

    async def answered():
        raised = await mds.client.heartbeat(beat())
        await mds.client.heartbeat(beat(epoch_revision=raised.epoch_revision))
        await asyncio.wait([making], timeout=1)
        return making.done()

    await eventually(answered)
    assert not making.result().is_pending


async def test_a_writer_that_is_cut_off_for_days_is_not_forgotten(mds, beat):
    """It writes on without us: a snapshot that did not wait for it would change with that."""
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    await opened(mds)
    for _ in range(4):
        mds.clock.move(24 * 3600)
        await mds.next_sweep()
    await mds.client.heartbeat(beat())
    assert (await mds.client.create_snapshot("/disk@now", wait_s=1)).is_pending


@pytest.mark.parametrize("curvebs", [True, False])
async def test_clients_that_do_not_watch_have_two_leases_to_learn_of_a_snapshot(mds, curvebs):
    await mds.client.create_volume("/disk", GIB)
    if curvebs:
        reply = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
        session = reply.protoSession.sessionID
    else:
        session = await opened(mds, watches=False)
    made = await mds.call(ns.CreateSnapShotRequest(fileName="/disk"), ns.CreateSnapShotResponse)
    assert (made.statusCode, made.snapShotFileInfo.seqNum) == (ns.kOK, 1)
    mds.clock.move(1.5 * mds.config.lease_s)
    assert (await info(mds, "/disk@1")).pending
    refresh = ns.ReFreshSessionRequest(fileName="/disk", sessionID=session)
    assert (await mds.call(refresh, ns.ReFreshSessionResponse)).statusCode == ns.kOK
    mds.clock.move(0.6 * mds.config.lease_s)

    async def settled():
        return not (await info(mds, "/disk@1")).pending

    await eventually(settled)


async def test_a_try_again_is_not_a_second_snapshot(mds):
    await mds.client.create_volume("/disk", GIB)
    request = ns.CreateSnapShotRequest(fileName="/disk@a", token=7)
    made = [await mds.call(request, ns.CreateSnapShotResponse) for _ in range(2)]
    assert [m.snapShotFileInfo.seqNum for m in made] == [1, 1]
    with pytest.raises(ExistsError, match="already has a snapshot a;"):
        await mds.client.create_snapshot("/disk@a")


@pytest.mark.parametrize("name", ["12", "a@b", "", "-x", "x" * 250])
async def test_names_that_no_snapshot_can_have(mds, name):
    await mds.client.create_volume("/disk", GIB)
    with pytest.raises((InvalidArgumentError, NotFoundError)):
        await mds.client.create_snapshot(f"/disk@{name}")
    assert await names(mds) == []


async def test_a_snapshot_is_read_like_a_volume_and_never_written(mds):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", 4 * GIB)
    get = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=True)
    segment = (await mds.call(get, ns.GetOrAllocateSegmentResponse)).pageFileSegment
    await mds.client.create_snapshot("/disk@a")
    session = await opened(mds, "/disk@a", writes=False)
    get.fileName, get.allocateIfNotExist = "/disk@a", False
    assert (await mds.call(get, ns.GetOrAllocateSegmentResponse)).pageFileSegment == segment
    get.offset = GIB
    hole = await mds.call(get, ns.GetOrAllocateSegmentResponse)
    assert (hole.statusCode, hole.unallocatedUntil) == (ns.kSegmentNotAllocated, 4 * GIB)
    assert hole.unallocatedForMs > 60_000, "what is allocated later is nothing to it"
    get.allocateIfNotExist = True
    assert (await mds.call(get, ns.GetOrAllocateSegmentResponse)).statusCode == ns.kNotSupported
    refresh = ns.ReFreshSessionRequest(fileName="/disk@a", sessionID=session, numbered=True)
    assert (await mds.call(refresh, ns.ReFreshSessionResponse)).fileInfo.seqNum == 1
    take = ns.IncreaseFileEpochRequest(fileName="/disk@a", sessionID=session)
    assert (await mds.call(take, ns.IncreaseFileEpochResponse)).statusCode == ns.kNotSupported
    for change in (
        mds.client.resize("/disk@a", 8 * GIB),
        mds.client.rename("/disk@a", "/b"),
        mds.client.delete("/disk@a"),
    ):
        with pytest.raises(InvalidArgumentError, match="is a snapshot"):
            await change
    assert await mds.client.clients("/disk") == []
    assert len(await mds.client.clients("/disk@a")) == 1
    with pytest.raises(BusyError, match="is open at"):
        await mds.client.delete_snapshot("/disk@a")
    close = ns.CloseFileRequest(fileName="/disk@a", sessionID=session)
    assert (await mds.call(close, ns.CloseFileResponse)).statusCode == ns.kOK
    by_number = ns.GetOrAllocateSegmentRequest(
        fileName="/disk", offset=0, allocateIfNotExist=False, seqNum=1, owner="alice", date=0
    )
    answer, _ = await mds.baidu.call(
        "curve.mds.CurveFSService",
        "GetSnapShotFileSegment",
        by_number,
        ns.GetOrAllocateSegmentResponse,
    )
    assert answer.pageFileSegment == segment


async def test_who_read_a_deleted_snapshot_does_not_go_on_with_another_of_its_name(mds):
    await mds.client.create_volume("/disk", GIB)
    await mds.client.create_snapshot("/disk@a")
    session = await opened(mds, "/disk@a", writes=False)
    mds.clock.move(60)
    await mds.client.delete_snapshot("/disk@a")
    refresh = ns.ReFreshSessionRequest(fileName="/disk@a", sessionID=session)
    assert (await mds.call(refresh, ns.ReFreshSessionResponse)).statusCode == ns.kFileNotExists
    await mds.client.create_snapshot("/disk@a")
    assert (await mds.call(refresh, ns.ReFreshSessionResponse)).statusCode == ns.kSessionNotExist


async def test_a_segment_stays_while_a_snapshot_may_need_it(mds):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    get = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=True)
    await mds.call(get, ns.GetOrAllocateSegmentResponse)
    await mds.client.create_snapshot("/disk@a")
    give = ns.DeAllocateSegmentRequest(fileName="/disk", offset=0)
    assert (await mds.call(give, ns.DeAllocateSegmentResponse)).statusCode == ns.kFileUnderSnapShot
    await mds.client.delete_snapshot("/disk@a")
    assert (await mds.call(give, ns.DeAllocateSegmentResponse)).statusCode == ns.kOK


async def test_a_protected_snapshot_is_not_deleted(mds):
    await mds.client.create_volume("/disk", GIB)
    await mds.client.create_snapshot("/disk@a")
    await mds.client.protect_snapshot("/disk@a")
    with pytest.raises(BusyError, match="protected"):
        await mds.client.delete_snapshot("/disk@a")
    await mds.client.protect_snapshot("/disk@a", protected=False)
    await mds.client.delete_snapshot("/disk@a")
    await eventually(lambda: gone(mds))


async def gone(mds, path="/disk"):
    return not await names(mds, path)


async def test_a_volume_takes_its_snapshots_along_when_it_is_renamed_deleted_and_recovered(mds):
    await mds.client.create_volume("/disk", GIB)
    await mds.client.create_snapshot("/disk@a")
    await mds.client.rename("/disk", "/other")
    assert (await info(mds, "/other@a")).fileName == "other@a"
    with pytest.raises(BusyError, match="has snapshots"):
        await mds.client.delete("/other")
    await mds.client.delete("/other", with_snapshots=True)
    await mds.client.recover("/other")
    assert await names(mds, "/other") == ["a"]


async def test_a_new_volume_cannot_have_a_snapshot_s_name(mds):
    with pytest.raises(InvalidArgumentError, match="must not contain @"):
        await mds.client.create_volume("/disk@a", GIB)


async def allocate(mds, *offsets):
    for offset in offsets:
        get = ns.GetOrAllocateSegmentRequest(
            fileName="/disk", offset=offset, allocateIfNotExist=True
        )
        assert (await mds.call(get, ns.GetOrAllocateSegmentResponse)).statusCode == ns.kOK


async def test_chunks_forget_a_deleted_snapshot_and_then_it_is_gone(mds, beat, lead):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", 4 * GIB)
    await allocate(mds, 0, 2 * GIB)
    for name in "abc":
        await mds.client.create_snapshot(f"/disk@{name}")
    await mds.client.delete_snapshot("/disk@b")
    assert (await info(mds)).newestSnapshot == 3
    with pytest.raises(NotFoundError):
        await mds.client.info("/disk@b")
    copysets = lead(*range(1, 9))

    async def told():
        return (await mds.client.heartbeat(beat(copysets=copysets))).prunes

    await eventually(told)
    assert not (await mds.client.heartbeat(beat())).prunes, "who does not lead is not asked"
    (wanted,) = await told()
    assert (wanted.seq_num, wanted.snapshots) == (5, [1, 3])
    assert len(wanted.chunks) == 128
    assert {c.volume_offset for c in wanted.chunks} == {
        offset + i * (16 << 20) for offset in (0, 2 * GIB) for i in range(64)
    }
    done = cl.VersionPrune(seq_num=5, chunks=wanted.chunks[:100])
    await mds.client.prune_done(cl.PruneDoneRequest(chunkserver_id=1, done=[done]))
    (left,) = await told()
    assert left.chunks == wanted.chunks[100:]
    assert await names(mds) == ["a", "b", "c"]
    await mds.restart()
    await mds.client.heartbeat(beat())
    (left,) = await told()
    assert left.chunks == wanted.chunks[64:], "the first segment is done for good"
    done = cl.VersionPrune(seq_num=5, chunks=left.chunks)
    await mds.client.prune_done(cl.PruneDoneRequest(chunkserver_id=1, done=[done]))
    assert await names(mds) == ["a", "c"]
    assert not await told()


async def test_the_chunks_are_told_when_the_writer_knows_that_the_snapshot_is_deleted(
    mds, beat, lead
):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    await allocate(mds, 0)
    writer = await opened(mds)
    making = asyncio.create_task(mds.client.create_snapshot("/disk@a"))
    watching = watch(mds, writer, 1)
    await watching
    watching = watch(mds, writer, 2)
    await making
    await mds.client.delete_snapshot("/disk@a")
    assert (await watching).fileInfo.seqNum == 3
    assert not (await watching).fileInfo.HasField("newestSnapshot")
    copysets = lead(*range(1, 9))
    assert not (await mds.client.heartbeat(beat(copysets=copysets))).prunes
    watching = watch(mds, writer, 3)

    async def told():
        return (await mds.client.heartbeat(beat(copysets=copysets))).prunes

    await eventually(told)
    watching.cancel()


async def test_snapshots_deleted_meanwhile_have_their_turn(mds, beat, lead):
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", GIB)
    await allocate(mds, 0)
    for name in "abc":
        await mds.client.create_snapshot(f"/disk@{name}")
    copysets = lead(*range(1, 9))
    await mds.client.delete_snapshot("/disk@a")

    async def one_done():
        request = cl.PruneDoneRequest(chunkserver_id=1)
        for wanted in (await mds.client.heartbeat(beat(copysets=copysets))).prunes:
            request.done.add(seq_num=wanted.seq_num, chunks=wanted.chunks)
        await mds.client.prune_done(request)
        return bool(request.done)

    async def told():
        return (await mds.client.heartbeat(beat(copysets=copysets))).prunes

    await eventually(told)
    await mds.client.delete_snapshot("/disk@c")
    await eventually(one_done)
    assert await names(mds) == ["b", "c"]
    await eventually(one_done)
    assert await names(mds) == ["b"]


HOUR_S = 3600


async def test_a_schedule_takes_snapshots_and_keeps_those_that_it_is_told_to(mds):
    await mds.client.create_volume("/disk", GIB)
    await mds.client.create_snapshot("/disk@mine")
    keep = [ns.SnapshotSchedule.Keep(count=3, periodS=HOUR_S)]
    due_us = mds.clock.now_us()
    await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=HOUR_S, keep=keep))
    for _ in range(6):

        async def taken(due_us=due_us):
            return (await info(mds)).snapshotSchedule.takenUs >= due_us

        await eventually(taken)
        due_us = mds.clock.now_us() + HOUR_S * 1_000_000
        mds.clock.move(HOUR_S)

    async def four():
        return len(await names(mds)) == 4

    await eventually(four)
    assert (await names(mds))[0] == "mine"
    await mds.client.rename("/disk", "/other")
    await mds.client.schedule_snapshots("/other", None)
    assert (await mds.client.info("/other")).schedule is None


@pytest.mark.parametrize(
    ("every_s", "keep"), [(1, [(1, 60)]), (60, []), (60, [(1000, 60)]), (60, [(0, 60), (5, 60)])]
)
async def test_schedules_that_make_no_sense(mds, every_s, keep):
    await mds.client.create_volume("/disk", GIB)
    kept = [ns.SnapshotSchedule.Keep(count=count, periodS=period) for count, period in keep]
    message = "the snapshot interval must be" if every_s == 1 else " must keep "
    with pytest.raises(InvalidArgumentError, match=message):
        await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=every_s, keep=kept))


async def test_of_each_period_the_last_snapshot_is_kept():
    def kept(hours, *keep):
        rules = [ns.SnapshotSchedule.Keep(count=count, periodS=period) for count, period in keep]
        gone = schedule.expired([hour * HOUR_S * 1_000_000 for hour in hours], rules)
        return [hour for place, hour in enumerate(hours) if place not in gone]

    assert kept(range(100), (2, HOUR_S)) == [98, 99]
    assert kept(range(100), (2, HOUR_S), (3, 24 * HOUR_S)) == [71, 95, 98, 99]
    assert kept([1, 50, 99], (5, 24 * HOUR_S)) == [1, 50, 99]
    monday = 4 * 24
    assert kept(range(monday + 3), (2, 7 * 24 * HOUR_S)) == [monday - 1, monday + 2]
    month = 30 * 24
    assert kept([month, month + 1, month + 2, 1, 2], (3, HOUR_S)) == [month + 2, 1, 2]


async def test_a_clock_that_was_ahead_costs_no_later_snapshot(mds):
    await mds.client.create_volume("/disk", GIB)
    keep = [ns.SnapshotSchedule.Keep(count=2, periodS=HOUR_S)]
    await mds.client.schedule_snapshots("/disk", ns.SnapshotSchedule(everyS=HOUR_S, keep=keep))
    seen = [0]

    async def taken():
        seen.append((await info(mds)).snapshotSchedule.takenUs)
        return seen[-1] != seen[-2]

    await eventually(taken)
    for hours in (30 * 24, 1, 1):
        mds.clock.move(hours * HOUR_S)
        await eventually(taken)
    mds.clock.set_back(30 * 24 * HOUR_S)
    await eventually(taken)
    kept = [s for s in await mds.client.list_snapshots("/disk") if not s.is_being_deleted]
    assert len(kept) == 2
    assert int(kept[-1].created.timestamp()) == seen[-1] // 1_000_000
