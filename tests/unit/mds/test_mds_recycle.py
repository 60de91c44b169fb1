# SPDX-License-Identifier: BSD-3-Clause
"""Deleting, recovering and purging volumes."""

from functools import partial

import pytest
from support.mds_requests import purge, raise_epoch
from support.waiting import eventually

from gateway.errors import (
    AccessError,
    BusyError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.mds.store import Space
from gateway.mds.volumes import epochs, recycle, tree
from gateway.mds.volumes.layout import number_of
from gateway.mds.volumes.segments import segment_key
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30


async def allocate(mds, path, *offsets):
    for offset in offsets:
        request = ns.GetOrAllocateSegmentRequest(
            fileName=path, offset=offset, allocateIfNotExist=True
        )
        response = await mds.call(request, ns.GetOrAllocateSegmentResponse)
        assert response.statusCode == ns.kOK


async def test_deleted_volume_waits_in_the_bin_with_its_data_and_comes_back(mds):
    await mds.add_chunkserver()
    made = await mds.client.create_volume("disk", 4 * GIB)
    await allocate(mds, "/disk", GIB)
    await mds.client.delete("disk")
    with pytest.raises(NotFoundError):
        await mds.client.info("disk")
    [deleted] = await mds.client.list_deleted()
    assert (deleted.id, deleted.original_path, deleted.allocated) == (made.id, "/disk", GIB)
    assert deleted.name.startswith(f"disk-{made.id}-")
    await mds.client.recover("disk")
    back = await mds.client.info("disk")
    assert (back.id, back.allocated, back.original_path, back.uuid) == (made.id, GIB, "", made.uuid)
    assert await mds.client.list_deleted() == []


async def test_deleted_volume_comes_back_under_a_new_name_that_is_free_and_valid(mds):
    made = await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")
    other = await mds.client.create_volume("disk", GIB)
    for name, error in (
        ("disk", ExistsError),
        ("a@b", InvalidArgumentError),
        ("RecycleBin/a", InvalidArgumentError),
        ("none/a", NotFoundError),
    ):
        with pytest.raises(error):
            await mds.client.recover("disk", volume_id=made.id, new_path=name)
    await mds.client.recover("disk", volume_id=made.id, new_path="back")
    assert {one.name: one.id for one in await mds.client.list() if not one.is_folder} == {
        "back": made.id,
        "disk": other.id,
    }


async def test_expiry_is_postponed_by_the_time_that_the_server_was_down(mds):
    await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")

    def hours_kept(txn, counted_h, down_h):
        [info] = tree.children(txn, tree.RECYCLE_BIN_ID)
        deleted_s = int(info.fileName.rpartition("-")[2])
        recycle.add_times(txn, info, 24, deleted_s + (counted_h + down_h) * 3600)
        recycle.expire(txn, 24)
        return (info.expiresS - info.deletedS) / 3600

    run = mds.server.store.run
    assert await run(partial(hours_kept, counted_h=0, down_h=0)) == 24
    assert await run(partial(hours_kept, counted_h=1, down_h=0)) == 24
    assert 122 <= await run(partial(hours_kept, counted_h=2, down_h=100)) <= 124


async def test_deletion_ends_the_epoch_of_a_client_whose_lease_ran_out(mds, beat, lead):
    await mds.add_chunkserver()
    made = await mds.client.create_volume("disk", GIB)
    await allocate(mds, "/disk", 0)
    epoch = await raise_epoch(mds.client, "disk")
    assert epoch == 1
    await mds.client.delete("disk")
    leader = beat(copysets=lead(*range(1, 9)))
    [told] = (await mds.client.heartbeat(leader)).epochs
    assert (told.file_id, told.epoch) == (made.id, 2)
    await purge(mds.client, (await mds.client.list_deleted())[0].name)
    await eventually(lambda: _empty(mds))
    answer = await mds.client.heartbeat(leader)
    assert {(c.file_id, c.epoch) for c in answer.reclaim} == {(made.id, 2)}


async def test_chunkservers_hear_for_an_hour_that_a_volume_is_gone_for_good(mds, beat):
    await mds.add_chunkserver()
    made = await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")
    await purge(mds.client, (await mds.client.list_deleted())[0].name)
    await eventually(lambda: _empty(mds))

    async def told():
        return [(e.file_id, e.epoch) for e in (await mds.client.heartbeat(beat())).epochs]

    for _ in range(2):
        assert await told() == [(made.id, epochs.PURGED)]
        until = await mds.server.store.run(epochs.purges_told)
        assert not await mds.server.store.run(partial(epochs.forget_purges, told=until))
    assert await told() == []


async def test_last_deleted_is_told_though_the_clock_was_set_back(mds):
    await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")
    mds.clock.set_back(3600)
    newer = await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")
    await mds.client.recover("disk")
    assert (await mds.client.info("disk")).id == newer.id


async def test_of_several_the_last_deleted_is_recovered_or_the_one_with_the_id(mds):
    made = []
    for _ in range(3):
        made.append(await mds.client.create_volume("disk", GIB))
        await mds.client.delete("disk")
    await mds.client.recover("disk")
    assert (await mds.client.info("disk")).id == made[2].id
    with pytest.raises(ExistsError, match="rename it"):
        await mds.client.recover("disk")
    await mds.client.rename("disk", "other")
    await mds.client.recover("disk", volume_id=made[0].id)
    assert (await mds.client.info("disk")).id == made[0].id
    await mds.client.delete("disk")
    await mds.client.recover(f"/RecycleBin/{(await mds.client.list_deleted())[0].name}")
    with pytest.raises(NotFoundError, match="with ID 99"):
        await mds.client.recover("disk", volume_id=99)


async def test_recovery_needs_the_folder_and_the_owner(mds):
    await mds.client.create_folder("a")
    await mds.client.create_volume("a/disk", GIB)
    await mds.client.delete("a/disk")
    async with mds.client_of("bob") as bob:
        assert await bob.list_deleted() == []
        with pytest.raises(AccessError):
            await bob.recover("a/disk")
        with pytest.raises(AccessError):
            await purge(bob, (await mds.client.list_deleted())[0].name)
    await mds.client.delete("a")
    with pytest.raises(NotFoundError, match="/a does not exist"):
        await mds.client.recover("a/disk")
    with pytest.raises(NotFoundError, match="no volume was deleted"):
        await mds.client.recover("never")
    with pytest.raises(NotFoundError):
        await mds.client.recover("/RecycleBin/never")
    with pytest.raises(NotFoundError):
        await mds.client.recover("/RecycleBin")


async def test_only_deleted_volumes_are_purged_and_only_with_force(mds):
    await mds.client.create_volume("disk", GIB)
    request = ns.DeleteFileRequest(fileName="/disk", forceDelete=True)
    assert (await mds.call(request, ns.DeleteFileResponse)).statusCode == ns.kNotSupported
    request = ns.DeleteFileRequest(fileName="/disk", fileId=77)
    assert (await mds.call(request, ns.DeleteFileResponse)).statusCode == ns.kFileIdNotMatch
    await mds.client.delete("disk")
    name = (await mds.client.list_deleted())[0].name
    with pytest.raises(InvalidArgumentError, match="already deleted"):
        await mds.client.delete(f"/RecycleBin/{name}")
    await purge(mds.client, name)
    await eventually(lambda: _empty(mds))
    with pytest.raises(NotFoundError):
        await mds.client.recover("disk")
    for path in ("/", "/RecycleBin"):
        with pytest.raises(InvalidArgumentError):
            await mds.client.delete(path)


async def _empty(mds):
    return await mds.client.list_deleted() == []


async def test_deleted_volume_serves_no_io(mds):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", GIB)
    await mds.client.delete("disk")
    path = f"/RecycleBin/{(await mds.client.list_deleted())[0].name}"
    for request, kind in (
        (ns.OpenFileRequest(fileName=path), ns.OpenFileResponse),
        (ns.IncreaseFileEpochRequest(fileName=path), ns.IncreaseFileEpochResponse),
        (ns.ReFreshSessionRequest(fileName=path, sessionID=""), ns.ReFreshSessionResponse),
        (
            ns.GetOrAllocateSegmentRequest(fileName=path, offset=0, allocateIfNotExist=True),
            ns.GetOrAllocateSegmentResponse,
        ),
        (ns.DeAllocateSegmentRequest(fileName=path, offset=0), ns.DeAllocateSegmentResponse),
        (ns.ExtendFileRequest(fileName=path, newSize=2 * GIB), ns.ExtendFileResponse),
    ):
        assert (await mds.call(request, kind)).statusCode == ns.kFileUnderDeleting


async def test_purge_gives_every_chunk_to_the_leader_until_that_is_done(mds, beat, lead):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", 200 * GIB)
    await allocate(mds, "/disk", *(n * GIB for n in range(130)))
    await mds.client.delete("disk")
    leader = beat(copysets=lead(*range(1, 9)))
    assert not (await mds.client.heartbeat(leader)).reclaim
    await purge(mds.client, (await mds.client.list_deleted())[0].name)
    await eventually(lambda: _empty(mds))
    assert (await mds.client.status()).allocated_bytes == 0
    seen: set[int] = set()
    assert not (await mds.client.heartbeat(beat())).reclaim, "who does not lead is not asked"
    first = (await mds.client.heartbeat(leader)).reclaim
    assert (await mds.client.heartbeat(leader)).reclaim == first, "told again until done"
    only = (await mds.client.heartbeat(beat(copysets=lead(3)))).reclaim
    assert {c.copyset_id for c in only} == {3}
    while chunks := (await mds.client.heartbeat(leader)).reclaim:
        assert not seen.intersection(c.chunk_id for c in chunks)
        seen.update(c.chunk_id for c in chunks)
        done = cl.ReclaimDoneRequest(chunkserver_id=1, chunks=chunks)
        await mds.client.reclaim_done(done)
    assert {number_of(i) for i in seen} == set(range(1, 130 * 64 + 1))
    await mds.client.create_volume("disk", GIB)
    await allocate(mds, "/disk", 0)
    request = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=False)
    response = await mds.call(request, ns.GetOrAllocateSegmentResponse)
    assert not seen.intersection(c.chunkID for c in response.pageFileSegment.chunks)


