# SPDX-License-Identifier: BSD-3-Clause
"""When the metadata server replaces a volume by its copy in another pool, and when it refuses."""

import pytest
import pytest_asyncio

from gateway.backup.operations.volume_pools import closest
from gateway.backup.records import Placement
from gateway.errors import BusyError, FencedError, NoSpaceError, NotFoundError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import conditions_pb2 as co
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30


@pytest_asyncio.fixture
async def client(mds):
    """The volume /v of alice is in the default pool. The pool "empty" has no chunkserver."""
    pools = [cl.Topology.Pool(name=name, replicas=1) for name in ("fast", "empty")]
    await mds.client.apply_topology(cl.Topology(pools=pools))
    await mds.add_chunkserver(1)
    await mds.add_chunkserver(2, pool="fast", server="node2")
    await mds.client.create_volume("v", GIB)
    return mds.client


async def _begin(client):
    return (await client.move_step("BeginMove", "v", pool="fast")).copy.id


async def _open(mds, path="/v", **fields):
    return await mds.call(ns.OpenFileRequest(fileName=path, **fields), ns.OpenFileResponse)


async def _close(mds, opened, path="/v"):
    request = ns.CloseFileRequest(fileName=path, sessionID=opened.protoSession.sessionID)
    await mds.call(request, ns.CloseFileResponse)


async def _fence(client, copy_id):
    epoch = (await client.move_step("FenceMove", "v", copy_id=copy_id)).fenced_epoch
    return {"copy_id": copy_id, "epoch": epoch}


async def test_root_moves_a_volume_and_the_owner_stays(mds, client):
    before = await client.info("v")
    async with mds.client_of("root", mds.config.root_password) as root:
        fields = await _fence(root, await _begin(root))
        for _ in range(2):  # the first response may be lost
            await root.move_step("FinishMove", "v", **fields)
    after = await client.info("v")
    assert (after.owner, after.uuid, after.pool) == ("alice", before.uuid, "fast")
    assert after.epoch > fields["epoch"]


async def test_scheduled_job_follows_the_volume(client):
    job = {"kind": "backup", "target": "/b", "max_age_s": 60, "error": "full"}
    await client.call(co.RecordJobRequest(fileName="v", **job))
    await client.move_step("FinishMove", "v", **await _fence(client, await _begin(client)))
    found = (await client.call(cl.ClusterStatusRequest(conditions=True))).conditions
    assert [(one.volume, one.pool.name, len(one.jobs)) for one in found.volumes] == [
        ("/v", "fast", 1)
    ]


@pytest.mark.parametrize("how", [{}, {"watches": True}, {"numbered": True}])
async def test_switch_is_refused_after_a_possible_writer_came_and_went(mds, client, how):
    fields = await _fence(client, await _begin(client))
    await _close(mds, await _open(mds, **how))
    with pytest.raises(BusyError, match="was used during the final copy"):
        await client.move_step("FinishMove", "v", **fields)


async def test_switch_is_refused_after_a_restart_of_the_server(mds, client, beat):
    fields = await _fence(client, await _begin(client))
    await mds.restart()
    mds.end_start_wait()
    await mds.client.heartbeat(beat())
    with pytest.raises(BusyError, match="was used during the final copy"):
        await mds.client.move_step("FinishMove", "v", **fields)


async def test_switch_is_refused_while_the_copy_lacks_a_snapshot(client):
    fields = await _fence(client, await _begin(client))
    taken = await client.create_snapshot("v@late")
    with pytest.raises(BusyError):
        await client.move_step("FinishMove", "v", **fields)
    await client.move_step("CopySnapshot", "v", copy_id=fields["copy_id"], snapshot=taken.number)
    await client.move_step("FinishMove", "v", **fields)
    assert await client.list_snapshots("v") == [taken]


async def test_switch_is_refused_for_a_clone_that_was_created_during_the_move(client, beat):
    await client.heartbeat(beat())
    copy_id, taken = await _begin(client), await client.create_snapshot("v@base")
    await client.move_step("CopySnapshot", "v", copy_id=copy_id, snapshot=taken.number)
    fields = await _fence(client, copy_id)
    await client.clone("v@base", "child")
    with pytest.raises(BusyError, match="needed by /child"):
        await client.move_step("FinishMove", "v", **fields)
    assert await client.list_snapshots("v") == [taken]


async def test_switch_is_refused_after_another_writer_opened_the_copy(mds, client):
    state = await client.move_step("BeginMove", "v", pool="fast")
    fields = await _fence(client, state.copy.id)
    await _close(mds, await _open(mds, state.copy_path), state.copy_path)
    with pytest.raises(FencedError, match="another client has opened"):
        await client.move_step("FinishMove", "v", **fields)


async def test_fence_of_an_expired_writer_counts_when_the_chunkservers_have_it(mds, client, beat):
    await _open(mds)
    allocate = ns.GetOrAllocateSegmentRequest(fileName="/v", offset=0, allocateIfNotExist=True)
    await mds.call(allocate, ns.GetOrAllocateSegmentResponse)
    copy_id = await _begin(client)
    with pytest.raises(BusyError, match="is open at"):
        await _fence(client, copy_id)
    mds.clock.move(mds.config.lease_s + 1)
    assert (await _fence(client, copy_id))["epoch"] == 0
    told = await client.heartbeat(beat())
    await client.heartbeat(beat(epoch_revision=told.epoch_revision))
    assert (await _fence(client, copy_id))["epoch"] == (await client.info("v")).epoch > 0


async def test_exported_volume_is_not_fenced(client):
    record = iscsi_pb2.ExportRecord(iqn="iqn.2026-01.test:v")
    record.luns.add(lun=1, volume="/v")
    await client.change_export(record, 0)
    with pytest.raises(BusyError, match="exported over iSCSI"):
        await _fence(client, await _begin(client))


async def test_pool_without_chunkservers_is_refused(client):
    with pytest.raises(NoSpaceError, match="no chunkserver of pool empty"):
        await client.move_step("BeginMove", "v", pool="empty")


async def test_deleting_the_copy_ends_the_move(client):
    state = await client.move_step("BeginMove", "v", pool="fast")
    await client.delete(state.copy_path)
    await client.recover(state.copy_path)
    with pytest.raises(NotFoundError, match="was cancelled"):
        await _fence(client, state.copy.id)
    await client.move_step("CancelMove", "v")
    recovered = await client.info(state.copy_path)
    assert (recovered.is_move_copy, recovered.unfinished) == (False, "move")
    assert not (await client.info("v")).moving_to


@pytest.mark.parametrize(
    ("pools", "expected"),
    [
        ({"default": 3, "ssd": 3}, "ssd"),
        ({"default": 3, "ssd": 1}, "default"),
        ({"default": 1, "five": 5, "three": 3}, "three"),
        ({"default": 1, "ssd": 1, "two": 2}, "two"),
    ],
)
def test_new_volume_keeps_redundancy_before_the_name_of_the_pool(pools, expected):
    assert closest(pools, Placement("ssd", 3)) == expected
