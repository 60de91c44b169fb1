# SPDX-License-Identifier: BSD-3-Clause
"""Copysets that lost their majority for good go on with the replica that is left."""

import asyncio
import json
from dataclasses import replace

import pytest
from support.waiting import eventually

from gateway.api.copysets import Copysets
from gateway.base.session import Session
from gateway.errors import BusyError, NotFoundError
from gateway.mds.security import setup_records, users
from gateway.mds.volumes import parents, segments, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec

COPYSETS = [(1, 1), (1, 2)]
Status = cl.CopysetStatus


@pytest.fixture
def config(config):
    return replace(config, schedule_interval_s=0.05)


def lose(world, *numbers, since_s=60):
    """Takes chunkservers away for good; nobody leads what they led."""
    world.mds.clock.move(since_s)
    world.servers = [s for s in world.servers if s.number not in numbers]
    for group in world.groups.values():
        group.leader = 0


async def put_new_disks(world, *numbers):
    """Empty disks in the places of others."""
    for number in numbers:
        new = await world.add(number + 10, f"zone{number}")
        new.port = 8200 + number
        await new.register(world.mds.client)


async def heal(world):
    """Until nothing is to be done any more."""

    async def healed():
        await world.beat()
        world.caught_up()
        found = [await world.copyset(key) for key in COPYSETS]
        return all(c.state == Status.HEALTHY and not c.HasField("change") for c in found) and found

    return await eventually(healed)


async def test_right_after_a_start_of_the_mds_no_majority_is_known_to_be_lost(world):
    await world.mds.stop()
    await world.mds.start()
    assert (await world.copyset()).state == Status.LEADERLESS
    world.mds.clock.move(60)
    assert (await world.copyset()).state == Status.NO_MAJORITY


async def test_a_survivor_goes_on_alone_and_gets_new_companions(world):
    client = world.mds.client
    await client.create_volume("/disk", 1 << 30)
    await client.create_snapshot("/disk@before")
    lose(world, 2, 3)
    await world.beat(2)
    assert (await world.copyset()).state == Status.NO_MAJORITY
    looked = await client.force_copyset((1, 1), look=True)
    assert (looked.survivor, sorted(looked.lost), looked.missing) == (1, [2, 3], 0)
    assert not (await world.copyset()).HasField("change")
    with pytest.raises(BusyError, match="another replica"):
        await client.force_copyset((1, 1), if_survivor=2)
    for key in COPYSETS:
        await client.force_copyset(key, if_survivor=1)
    assert (await client.list_snapshots("/disk"))[0].is_suspect, "writes may be lost"
    await world.beat(3)
    assert await world.members() == {1}
    assert (await world.copyset()).state == Status.DEGRADED, "one of three"
    await put_new_disks(world, 2, 3)
    for described in await heal(world):
        assert {m.chunkserver_id for m in described.members} == {1, 4, 5}
        assert described.state == Status.HEALTHY


async def test_what_the_survivor_lacks_is_told(world):
    group = world.groups[1, 1]
    follower = next(s for s in world.servers if s.id != group.leader)
    group.behind[follower.id] = 7
    await world.beat(2)
    lose(world, *({1, 2, 3} - {follower.number}))
    await world.beat(2)
    assert (await world.mds.client.force_copyset((1, 1), look=True)).missing == 7


async def test_nothing_is_forced_where_a_majority_is_there(world):
    client = world.mds.client
    world.mds.clock.move(31)
    await world.beat()
    with pytest.raises(NotFoundError, match="no copyset 1-9"):
        await client.force_copyset((1, 9))
    with pytest.raises(BusyError, match="has a majority"):
        await client.force_copyset((1, 1))
    lose(world, 1, 2, 3)
    with pytest.raises(BusyError, match="no usable replica of copyset 1-1 is online"):
        await client.force_copyset((1, 1))


async def test_given_up_copysets_stay_lost_when_their_replicas_return(world):
    gone = list(world.servers)
    lose(world, 1, 2, 3)
    for key in COPYSETS:
        assert sorted((await world.mds.client.force_copyset(key, give_up=True)).lost) == [1, 2, 3]
    await world.mds.restart()
    world.mds.end_start_wait()
    world.servers += gone
    world.groups[1, 1].leader = 1
    await world.beat(3)
    assert not await world.mds.client.list_copysets()
    assert not any(server._reports() for server in gone)


async def create_family(world):
    """/disk has data in copyset 1-2. /flat was a clone of it, and /grandchild is one of /flat."""
    client, store = world.mds.client, world.mds.server.term.service.context.store
    for name in ("/disk", "/flat", "/grandchild"):
        await client.create_volume(name, 1 << 30)
    for name in ("/disk@base", "/flat@early", "/flat@late"):
        await client.create_snapshot(name)

    def make_clones(txn):
        disk, flat, last = (info for _, (_, info) in sorted(tree.volumes(txn).items()))
        segments.put(txn, disk, segments.make(disk, 0, 1, [(i, 2) for i in range(1, 65)]))
        parents.link(txn, (flat.id, 1), (disk.id, 1))
        parents.link(txn, (last.id, 0), (flat.id, 1))

    await store.run(make_clones)
    return store


