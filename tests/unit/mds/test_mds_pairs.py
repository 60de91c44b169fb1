# SPDX-License-Identifier: BSD-3-Clause
"""Two data machines, of which either continues alone with a grant (decision 109)."""

import asyncio

import pytest
from gateway.proto.pools_pb2 import SetPoolReplicasRequest
from support.disk_model import GIB, Model
from support.pair_model import PairModel

from gateway.errors import CopygateError, InvalidArgumentError
from gateway.health import switch_off
from gateway.health.switch_off import Survey
from gateway.mds.store import backup
from gateway.mds.store.refusal import NotFitError
from gateway.proto import cluster_pb2 as cl

Step = cl.ConfigurationStep
NODE1, NODE2 = frozenset({"node1"}), frozenset({"node2"})
BOTH = NODE1 | NODE2
DAY_S = 86400


@pytest.fixture
async def pair(mds):
    return await PairModel(mds).start_pair()


async def faults(model):
    return "\n".join((await model.status()).faults)


async def obstacles(model, machine):
    survey = Survey(await model.status(), await model.mds.client.list_copysets(), [], [])
    stopping = [("chunkserver", str(disk.id)) for disk in model.of(machine)]
    return "\n".join(one.what for one in switch_off.obstacles(survey, stopping))


async def outdate_node2_and_lose_node1(model):
    await model.switch("node2", on=False)
    await model.switch("node1", on=False, seconds=60)
    await model.switch("node2", on=True, seconds=60)
    await model.settle()


@pytest.mark.parametrize(("lost", "left"), [("node1", NODE2), ("node2", NODE1)])
async def test_either_machine_continues_alone_and_the_other_returns(pair, lost, left):
    assert (await pair.status()).ready
    assert not await obstacles(pair, lost)
    await pair.switch(lost, on=False)
    assert pair.serving_machines() == {left}
    [name] = left
    assert f"{name} has had the only current copy of 6 of 6 copysets since 20" in await faults(pair)
    await pair.switch(lost, on=True)
    await pair.settle()
    assert (pair.serving_machines(), await pair.grants()) == ({BOTH}, {"OPEN"})
    assert (await pair.status()).ready


async def test_replicas_of_a_machine_that_is_away_for_days_are_kept(pair):
    before = pair.placement()
    await pair.switch("node2", on=False)
    for _ in range(3):
        await pair.tick(DAY_S)
        await pair.settle()
    for disk in pair.of("node2"):  # its disks start one after the other
        disk.alive = True
        await disk.register(disk)
        await pair.settle()
    assert (pair.placement(), pair.serving_machines()) == (before, {BOTH})


async def test_replicas_of_a_lost_disk_move_to_the_other_disks_of_its_machine(pair):
    lost = pair.of("node2")[0]
    lost.alive = False
    for _ in range(190):
        await pair.tick(10)
    await pair.settle()
    members = {m for group in pair.groups.values() for m in group.voters | group.learners}
    assert lost.id not in {member & 0xFFFFFFFF for member in members}
    assert (pair.serving_machines(), await pair.grants()) == ({BOTH}, {"OPEN"})


async def test_outdated_machine_serves_nothing_until_the_loss_is_accepted(pair):
    await outdate_node2_and_lose_node1(pair)
    await pair.tick(DAY_S)
    await pair.settle()
    assert pair.serving_machines() == {None}
    status = await pair.status()
    assert status.state == "unavailable"
    assert "node2 lacks the writes since 20" in await faults(pair)
    assert "copygate copyset force --all" in "\n".join(status.next)
    for key in pair.groups:
        assert (await pair.mds.client.force_copyset(key, look=True)).outdated_s
        await pair.mds.client.force_copyset(key)
    await pair.settle()
    assert pair.serving_machines() == {NODE2}


@pytest.mark.parametrize("flaw", ["silent", "incomplete"])
async def test_force_prefers_an_outdated_replica_to_an_unusable_holder(pair, flaw):
    await pair.switch("node2", on=False)
    pair.unusable = dict.fromkeys(pair.of("node1"), flaw)
    await pair.switch("node2", on=True, seconds=60)
    for key in pair.groups:
        forced = await pair.mds.client.force_copyset(key)
        assert (pair.disks[forced.survivor].zone, bool(forced.outdated_s)) == ("node2", True)


