# SPDX-License-Identifier: BSD-3-Clause
"""What the server does with much at once goes in commits of limited size: other journals than the
local one need that."""

from functools import partial

import pytest
from support.groups import Chunkserver, World
from support.mds_requests import purge
from support.waiting import eventually

from gateway.mds.copysets import copysets
from gateway.mds.store import Space
from gateway.mds.store.journal import KEYS_MAX
from gateway.mds.volumes import recycle
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
SERVERS = 6
COPYSETS = 80


@pytest.fixture
async def many(mds):
    """Chunkservers with so many copysets that a step of each kind does not do."""
    await mds.remake(replicas=3, copysets_per_chunkserver=COPYSETS)
    world = World(mds)
    journal = mds.server.store._journal
    world.commits = []

    class Noting:
        def commit(self, writes):
            world.commits.append(len(writes))
            journal.commit(writes)

        def __getattr__(self, name):
            return getattr(journal, name)

    mds.server.store._journal = Noting()
    for number in range(1, SERVERS + 1):
        await world.add(number)
    await world.beat(4)
    return world


def widest(world):
    """Of the commits since the last call; one key is the commit's mark."""
    found = max(world.commits) - 1
    world.commits.clear()
    return found


async def test_copysets_are_made_and_a_chunkserver_is_emptied_in_steps(many):
    client = many.mds.client
    held = [s.copysets for s in (await client.status()).chunkservers]
    assert sum(held) >= COPYSETS * len(held)
    assert 40 < widest(many) <= KEYS_MAX
    assert await client.retire_chunkserver(1) == held[0]
    assert 40 < widest(many) <= KEYS_MAX
    changing = [c for c in await client.list_copysets(chunkserver_id=1) if c.HasField("change")]
    assert len(changing) == held[0], "all of them begin, though in steps"
    assert await client.retire_chunkserver(1) == held[0], "asked again"
    await client.retire_chunkserver(1, cancel=True)
    assert widest(many) <= KEYS_MAX
    changes = [c.change.add for c in await client.list_copysets() if c.HasField("change")]
    assert not any(changes), "what was to come goes again"


async def test_replicas_of_a_lost_disk_are_made_in_steps(many):
    """By the heartbeats of the one that came in its place."""
    client = many.mds.client
    held = (await client.status()).chunkservers[0].copysets
    many.mds.clock.move(60)
    await many.beat(without=[1])
    many.commits.clear()
    wiped = Chunkserver(99, many.groups, "zone1")
    await wiped.register(client)
    await wiped.beat(client)
    assert await client.retire_chunkserver(1, target=wiped.id) == held
    assert widest(many) <= KEYS_MAX


async def test_a_volume_is_purged_in_steps(many):
    client = many.mds.client
    await client.create_volume("disk", 100 * GIB)
    for number in range(100):
        request = ns.GetOrAllocateSegmentRequest(
            fileName="/disk", offset=number * GIB, allocateIfNotExist=True
        )
        await many.mds.call(request, ns.GetOrAllocateSegmentResponse)
    await client.delete("disk")
    many.commits.clear()
    await purge(client, (await client.list_deleted())[0].name)

    async def purged():
        return not await client.list_deleted()

    await eventually(purged)
    assert 40 < widest(many) <= KEYS_MAX


async def test_sessions_run_out_and_deleted_volumes_grow_old_in_steps(many):
    names = [f"disk{number}" for number in range(KEYS_MAX + 20)]
    for name in names:
        await many.mds.client.create_volume(name, GIB)
        await many.mds.call(ns.OpenFileRequest(fileName=f"/{name}"), ns.OpenFileResponse)
    many.commits.clear()
    many.mds.clock.move(21)

    async def marked():
        return sum(many.commits) >= len(names)

    await eventually(marked)
    assert 40 < widest(many) <= KEYS_MAX
    for name in names:
        await many.mds.client.delete(name)
    many.commits.clear()
    after = b""
    while after is not None:
        step = partial(recycle.expire, keep_h=0, after=after)
        due, after = await many.mds.server.store.run(step)
        assert due == (after is not None)
    assert 40 < widest(many) <= KEYS_MAX
    assert await many.mds.server.store.run(lambda txn: txn.count(Space.PURGES)) == len(names)


async def test_what_happens_often_does_not_read_all_copysets(world, monkeypatch):
    """With 100,000 of them that takes a second."""
    client = world.mds.client
    await client.create_volume("disk", GIB)
    await world.add(4)
    await world.beat(3)

    def scan(_txn):
        raise AssertionError("all copysets are read")

    monkeypatch.setattr(copysets, "scan", scan)
    request = ns.GetOrAllocateSegmentRequest(fileName="/disk", offset=0, allocateIfNotExist=True)
    assert (await world.mds.call(request, ns.GetOrAllocateSegmentResponse)).statusCode == ns.kOK
    raised = ns.IncreaseFileEpochRequest(fileName="/disk")
    assert len((await world.mds.call(raised, ns.IncreaseFileEpochResponse)).csLocs) == 4
    await client.move_replica((1, 1), 1, 4)
    for _ in range(6):
        await world.beat()
        world.caught_up()
    assert (await client.status()).copysets.copysets == len(world.groups)