async def test_force_holds_and_fences_the_volumes_with_data_in_the_copyset(world):
    client, store = world.mds.client, await create_family(world)
    late = await client.create_volume("/late", 1 << 30)

    async def held():
        found = (await store.run(tree.volumes)).values()
        return {path for path, info in found if info.held and info.epoch}

    def allocate(txn):
        info = tree.volumes(txn)[late.id][1]
        segments.put(txn, info, segments.make(info, 0, 1, [(i, 2) for i in range(65, 129)]))

    reader = await client.call(ns.OpenFileRequest(fileName="/disk"))
    lose(world, 2, 3)
    await world.beat(2)
    await client.force_copyset((1, 2), look=True)
    await client.force_copyset((1, 1))
    assert await held() == set()
    await store.run(allocate)
    await client.force_copyset((1, 2))
    assert await held() == {"/disk", "/flat", "/grandchild", "/late"}
    with pytest.raises(BusyError, match=r"older replicas.*volume accept /disk"):
        await client.call(ns.OpenFileRequest(fileName="/disk@base"))
    watch = ns.WatchFileRequest(fileName="/disk", sessionID=reader.protoSession.sessionID, seqNum=0)
    assert (await world.mds.call(watch, ns.WatchFileResponse)).statusCode == ns.kSessionNotExist


async def test_status_marks_the_disks_of_former_servers_until_the_name_is_used_again(world):
    store = world.mds.server.term.service.context.store
    status = cl.ClusterStatusResponse()
    for name in ("kept", "lost", "reused", "other"):
        status.chunkservers.add(server=name)
    former = [{"name": "kept", "keeps_disks": True}, {"name": "lost"}, {"name": "reused"}]
    record = sec.SetupRecord(revision=1, public=json.dumps({"former": former}).encode())

    def mark(txn):
        setup_records.write(txn, sec.SetSetupRequest(name="cluster", record=record), 0)
        users.put(txn, sec.UserRecord(name="reused"))
        setup_records.mark_given_up(txn, status)

    await store.run(mark)
    assert [one.given_up for one in status.chunkservers] == ["machine", "disk", "", ""]


async def test_loss_reaches_only_the_earlier_snapshots_of_a_flattened_clone(world):
    client = world.mds.client
    await create_family(world)
    found = await client.call(cl.ListLossesRequest(copysets=[1 << 32 | 1, 1 << 32 | 2]))
    assert [one.path for one in found.volumes] == ["/disk", "/flat@early", "/grandchild"]
    assert all(one.copysets == [1] for one in found.volumes)


async def test_nothing_is_forced_before_all_had_the_time_to_report(world):
    """After a start of the metadata server a copyset in good health looks lost for a moment."""
    await world.mds.restart()
    world.mds.end_start_wait()
    await world.beat(without=(2, 3))
    with pytest.raises(
        BusyError, match=r"does not know yet which chunkservers are offline; try again in \d+ s"
    ):
        await world.mds.client.force_copyset((1, 1))
    await world.beat()
    assert not (await world.copyset()).HasField("change")


async def test_all_losses_are_listed_or_none_while_a_disk_is_still_awaited(world):
    """The disks of a machine were last heard at different times."""

    def losses():
        with Session(world.mds.server.address, world.mds.server.grpc_address) as session:
            return [loss.copyset for loss in Copysets(session).losses()]

    await world.add(4)
    await world.beat(2)
    await world.mds.client.move_replica((1, 2), 2, 4)
    await world.until(lambda: (1, 2) not in world.servers[1].replicas, "the move")
    lose(world, 2, 3)
    await world.beat(2)
    lose(world, 4, since_s=20)
    await world.beat(2)
    assert (await world.copyset()).state == Status.NO_MAJORITY
    with pytest.raises(BusyError, match="still waiting"):
        await asyncio.to_thread(losses)
    lose(world)
    await world.beat(2)
    assert {"1-1", "1-2"} <= set(await asyncio.to_thread(losses))


async def test_a_majority_that_comes_back_ends_it(world):
    gone = world.servers[1:]
    lose(world, 2, 3)
    await world.beat()
    world.groups[1, 1].refuses = True  # it hears a leader again
    await world.mds.client.force_copyset((1, 1))
    await world.beat()
    world.servers += gone
    world.groups[1, 1].leader = 2
    await world.beat(2)
    assert not (await world.copyset()).HasField("change")
    assert await world.members() == {1, 2, 3}


async def test_the_lost_ones_can_be_retired_at_once_after_force(world):
    lose(world, 2, 3)
    await world.beat()
    for copyset in await world.mds.client.list_copysets():
        await world.mds.client.force_copyset((copyset.logical_pool_id, copyset.copyset_id))
    await world.mds.client.retire_chunkserver(2)
    await world.mds.client.retire_chunkserver(3)
    await put_new_disks(world, 2, 3)
    for described in await heal(world):
        assert {m.chunkserver_id for m in described.members} == {1, 4, 5}
    with pytest.raises(BusyError, match=r"it still has \d copysets"):
        await world.mds.client.retire_chunkserver(4, forget=True)
    await world.mds.client.retire_chunkserver(2, forget=True)
    assert [s.id for s in (await world.mds.client.status()).chunkservers] == [1, 3, 4, 5]


async def test_disks_in_the_places_of_others_tell_at_once_that_these_are_lost(world):
    client = world.mds.client
    world.mds.clock.move(60)
    await world.beat()
    lose(world, 2, 3, since_s=15)
    await world.beat()
    assert (await world.copyset()).state == Status.LEADERLESS
    await put_new_disks(world, 2, 3)
    await world.beat()
    assert (await world.copyset()).state == Status.NO_MAJORITY
    status = {s.id: s for s in (await client.status()).chunkservers}
    assert [status[i].online for i in (1, 2, 3)] == [True, False, False]
    assert status[2].state == cl.ChunkserverStatus.UNSTABLE


async def test_retiring_a_lost_majority_is_refused_although_nothing_is_known_to_be_missing(world):
    client = world.mds.client
    lose(world, 2, 3)
    await world.beat()
    await put_new_disks(world, 2, 3)
    await world.beat()
    await client.retire_chunkserver(2)
    with pytest.raises(BusyError, match="copygate copyset force 1-"):
        await client.retire_chunkserver(3)
