# SPDX-License-Identifier: BSD-3-Clause
"""The MDS reserves an unfinished volume for the operation that creates it."""

import os

import pytest
import pytest_asyncio

from gateway.errors import BusyError, CopygateError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.unfinished import operation_of

GIB = 1 << 30
SOURCE = (GIB, "backup 1", "127.0.0.1", 9)


@pytest_asyncio.fixture
async def client(mds):
    await mds.client.apply_topology(cl.Topology(pools=[cl.Topology.Pool(name="fast", replicas=1)]))
    await mds.add_chunkserver(1)
    await mds.add_chunkserver(2, pool="fast", server="node2")
    await mds.client.create_volume("v", GIB)
    return mds.client


async def _create(client, operation):
    if operation == "move":
        return (await client.move_step("BeginMove", "v", pool="fast")).copy_path
    if operation == "restore":
        await client.restore_volume("u", *SOURCE, unfinished=operation)
    else:
        await client.create_volume("u", GIB, unfinished=operation)
    return "/u"


async def _usable(mds):
    request = ns.ListDirRequest(fileName="/", usableOnly=True)
    found = (await mds.call(request, ns.ListDirResponse)).fileInfo
    return {info.fileName for info in found if info.fileType == ns.INODE_PAGEFILE}


async def _open(mds, pid):
    request = ns.OpenFileRequest(fileName="/u", clones=True, process=ns.ClientProcess(pid=pid))
    return (await mds.call(request, ns.OpenFileResponse)).statusCode


@pytest.mark.parametrize("operation", ["import", "restore", "move", "replication"])
async def test_other_operations_are_refused_but_deletion_works(mds, client, operation):
    path = await _create(client, operation)
    export = iscsi_pb2.ExportRecord(iqn="iqn.2026-01.test:u")
    export.luns.add(lun=1, volume=path)
    schedule = ns.SnapshotSchedule(everyS=60, keep=[{"count": 1, "periodS": 60}])
    for call in (
        lambda: client.create_snapshot(f"{path}@s"),
        lambda: client.create_snapshots(["v@s", f"{path}@s"]),
        lambda: client.schedule_snapshots(path, schedule),
        lambda: client.resize(path, 2 * GIB),
        lambda: client.rename(path, "other"),
        lambda: client.move_step("BeginMove", path, pool="fast"),
        lambda: client.change_export(export, 0),
    ):
        with pytest.raises(CopygateError, match="unfinished"):
            await call()
    assert {v.unfinished for v in await client.list() if f"/{v.name}" == path} == {operation}
    assert await _usable(mds) == {"v"}
    await client.delete(path)
    await client.recover(path)
    assert (await client.info(path)).unfinished == operation


async def test_copy_of_a_move_can_be_taken_as_it_is(client):
    state = await client.move_step("BeginMove", "v", pool="fast")
    await client.rename(state.copy_path, "kept", own_id=state.copy.id)
    assert not (await client.info("kept")).unfinished
    assert not (await client.info("v")).moving_to


async def test_only_the_importer_opens_and_finishes_its_volume(mds, client):
    made = await client.create_volume("u", GIB, unfinished="import")
    assert await _open(mds, os.getpid() + 1) == ns.kFileOccupied
    assert await _open(mds, os.getpid()) == ns.kOK
    await client.resize("u", 2 * GIB, own_id=made.id)
    await client.rename("u", "done", own_id=made.id)
    await client.rename("done", "u")
    assert not (await client.info("u")).unfinished


async def test_lazy_restore_is_labelled_but_usable(mds, client):
    await client.restore_volume("u", *SOURCE, unfinished="restore")
    made = await client.restore_volume("u", *SOURCE)  # as earlier releases resume it
    assert made.unfinished == "lazy restore"
    assert await _open(mds, os.getpid() + 1) == ns.kOK
    assert await _usable(mds) == {"u", "v"}
    await client.detach_clone("u", made.id)
    assert not (await client.info("u")).unfinished


async def test_replica_is_finished_by_its_first_complete_snapshot(client):
    await client.create_volume("u", GIB, unfinished="replication")
    await client.create_snapshot("u@replica-1.part-4096")
    with pytest.raises(BusyError, match="unfinished"):
        await client.clone("u@replica-1.part-4096", "clone")
    await client.create_snapshot("u@replica-1")
    assert not (await client.info("u")).unfinished


def test_mark_is_void_after_a_rename_by_an_earlier_mds():
    mark = ns.Unfinished(operation="import", name="u.part-1")
    assert operation_of(ns.FileInfo(fileName="u.part-1", unfinished=mark)) == "import"
    assert operation_of(ns.FileInfo(fileName="u", unfinished=mark)) == ""