async def test_giving_up_a_stopped_replica_does_not_retire_its_working_disk(pair):
    await pair.switch("node2", on=False)
    key = next(iter(pair.groups))
    [holder] = pair.voters(key)
    pair.unusable = {holder: "silent"}
    await pair.tick(60)
    assert (await pair.mds.client.force_copyset(key, give_up=True)).survivor == 0
    assert not pair.service.context.table.servers[holder.id].retiring


async def test_former_holder_is_stopped_and_disbelieved_after_a_force(pair):
    await outdate_node2_and_lose_node1(pair)
    key, group = next(iter(pair.groups.items()))
    [holder], [old] = group.voters, pair.voters(key)
    group.index = group.last_index = 2  # the outdated log is shorter
    await pair.mds.client.force_copyset(key)
    await pair.settle()
    [forced] = group.voters
    assert (await pair.status()).copysets.leaderless == len(pair.groups) - 1

    request = cl.HeartbeatRequest(
        chunkserver_id=old.id,
        uuid=old.uuid,
        capacity_bytes=GIB,
        used_bytes=0,
        installation={"knows_grants": True},
    )
    report = request.copysets.add(logical_pool_id=key[0], copyset_id=key[1], member_id=holder)
    report.leader = report.members_committed = True
    report.term = report.applied_index = report.members_index = 1000
    report.members.add(member_id=holder, learner=False)
    [removal] = (await pair.call("Heartbeat", request)).removals
    assert (removal.member_id, removal.stop) == (holder, True)
    [found] = await pair.mds.client.list_copysets(copyset=key)
    assert [one.chunkserver_id for one in found.members] == [forced & 0xFFFFFFFF]


async def test_unused_grant_keeps_the_other_voter_from_continuing(pair):
    """The holder may have acknowledged writes that no heartbeat has reported."""
    for group in pair.groups.values():
        group.refuses = True
    await pair.switch("node2", on=False)
    await pair.switch("node1", on=False, seconds=60)
    for group in pair.groups.values():
        group.refuses = False
    await pair.switch("node2", on=True, seconds=60)
    for disk in pair.of("node1"):
        with pytest.raises(CopygateError):
            await pair.mds.client.retire_chunkserver(disk.id)
    await pair.tick(DAY_S)
    await pair.settle()
    assert pair.serving_machines() == {None}
    await pair.switch("node1", on=True)
    await pair.settle()
    assert await pair.grants() == {"OPEN"}


async def test_holder_cannot_be_retired_or_forgotten_while_it_is_down(pair):
    await outdate_node2_and_lose_node1(pair)
    before = pair.placement()
    for options in ({}, {"forget": True}):
        with pytest.raises(CopygateError):
            await pair.mds.client.retire_chunkserver(pair.of("node1")[0].id, **options)
    await pair.switch("node1", on=True)
    await pair.settle()
    assert (pair.placement(), pair.serving_machines()) == (before, {BOTH})


async def test_one_machine_serves_after_a_power_cut_of_both(pair):
    for disk in pair.disks.values():
        disk.alive = False
    await pair.mds.restart()
    pair.mds.end_start_wait()
    await pair.switch("node2", on=True, seconds=60)
    await pair.settle()
    assert pair.serving_machines() == {NODE2}


async def test_restored_metadata_gives_no_grant_and_waits_for_both_machines(pair, tmp_path):
    file = tmp_path / "restored.db"
    await asyncio.to_thread(backup.copy, pair.mds.config.store, file)
    with backup.opened(file) as db:
        backup._mark_as_backup(db)
        db.commit()
    for disk in pair.of("node1"):  # it may have continued alone since the backup
        disk.alive = False
    await pair.mds.restart(store=file, heartbeat_interval_s=0.01)
    pair.mds.clock.move(DAY_S)
    for _ in range(3):
        for disk in pair.of("node2"):
            with pytest.raises(NotFitError):
                await disk.beat(disk)
    assert (await pair.mds.client.status()).not_fit
    assert not pair.service.context.table.grants.records


