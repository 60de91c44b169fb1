# SPDX-License-Identifier: BSD-3-Clause
"""Whose answers prove that every copyset has an epoch, and when a takeover must probe first."""

import pytest
from support.disk_model import Model
from support.groups import World

from gateway.mds.copysets import changes, copysets
from gateway.mds.store import Space, get_record, put_record, u32
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

GIB = 1 << 30
ZONE_C = (7, 8, 9)


@pytest.fixture
async def racks(mds):
    """Three zones with three disks each. Zone c leads nothing."""
    await mds.remake(replicas=3, copysets_per_chunkserver=4)
    made = World(mds)
    for number in range(1, 10):
        await made.add(number, "abc"[(number - 1) // 3])
    await made.beat(3)
    await mds.client.create_volume("disk", GIB)
    return made


async def increase_epoch(mds, **fields):
    request = ns.IncreaseFileEpochRequest(fileName="/disk", **fields)
    return await mds.call(request, ns.IncreaseFileEpochResponse)


async def open_session(mds):
    request = ns.OpenFileRequest(fileName="/disk", numbered=True)
    return (await mds.call(request, ns.OpenFileResponse)).protoSession.sessionID


async def report(world, revision, numbers):
    for server in world.servers:
        if server.number in numbers:
            await server.beat(world.mds.client, epoch_revision=revision)


async def told(world):
    context = world.mds.server.term.service.context
    return await context.store.run(lambda _: context.epochs_told({1}))


async def test_takeover_names_every_copyset_and_omits_a_silent_zone(racks):
    raised = await increase_epoch(racks.mds)
    assert [(one.first, one.count) for one in raised.copysets] == [(1, len(racks.groups))]
    assert (len(raised.csLocs), raised.replicas, raised.logicalPoolId) == (9, 3, 1)
    racks.mds.clock.move(5)
    await racks.beat(without=ZONE_C)
    raised = await increase_epoch(racks.mds)
    assert {one.chunkServerID for one in raised.csLocs} == {1, 2, 3, 4, 5, 6}
    assert raised.replicas == 2, "an earlier client may miss only one more"


async def test_silent_chunkserver_is_asked_if_it_may_be_a_leader(racks):
    racks.mds.clock.move(5)
    await racks.beat(without=(1, 2, 3))
    raised = await increase_epoch(racks.mds)
    assert (len(raised.csLocs), raised.replicas) == (9, 3)


async def test_epochs_are_told_when_one_voter_of_each_copyset_reports_them(racks):
    await increase_epoch(racks.mds)
    await report(racks, 1, (7, 8))
    assert await told(racks) == 0
    await report(racks, 1, (9,))
    assert await told(racks) == 1


async def test_new_voter_does_not_vouch_for_epochs_from_before_it_joined(world):
    await world.mds.client.create_volume("disk", GIB)
    await world.add(4)
    await world.beat(3)
    await increase_epoch(world.mds)
    for key in [key for key, group in world.groups.items() if 4 not in group.voters]:
        await world.mds.client.move_replica(key, 1, 4)
    await world.until(lambda: all(4 in g.voters_at() for g in world.groups.values()), "the moves")
    await world.beat(4)
    await report(world, 1, (4,))
    assert await told(world) == 0
    await report(world, 1, (2,))
    await increase_epoch(world.mds)
    await report(world, 2, (4,))
    assert await told(world) == 2
    await world.mds.client.move_replica(key, 4, 1)
    await world.until(lambda: 4 not in world.groups[key].voters_at(), "the move back")
    await world.beat(4)
    table = world.mds.server.term.service.context.table
    assert table.newcomers(copysets.key(*key)).keys() == {1}, "a former voter vouches for nothing"


async def test_probe_is_required_only_where_a_writer_would_be_fenced(racks):
    mds = racks.mds
    stale, writer, taker = [await open_session(mds) for _ in range(3)]
    first = await increase_epoch(mds, sessionID=writer, numbered=True, canProbe=True)
    assert (first.mustProbe, first.fileInfo.epoch) == (False, 2)
    refused = await increase_epoch(mds, sessionID=stale, numbered=True, canProbe=True)
    assert refused.statusCode == ns.kEpochTooOld
    probe = await increase_epoch(mds, sessionID=taker, numbered=True, canProbe=True)
    assert probe.mustProbe
    assert probe.copysets
    assert (await mds.client.info("/disk")).epoch == 2
    assert (await increase_epoch(mds, sessionID=taker, numbered=True)).fileInfo.epoch == 3


async def test_no_probe_is_required_after_the_writer_has_closed(world):
    mds = world.mds
    await mds.client.create_volume("disk", GIB)
    fenced, writer = [await open_session(mds) for _ in range(2)]
    for session in (fenced, writer):
        await increase_epoch(mds, sessionID=session, numbered=True)
    assert (await increase_epoch(mds, sessionID=writer, canProbe=True)).fileInfo.epoch == 3
    await mds.call(ns.CloseFileRequest(fileName="/disk", sessionID=writer), ns.CloseFileResponse)
    taker = await open_session(mds)
    raised = await increase_epoch(mds, sessionID=taker, numbered=True, canProbe=True)
    assert (raised.statusCode, raised.mustProbe) == (ns.kOK, False)


async def test_probe_is_required_until_libcurve_has_closed_the_volume(world):
    """Its session has no epoch, and it closes without the session's ID."""
    mds = world.mds
    await mds.client.create_volume("disk", GIB)
    opened = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    taker = await open_session(mds)
    assert (await increase_epoch(mds, sessionID=taker, numbered=True, canProbe=True)).mustProbe
    client = {"fileName": "/disk", "sessionID": "", "clientIP": "127.0.0.1", "clientPort": 9000}
    refresh = ns.ReFreshSessionRequest(**client | {"sessionID": opened.protoSession.sessionID})
    await mds.call(refresh, ns.ReFreshSessionResponse)
    await mds.call(ns.CloseFileRequest(**client), ns.CloseFileResponse)
    assert (await increase_epoch(mds, sessionID=taker, numbered=True, canProbe=True)).fileInfo.epoch


async def test_takeover_leaves_out_lost_copysets_and_replaced_addresses(world):
    def change(txn):
        members = copysets.find(txn, 1, 1).members
        # Copyset 2 has a leader, and copyset 3 is lost.
        for number, known in ((2, ()), (3, ()), (4, members)):
            record = st.CopysetRecord(
                logical_pool_id=1, copyset_id=number, configuration_epoch=1, members=known
            )
            copysets.put(txn, record)
        server = get_record(txn, Space.CHUNKSERVERS, u32(3), st.ChunkserverRecord)
        server.port = changes.NO_PORT
        put_record(txn, Space.CHUNKSERVERS, u32(3), server)

    await world.mds.client.create_volume("disk", GIB)
    await world.mds.server.term.service.context.store.run(change)
    raised = await increase_epoch(world.mds)
    assert [(one.first, one.count) for one in raised.copysets] == [(1, 2), (4, 1)]
    assert [one.chunkServerID for one in raised.csLocs] == [1, 2]


async def test_one_pool_does_not_answer_for_another(mds):
    model = await Model(mds).start(2, default=3, other=1)
    leader, *_ = [await model.add(zone) for zone in "abc"]
    other = await model.add("d", pool="other")
    await model.beat()
    await mds.client.create_volume("disk", GIB)
    mds.clock.move(5)
    leader.alive = False
    await model.beat()
    assert len((await increase_epoch(mds)).csLocs) == 3
    await other.beat(other, epoch_revision=1)
    context = model.service.context
    for pools, revision in (({2}, 1), ({1, 2}, 0)):
        assert await context.store.run(lambda _, p=pools: context.epochs_told(p)) == revision


async def test_linked_image_is_taken_over_without_a_probe(mds):
    image = {"fsid": "f" * 36, "poolId": 0, "imageId": "10ab", "user": "admin", "name": "rbd/disk"}
    await mds.client.call(ns.CreateLinkRequest(fileName="disk", link=image, length=GIB))
    for epoch in (1, 2):
        request = ns.OpenFileRequest(fileName="/disk", numbered=True, links=True)
        session = (await mds.call(request, ns.OpenFileResponse)).protoSession.sessionID
        raised = await increase_epoch(mds, sessionID=session, numbered=True, canProbe=True)
        assert raised.fileInfo.epoch == epoch
