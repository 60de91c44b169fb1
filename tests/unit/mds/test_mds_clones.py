# SPDX-License-Identifier: BSD-3-Clause
"""Clones: their records, where their data are, and what cannot be deleted because of them."""

from functools import partial
from types import SimpleNamespace

import pytest
from support.mds_requests import purge
from support.waiting import eventually

from gateway.errors import BusyError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.mds.store import Space, put_record, u64
from gateway.mds.volumes import sources, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.proto import topology_pb2 as topo

GIB = 1 << 30
pytestmark = pytest.mark.asyncio


async def segment(mds, path, index, *, allocate=False):
    """The status, the segment's first chunk (0: there is none), and its parents."""
    request = ns.GetOrAllocateSegmentRequest(
        fileName=path, offset=index * GIB, allocateIfNotExist=allocate
    )
    answer = await mds.call(request, ns.GetOrAllocateSegmentResponse)
    chunks = answer.pageFileSegment.chunks
    parents = [(p.fileId, p.snapshot, p.segment.chunks[0].chunkID) for p in answer.parents]
    return answer.statusCode, chunks[0].chunkID if chunks else 0, parents


async def open_(mds, path, *, clones):
    request = ns.OpenFileRequest(fileName=path, clones=clones)
    return await mds.call(request, ns.OpenFileResponse)


async def flat(mds, path):
    return not (await mds.client.info(path)).is_clone


@pytest.fixture
async def family(mds, beat, lead):
    """A volume with a segment, and a snapshot of it."""
    await mds.add_chunkserver()
    await mds.client.heartbeat(beat())
    await mds.client.create_volume("/disk", 3 * GIB)
    _, first, _ = await segment(mds, "/disk", 0, allocate=True)
    await mds.client.create_snapshot("/disk@monday")
    return first


async def test_a_clone_is_as_long_as_the_snapshot_and_its_data_are_where_that_has_them(mds, family):
    await mds.client.resize("/disk", 4 * GIB)
    made = await mds.client.clone("/disk@monday", "/copy")
    assert (made.size, made.is_clone, made.parent) == (3 * GIB, True, "/disk@monday")
    disk = await mds.client.info("/disk")
    assert made.uuid != disk.uuid
    parents = [(disk.id, 1, family)]
    assert await segment(mds, "/copy", 0) == (ns.kSegmentNotAllocated, 0, parents)
    assert await segment(mds, "/copy", 1) == (ns.kSegmentNotAllocated, 0, [])
    status, own, found = await segment(mds, "/copy", 0, allocate=True)
    assert (status, found) == (ns.kOK, parents)
    assert own not in (0, family)


async def test_a_clone_of_a_clone_is_told_all_snapshots_the_nearest_first(mds, family):
    await mds.client.clone("/disk@monday", "/b")
    _, second, _ = await segment(mds, "/b", 0, allocate=True)
    await mds.client.create_snapshot("/b@tuesday")
    await mds.client.clone("/b@tuesday", "/c")
    disk, b = (await mds.client.info("/disk")).id, (await mds.client.info("/b")).id
    _, _, parents = await segment(mds, "/c", 0)
    assert parents == [(b, 1, second), (disk, 1, family)]
    assert (await segment(mds, "/b@tuesday", 0))[2] == [(disk, 1, family)]


async def test_what_a_clone_needs_cannot_be_deleted(mds, family):
    await mds.client.clone("/disk@monday", "/copy")
    with pytest.raises(BusyError, match=r"needed by /copy.*copygate flatten"):
        await mds.client.delete_snapshot("/disk@monday")
    with pytest.raises(BusyError, match="needed by /copy, cloned from /disk@monday"):
        await mds.client.delete("/disk", with_snapshots=True)
    await mds.client.delete("/copy")
    with pytest.raises(BusyError, match=r"needed by /copy \(ID \d+ in the recycle bin"):
        await mds.client.delete_snapshot("/disk@monday")
    await purge(mds.client, (await mds.client.list_deleted())[0].name)

    async def is_free():
        try:
            await mds.client.delete_snapshot("/disk@monday")
        except BusyError:
            return False
        return True

    await eventually(is_free)