async def test_one_machine_wins_every_copyset_when_both_ask(pair):
    for group in pair.groups.values():
        group.leader, group.asking = 0, set(group.voters)
    for disk in [*pair.of("node2"), *pair.of("node1")] * 2:
        await disk.beat(disk)
    assert len(pair.serving_machines()) == 1
    assert pair.serving_machines() < {NODE1, NODE2}


async def test_server_steps_down_when_it_cannot_reach_the_machine_with_the_grants(pair):
    context = pair.service.context
    context.pairs.arbiter.leads_until_ms = 0  # as with etcd
    pair.of("node2")[0].alive = False
    await pair.tick(5)
    await pair.beat()
    context.misplaced = asyncio.Event()  # this one ends no term
    await pair.switch("node1", on=False)
    assert context.misplaced.is_set()
    assert NODE2 not in pair.serving_machines()


async def test_disk_that_hangs_again_and_again_is_promoted_later(pair):
    disk, returned = pair.of("node2")[0], []
    for _ in range(3):
        pair.hung = {disk}
        await pair.tick(5)
        assert NODE1 in pair.serving_machines()
        pair.hung = set()
        await pair.settle()
        returned.append(pair.serving_machines() == {BOTH})
        await pair.tick(20)
    await pair.settle()
    assert returned == [True, True, False]
    assert pair.serving_machines() == {BOTH}


@pytest.mark.parametrize(("slow", "quick"), [("node1", "node2"), ("node2", "node1")])
async def test_slow_disk_is_named_and_left_behind_while_it_alone_is_slow(mds, slow, quick):
    pair = await PairModel(mds).start_pair(disks=1)
    [disk], [other] = pair.of(slow), pair.of(quick)

    async def serving_with(own, others):
        pair.paces = {disk: own, other: others}
        await pair.settle()
        await pair.tick(1)
        return pair.serving_machines()

    for others in (cl.PACE_SLOW, cl.PACE_DOUBTFUL, None):
        assert await serving_with(cl.PACE_SLOW, others) == {BOTH}
    assert f"the slow disk of chunkserver {disk.id}" in await obstacles(pair, quick)
    assert await serving_with(cl.PACE_DOUBTFUL, cl.PACE_QUICK) == {BOTH}
    for own in (cl.PACE_SLOW, cl.PACE_SLOW, cl.PACE_DOUBTFUL, cl.PACE_SLOW):
        assert await serving_with(own, cl.PACE_QUICK) == {frozenset({quick})}
    assert f"disk of chunkserver {disk.id} (/data/{disk.number}) is slow" in await faults(pair)
    assert (await pair.status()).next[0].startswith(f"check the disk of chunkserver {disk.id}")
    assert not await obstacles(pair, slow)
    assert await serving_with(cl.PACE_SLOW, cl.PACE_SLOW) == {BOTH}
    assert await serving_with(cl.PACE_SLOW, cl.PACE_QUICK) == {frozenset({quick})}
    assert await serving_with(cl.PACE_QUICK, cl.PACE_QUICK) == {BOTH}
    assert (await pair.status()).ready


@pytest.mark.parametrize(("slow", "quick"), [("node1", "node2"), ("node2", "node1")])
async def test_slow_disk_gets_the_grant_only_if_the_quick_one_does_not_ask(mds, slow, quick):
    pair = await PairModel(mds).start_pair(disks=1)
    [disk], [other] = pair.of(slow), pair.of(quick)
    pair.paces = {disk: cl.PACE_SLOW}
    for group in pair.groups.values():
        group.leader, group.asking, group.refuses = 0, set(), True
    await disk.beat(disk)
    first, second = pair.groups.values()
    first.asking, second.asking = set(first.voters), {disk.id}
    first.refuses = second.refuses = False
    pair.service.context.liveness.seen[other.id].reports[0].asking_ms = 0
    for one in (disk, other):
        await one.beat(one)
    assert (first.voters, second.voters) == ({other.id}, {disk.id})


async def test_one_of_two_slow_disks_continues_alone_only_after_a_long_wait(mds):
    pair = await PairModel(mds).start_pair(disks=1)
    pair.paces = dict.fromkeys(pair.disks.values(), cl.PACE_SLOW)
    await pair.beat()
    pair.hung = set(pair.of("node2"))
    await pair.tick()
    assert await pair.grants() == {"OPEN"}
    for group in pair.groups.values():
        group.asking_ms = 15_000
    await pair.tick()
    assert pair.serving_machines() == {NODE1}