async def test_purge_goes_on_after_a_restart(mds, beat):
    await mds.add_chunkserver()
    await mds.client.create_volume("disk", 400 * GIB)
    await allocate(mds, "/disk", *(n * GIB for n in range(300)))
    await mds.client.delete("disk")
    name = (await mds.client.list_deleted())[0].name
    await purge(mds.client, name)
    await mds.restart()
    await mds.client.heartbeat(beat())
    try:
        with pytest.raises((BusyError, NotFoundError)):
            await mds.client.recover(f"/RecycleBin/{name}")
        await eventually(lambda: _empty(mds))
    finally:
        assert (await mds.client.status()).allocated_bytes == 0


async def test_a_damaged_record_holds_up_the_purge_of_its_own_volume_alone(mds):
    await mds.add_chunkserver()
    for name in ("damaged", "sound"):
        made = await mds.client.create_volume(name, GIB)
        await allocate(mds, f"/{name}", 0)
        if name == "damaged":
            key = segment_key(made.id, 0)
            store = mds.server.store
            await store.run(lambda txn, key=key: txn._raw.put(Space.SEGMENTS, key, b"nonsense"))
        await mds.client.delete(name)
        [deleted] = [v for v in await mds.client.list_deleted() if v.original_path == f"/{name}"]
        await purge(mds.client, deleted.name)

    async def gone():
        return [v.original_path for v in await mds.client.list_deleted()] == ["/damaged"]

    await eventually(gone)


async def test_deleted_volumes_go_after_their_time_whatever_the_clock_says(mds):
    """The hours that the server runs count, each told by a call."""

    async def hour():
        due, _ = await mds.server.store.run(lambda txn: recycle.expire(txn, keep_h=3))
        return due

    await mds.client.create_volume("old", GIB)
    await mds.client.delete("old")
    mds.clock.move(10 * 365 * 86400)
    assert [await hour() for _ in range(3)] == [False] * 3
    await mds.client.recover("old")
    await mds.client.delete("old")
    assert [await hour() for _ in range(4)] == [False] * 3 + [True], "it began anew"
    await mds.restart()  # which goes on with purges

    async def gone():
        return await mds.client.list_deleted() == []

    await eventually(gone)