async def test_refusal_says_how_far_the_deletion_of_a_clones_snapshot_is(mds, family):
    made = await mds.client.clone("/disk@monday", "/copy")
    await segment(mds, "/copy", 2, allocate=True)
    number = (await mds.client.create_snapshot("/copy@early")).number
    await mds.client.detach_clone("/copy", made.id)
    await eventually(lambda: flat(mds, "/copy"))
    await mds.client.delete_snapshot("/copy@early")
    for done in (1, 2):
        record = st.PruneRecord(seq_num=number + 2, deleted=[number], done_below=done * GIB)
        put = partial(put_record, space=Space.PRUNES, key=u64(made.id), record=record)
        await mds.server.store.run(put)
        with pytest.raises(BusyError, match=rf"being deleted \(at {done} GiB"):
            await mds.client.delete_snapshot("/disk@monday")


async def test_who_needs_a_snapshot_is_looked_up_and_only_searched_in_old_stores(mds, family):
    await mds.client.create_folder("/folder")
    made = await mds.client.clone("/disk@monday", "/copy")
    await mds.client.rename("/copy", "/folder/copy")
    run = mds.server.store.run

    def look_up(txn):
        return tree.by_id(SimpleNamespace(get=txn.get), [made.id])

    assert (await run(look_up))[made.id][0] == "/folder/copy"
    await run(lambda txn: txn.delete(Space.PLACES, made.id.to_bytes(8, "big")))
    assert (await run(lambda txn: tree.by_id(txn, [made.id])))[made.id][0] == "/folder/copy"


async def test_a_clone_waits_for_who_has_it_open(mds, family):
    made = await mds.client.clone("/disk@monday", "/copy")
    session = (await open_(mds, "/copy", clones=True)).protoSession.sessionID
    await mds.client.detach_clone("/copy", made.id)
    await mds.next_snapshot_check()
    assert (await mds.client.info("/copy")).is_clone
    mds.clock.move(1)
    request = ns.ReFreshSessionRequest(fileName="/copy", sessionID=session)
    assert (await mds.call(request, ns.ReFreshSessionResponse)).fileInfo.complete

    async def has_let_go():
        return not (await mds.client.info("/copy")).is_clone

    await eventually(has_let_go)


async def test_a_clone_waits_for_the_lease_of_who_is_silent_and_its_snapshots_need_the_parent_still(
    mds, beat, family
):
    made = await mds.client.clone("/disk@monday", "/copy")
    await mds.client.create_snapshot("/copy@before")
    await open_(mds, "/copy", clones=True)
    await mds.client.detach_clone("/copy", made.id)
    assert (await segment(mds, "/copy", 0))[2] == []
    with pytest.raises(BusyError):
        await mds.client.delete_snapshot("/disk@monday")
    await mds.restart()
    await mds.client.heartbeat(beat())
    await mds.next_snapshot_check()
    assert (await mds.client.info("/copy")).is_clone
    mds.clock.move(60)

    async def has_let_go():
        return not (await mds.client.info("/copy")).is_clone

    await eventually(has_let_go)
    assert len((await segment(mds, "/copy@before", 0))[2]) == 1
    with pytest.raises(BusyError, match="needed by /copy"):
        await mds.client.delete_snapshot("/disk@monday")


async def test_a_clone_makes_no_holes_while_its_snapshots_inherit(mds, family):
    """They would look as if nothing had changed since."""
    made = await mds.client.clone("/disk@monday", "/copy")
    await mds.client.create_snapshot("/copy@before")
    await mds.client.detach_clone("/copy", made.id)

    async def has_let_go():
        return await flat(mds, "/copy")

    async def makes_holes():
        request = ns.GetFileInfoRequest(fileName="/copy")
        return not (await mds.call(request, ns.GetFileInfoResponse)).fileInfo.clone

    await eventually(has_let_go)
    assert not await makes_holes()
    await mds.client.delete_snapshot("/copy@before")
    await eventually(makes_holes)
    await mds.client.delete_snapshot("/disk@monday")