async def test_slow_disk_can_be_retired_and_keeps_its_vote_with_a_minimum_of_two(pair):
    slow = pair.of("node2")[0]
    await pair.set_minimum(2)
    pair.paces = {slow: cl.PACE_SLOW}
    await pair.settle()
    assert pair.serving_machines() == {BOTH}
    await pair.set_minimum(1)
    await pair.settle()
    assert pair.serving_machines() == {BOTH, NODE1}
    await pair.retire(slow)
    await pair.settle()
    assert (slow.replicas, (await pair.status()).faults) == ({}, ())


async def test_second_reboot_is_unsafe_until_the_return_has_ended(pair):
    await pair.switch("node2", on=False)
    pair.sizes.update(dict.fromkeys(pair.groups, GIB))
    pair.copy_rate = 0
    await pair.switch("node2", on=True)
    await pair.settle()
    assert not (await pair.status()).ready
    assert "it has the only current copy of 6 copysets" in await obstacles(pair, "node1")
    assert not await obstacles(pair, "node2")


async def test_free_space_is_that_of_the_machine_that_is_left(pair):
    await pair.switch("node2", on=False, seconds=60)
    assert (await pair.status()).pools[0].free == 300 * GIB


async def test_one_heartbeat_gets_the_grants_of_all_its_copysets(mds):
    pair = await PairModel(mds).start_pair(disks=1, copysets=100)
    pair.of("node2")[0].alive = False
    mds.clock.move(5)
    await pair.beat()
    assert [step.kind for step in pair.of("node1")[0].steps] == [Step.DEMOTE] * 100


async def test_move_closes_the_grant_before_the_third_vote(pair):
    await pair.mds.client.schedule(paused=True)
    key, group = next(iter(pair.groups.items()))
    source = next(disk for disk in pair.voters(key) if disk.zone == "node2")
    target = next(disk for disk in pair.of("node2") if disk is not source)
    await pair.mds.client.move_replica(key, source.id, target.id)
    seen, do = set(), group.do

    def record(step):
        do(step)
        [grant] = [
            g for k, g in pair.service.context.table.grants.records.items() if k[-1] == key[1]
        ]
        seen.add((len(group.voters), grant.State.Name(grant.state)))

    group.do = record
    await pair.settle()
    assert {state for voters, state in seen if voters == 3} == {"CLOSED"}
    assert target in pair.voters(key)
    assert await pair.grants() == {"OPEN"}


async def test_copysets_that_still_have_two_voters_keep_their_grant_during_growth(pair):
    pair.sizes.update(dict.fromkeys(pair.groups, GIB))
    pair.copy_rate = 0
    await pair.mds.client.call(SetPoolReplicasRequest(pool="default", replicas=3, ahead=True))
    await pair.add("node3", gib=300)
    for _ in range(5):
        await pair.tick()
    await pair.switch("node2", on=False)
    assert pair.serving_machines() - {BOTH | {"node3"}} == {NODE1}  # new ones have three
    pair.copy_rate = 1000 * GIB
    await pair.switch("node2", on=True)
    await pair.settle()
    assert pair.serving_machines() == {BOTH | {"node3"}}
    status = await pair.status()
    assert (status.ready, status.pools[0].min_replicas) == (True, 2)


async def test_pool_that_has_grown_to_three_replicas_can_shrink_to_one(pair):
    await pair.add("node3", gib=300)
    for count in (3, 1):
        await pair.set_replicas("default", count)
        await pair.settle()
        assert {(len(g.voters), len(g.learners)) for g in pair.groups.values()} == {(count, 0)}


async def test_pool_of_two_replicas_needs_both_unless_it_is_told_otherwise(pair):
    await pair.set_minimum(2)
    await pair.switch("node2", on=False)
    await pair.settle()
    assert pair.serving_machines() == {None}


async def test_minimum_of_one_needs_two_replicas(mds):
    await Model(mds).start(1, default=3)
    with pytest.raises(InvalidArgumentError, match="can only be 2"):
        await mds.client.call(SetPoolReplicasRequest(pool="default", replicas=3, min_replicas=1))
