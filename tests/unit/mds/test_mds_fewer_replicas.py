# SPDX-License-Identifier: BSD-3-Clause
"""Removals of voters that are undone, or that meet a chunkserver that is down."""

import pytest
from gateway.proto.pools_pb2 import SetPoolReplicasRequest
from support.disk_model import Model

from gateway.errors import BusyError
from gateway.proto import cluster_pb2 as cl

KEY = (1, 1)
Step = cl.ConfigurationStep


async def pool_of(mds, replicas, disks=0):
    """One copyset, led by chunkserver 1."""
    model = await Model(mds).start(1, default=replicas)
    for number in range(replicas):
        await model.add(f"zone{number}")
    await model.settle()
    for number in range(replicas, disks):
        await model.add(f"zone{number}")
    await mds.client.schedule(paused=disks > replicas)
    return model


async def begin_lowering(model, replicas):
    """The removal is recorded, and no leader has heard of it."""
    await model.set_replicas("default", replicas)
    await model.service.scheduler.round()
    assert await model.mds.client.list_copysets(changing=True)


async def test_number_is_lowered_only_from_the_one_that_the_caller_saw(mds):
    await pool_of(mds, 3)
    request = SetPoolReplicasRequest(pool="default", replicas=1, reduce=True, if_replicas=2)
    with pytest.raises(BusyError, match="now has 3"):
        await mds.client.call(request)
    request.if_replicas = 3
    assert [(await mds.client.call(request)).previous_replicas for _ in range(2)] == [3, 1]


async def test_raising_the_number_cancels_a_removal_also_without_enough_zones(mds):
    model = await pool_of(mds, 3)
    group = model.groups[KEY]
    group.refuses = True
    await begin_lowering(model, 2)
    await model.lose(model.disks[3])
    await model.set_replicas("default", 3)
    group.refuses = False
    await model.settle()
    assert group.voters == {1, 2, 3}
    assert KEY in model.disks[2].replicas


async def test_removal_ends_when_the_leader_has_removed_another_voter(mds):
    model = await pool_of(mds, 3)
    group = model.groups[KEY]
    group.refuses = True
    await begin_lowering(model, 2)
    await model.beat()
    [step] = model.disks[1].steps
    assert (step.surplus, step.kind, step.member_id) == (True, Step.REMOVE, 3)
    group.refuses = False
    group.do(Step(kind=Step.REMOVE, member_id=2))
    await model.settle()
    assert group.voters == {1, 3}
    assert [KEY in disk.replicas for disk in model.disks.values()] == [True, False, True]


@pytest.mark.parametrize("was_told", [False, True])
async def test_one_of_two_voters_continues_unless_the_other_may_have_removed_it(mds, was_told):
    model = await pool_of(mds, 2)
    group = model.groups[KEY]
    await begin_lowering(model, 1)
    if was_told:
        group.refuses = True
        await model.beat()
        group.refuses = False
    model.disks[1].alive, group.leader = False, 0
    for _ in range(4):
        await model.tick(31)
    assert group.voters == ({1, 2} if was_told else {2})


async def test_move_is_given_up_when_its_new_voter_is_down(mds):
    model = await pool_of(mds, 3, disks=4)
    group = model.groups[KEY]
    await mds.client.move_replica(KEY, 2, 4)
    while len(group.voters) == 3:
        await model.tick()
    group.refuses = True
    await model.tick()
    assert model.disks[1].steps[0].replacement == max(group.voters)
    await model.lose(model.disks[4], seconds=31)
    await model.tick()
    group.refuses = False
    await model.tick()
    assert group.voters == {1, 2, 3}


async def test_force_is_possible_when_a_removal_has_cost_the_leader(mds):
    model = await pool_of(mds, 3)
    group = model.groups[KEY]
    group.refuses = True
    await begin_lowering(model, 2)
    await model.lose(model.disks[2], seconds=31)
    with pytest.raises(BusyError, match="majority"):
        await mds.client.force_copyset(KEY, look=True)
    group.leader, group.behind[3] = 0, 1
    await model.beat()
    assert (await mds.client.force_copyset(KEY, look=True)).survivor == 1


async def test_chunkserver_that_was_removed_as_dead_gets_no_new_copyset(mds):
    model = await pool_of(mds, 3)
    model.disks[3].alive = False
    await model.set_replicas("default", 1)
    for _ in range(8):
        await model.tick(0)  # its last heartbeat is still recent
    copysets = await mds.client.list_copysets()
    assert len(copysets) > 1
    assert 3 not in {member.chunkserver_id for c in copysets for member in c.members}


@pytest.mark.parametrize("has_begun", [False, True])
async def test_balancing_avoids_a_chunkserver_that_has_missed_heartbeats(mds, has_begun):
    model = await Model(mds).start(4, default=1)
    await model.add("zone1")
    await model.settle()
    await mds.remake(replicas=1, copysets_per_chunkserver=1, sweep_interval_s=3600)
    mds.clock.move(60)
    await model.beat()
    newcomer = await model.add("zone2")
    newcomer.alive = False
    if has_begun:
        await model.tick(0)
        assert await mds.client.list_copysets(changing=True)
    await model.tick(4)
    await model.beat()
    assert not await mds.client.list_copysets(changing=True)