async def test_the_parent_stays_for_a_silent_writer_until_another_one_writes(mds, beat, family):
    made = await mds.client.clone("/disk@monday", "/copy")

    async def write():
        request = ns.OpenFileRequest(fileName="/copy", clones=True, numbered=True)
        session = (await mds.call(request, ns.OpenFileResponse)).protoSession.sessionID
        take = ns.IncreaseFileEpochRequest(fileName="/copy", sessionID=session, numbered=True)
        await mds.call(take, ns.IncreaseFileEpochResponse)

    await write()
    await mds.client.detach_clone("/copy", made.id)
    mds.clock.move(60)
    await mds.client.heartbeat(beat())
    await mds.next_snapshot_check()
    assert (await mds.client.info("/copy")).is_clone
    await write()

    async def has_let_go():
        return not (await mds.client.info("/copy")).is_clone

    await eventually(has_let_go)


async def test_a_client_that_knows_no_clones_cannot_open_one(mds, family):
    await mds.client.clone("/disk@monday", "/copy")
    assert (await open_(mds, "/copy", clones=False)).statusCode == ns.kClientVersionNotMatch
    assert (await open_(mds, "/copy", clones=True)).statusCode == ns.kOK


async def test_a_clone_takes_a_snapshot_and_a_new_name(mds, family):
    with pytest.raises(InvalidArgumentError, match="specify one of its snapshots"):
        await mds.client.clone("/disk", "/copy")
    with pytest.raises(NotFoundError):
        await mds.client.clone("/disk@never", "/copy")
    with pytest.raises(ExistsError):
        await mds.client.clone("/disk@monday", "/disk")


async def test_curvebs_tools_make_a_volume_and_say_how_far_they_are(mds):
    create = ns.CreateCloneFileRequest(
        fileName="/copy", fileType=ns.INODE_PAGEFILE, fileLength=10 * GIB, seq=4,
        chunkSize=16 << 20, cloneSource="/old",
    )  # fmt: skip
    made = (await mds.call(create, ns.CreateCloneFileResponse)).fileInfo
    told = (made.fileStatus, made.seqNum, made.cloneSource, made.cloneLength, made.clone)
    assert told == (ns.kFileCloning, 4, "/old", 10 * GIB, False)
    assert (await mds.call(create, ns.CreateCloneFileResponse)).statusCode == ns.kFileExists

    async def become(status, file_id=0):
        request = ns.SetCloneFileStatusRequest(
            fileName="/copy", fileID=file_id or made.id, fileStatus=status
        )
        return (await mds.call(request, ns.SetCloneFileStatusResponse)).statusCode

    assert await become(ns.kFileCloned) == ns.kCloneStatusNotMatch
    assert await become(ns.kFileCloneMetaInstalled, made.id + 1) == ns.kFileIdNotMatch
    for status in (ns.kFileCloning, ns.kFileCloneMetaInstalled, ns.kFileCloned):
        assert await become(status) == ns.kOK
    assert await become(ns.kFileDeleting) == ns.kCloneStatusNotMatch
    create.fileName, create.chunkSize = "/other", 8 << 20
    assert (await mds.call(create, ns.CreateCloneFileResponse)).statusCode == ns.kParaError


async def test_a_volume_that_is_being_restored_has_its_data_with_whoever_does_that(mds, family):
    made = await mds.client.restore_volume("/again", 3 * GIB, "backup 1", "10.0.0.7", 6789)
    status, _, ((source, number, chunk),) = await segment(mds, "/again", 2)
    assert (status, number, chunk) == (ns.kSegmentNotAllocated, 1, 2 * 64)

    async def members():
        request = topo.GetChunkServerListInCopySetsRequest(
            logicalPoolId=sources.POOL_ID, copysetId=[source]
        )
        answer, _ = await mds.baidu.call(
            "curve.mds.topology.TopologyService",
            "GetChunkServerListInCopySets",
            request,
            topo.GetChunkServerListInCopySetsResponse,
        )
        return [(where.hostIp, where.port) for where in answer.csInfo[0].csLocs]

    assert await members() == [("10.0.0.7", 6789)]
    with pytest.raises(BusyError, match="being restored"):
        await mds.client.create_snapshot("/again@early")
    for other in ("/again", "/disk"):
        with pytest.raises(ExistsError):
            await mds.client.restore_volume(other, 3 * GIB, "backup 2", "10.0.0.8", 1)
    again = await mds.client.restore_volume("/again", 3 * GIB, "backup 1", "10.0.0.8", 1234)
    assert again.id == made.id
    assert await members() == [("10.0.0.8", 1234)]
    await mds.client.detach_clone("/again", made.id)
    await eventually(lambda: flat(mds, "/again"))
    assert await members() == []
