# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver prunes its share of a volume in one sweep, without further heartbeats."""

import asyncio
import errno
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest
from support.waiting import eventually

from gateway.chunkserver.cleanup import Cleanup
from gateway.errors import CopygateError
from gateway.mds.volumes import prune
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
SEGMENTS = 12


class Engine:
    """It leads the copysets, and has every fifth chunk."""

    def __init__(self, *led):
        self.led, self.pruned, self.failing = led, set(), set()
        self.uuid = str(UUID(int=1))

    def copysets(self):
        return [SimpleNamespace(pool=1, copyset=number, ready=True) for number in self.led]

    def lacks(self, _pool, copyset, chunks):
        assert copyset not in self.failing, "only a leader's chunk table counts"
        return bytes(chunk % 5 != 0 for chunk in chunks)

    def prune(self, _pool, copyset, chunk, *_, **__):
        assert copyset in self.led
        if copyset in self.failing:
            raise PermissionError(1, "it does not lead")
        self.pruned.add(chunk)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(prune, "SEGMENTS_READ", 2)
    monkeypatch.setattr(prune, "ADVANCE_READS", 2)
    monkeypatch.setattr(prune, "PAGE_SEGMENTS", 3)


async def test_one_heartbeat_of_each_leader_prunes_all_volumes(mds, beat, lead):
    await mds.add_chunkserver()
    existing = set()
    for path in ("/a", "/b"):
        await mds.client.create_volume(path, 2 * SEGMENTS * GIB)
        for index in range(SEGMENTS):
            get = ns.GetOrAllocateSegmentRequest(
                fileName=path, offset=2 * index * GIB, allocateIfNotExist=True
            )
            segment = (await mds.call(get, ns.GetOrAllocateSegmentResponse)).pageFileSegment
            existing |= {chunk.chunkID for chunk in segment.chunks if chunk.chunkID % 5 == 0}
        await mds.client.create_snapshot(f"{path}@s")
        await mds.client.delete_snapshot(f"{path}@s")

    async def both_begun():
        return len((await mds.client.heartbeat(beat(copysets=lead(1)))).prunes) == 2

    async def one_heartbeat(engine):
        cleanup = Cleanup(engine, mds.client)
        await cleanup.obey(1, await mds.client.heartbeat(beat(copysets=lead(*engine.led))))
        while running := [task for task in cleanup._sweeps.values() if not task.done()]:
            await asyncio.gather(*running)

    async def snapshots_left():
        await mds.client.heartbeat(beat())  # without work: it only lets the records catch up
        return await mds.server.store.run(lambda txn: txn.count(prune.Space.SNAPSHOTS))

    await eventually(both_begun)
    first, second, successor = Engine(1, 2, 3, 4), Engine(5, 6, 7, 8), Engine(8)
    second.failing = {8}
    await one_heartbeat(first)
    await one_heartbeat(second)
    assert await snapshots_left() == 2
    await one_heartbeat(successor)
    assert first.pruned | second.pruned | successor.pruned >= existing
    assert len(first.pruned) < 2 * SEGMENTS * 32 / 2, "absent chunks take no call"
    assert [await snapshots_left() for _ in range(8)][-1] == 0


async def test_prunes_wait_for_a_busy_disk_and_delay_no_other_work():
    """The work of a heartbeat includes new epochs, which a failover waits for."""
    engine, mds, asked, busy = Engine(1, 2), AsyncMock(), [], True
    engine.reclaim = Mock()
    mds.call.return_value = cl.PruneDoneResponse()

    def prune_unless_busy(_pool, _copyset, chunk, *_, **__):
        asked.append(chunk)
        if busy:
            raise OSError(errno.EBUSY, "the disk is busy")

    engine.prune = prune_unless_busy
    chunks = [cl.ChunkId(logical_pool_id=1, copyset_id=n % 2 + 1, chunk_id=5 * n) for n in range(8)]
    cleanup = Cleanup(engine, mds)
    await cleanup.obey(1, cl.HeartbeatResponse(prunes=[cl.VersionPrune(seq_num=3, chunks=chunks)]))
    await eventually(lambda: len(asked) > 4)
    assert len(set(asked)) == 1
    await cleanup.obey(1, cl.HeartbeatResponse(reclaim=chunks[:1]))
    engine.reclaim.assert_called_once()
    busy = False
    await eventually(lambda: mds.prune_done.called)
    assert len(mds.prune_done.call_args.args[0].done[0].chunks) == len(chunks)
    await cleanup.stop()


@pytest.mark.parametrize("request_type", [cl.ReclaimDoneRequest, cl.PruneDoneRequest])
async def test_chunkserver_of_another_cluster_gets_no_page(mds, request_type):
    """The IDs of chunkservers, volumes and chunks repeat in every cluster."""
    await mds.add_chunkserver()
    ours, theirs = (
        request_type(chunkserver_id=1, sweep=cl.Sweep(uuid=str(UUID(int=disk)))) for disk in (1, 2)
    )
    await mds.client.call(ours)
    with pytest.raises(CopygateError, match="has the disk"):
        await mds.client.call(theirs)
