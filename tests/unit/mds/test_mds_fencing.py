# SPDX-License-Identifier: BSD-3-Clause
"""Whose answers prove that every copyset has an epoch, and when a takeover must probe first."""

import pytest
from support.groups import World

from gateway.proto import nameserver2_pb2 as ns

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
