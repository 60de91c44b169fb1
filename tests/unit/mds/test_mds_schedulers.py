# SPDX-License-Identifier: BSD-3-Clause
"""What the metadata server does by itself about replicas and leaders."""

import asyncio
import logging
from collections import Counter
from dataclasses import replace

import pytest
from support.groups import World
from support.waiting import eventually

from gateway.mds.copysets.changes import FAR_BEHIND
from gateway.mds.schedulers import watch
from gateway.mds.schedulers.scheduler import Scheduler
from gateway.mds.store.refusal import NotFitError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

HALF_AN_HOUR_S = 1800
REPORTED_S = 31
"""After a start all had the time to report."""


@pytest.fixture
def config(config):
    return replace(config, schedule_interval_s=0.05)


@pytest.fixture
async def four(mds):
    """Three replicas on chunkservers in four zones; twelve copysets."""
    await mds.remake(replicas=3, copysets_per_chunkserver=9)
    made = World(mds)
    for number in (1, 2, 3, 4):
        await made.add(number)
    await made.beat(3)
    mds.clock.move(REPORTED_S)
    await made.until(lambda: loads(made) == [9, 9, 9, 9], "an even load")
    return made


def loads(world):
    counts = Counter(i for group in world.groups.values() for i in group.voters_at())
    return [counts[server.id] for server in world.servers]


def alone(world, number):
    """The chunkserver is gone, and others lead what it led."""
    gone = world.servers.pop(number - 1)
    for group in world.groups.values():
        if group.leader & 0xFFFFFFFF == gone.id:
            group.leader = min(m for m in group.voters if m & 0xFFFFFFFF != gone.id)
            group.term += 1
    return gone


async def test_what_an_offline_chunkserver_had_is_made_anew(four):
    gone = alone(four, 2)
    four.mds.clock.move(60)
    await four.beat(3)
    await four.mds.next_scheduler_round()
    await four.beat(3)
    assert sum(loads(four)) == 27, "it may come back"
    four.mds.clock.move(HALF_AN_HOUR_S)
    await four.until(lambda: loads(four) == [12, 12, 12], "three replicas of all")
    four.servers.insert(1, gone)
    await four.until(lambda: loads(four) == [9, 9, 9, 9], "balance again")
    assert len(gone.replicas) == 9


async def test_what_was_on_a_disk_that_failed_is_made_anew_at_once(four):
    failed = alone(four, 2)

    async def condition():
        await failed.beat(four.mds.client, disk_error="Input/output error")

    await condition()
    await four.until(lambda: loads(four) == [12, 12, 12], "three replicas of all")


async def test_replicas_that_differ_are_not_moved_for_balance(four):
    fields = cl.ScrubReport.DESCRIPTOR.fields
    scrub = cl.ScrubReport(**{f.name: f.default_value for f in fields if f.is_required})
    scrub.differing_chunks = 100  # more than it lists, so any copyset may be among them

    async def report():
        for server in four.servers:
            await server.beat(four.mds.client, scrub=scrub)

    await report()
    old = set(four.groups)
    fifth = await four.add(5)
    for _ in range(3):
        await report()
        await four.mds.next_scheduler_round()
    assert not old & fifth.replicas.keys()
    await four.until(lambda: old & fifth.replicas.keys(), "a move once they are equal")


async def test_a_replica_that_takes_no_part_any_more_is_made_anew(four):
    key, group = next(iter(four.groups.items()))
    silent = min(group.voters - {group.leader})
    group.silent.add(silent)
    await four.beat(3)
    await four.mds.next_scheduler_round()
    await four.beat(3)
    assert silent in group.voters, "it may be about to stop"
    four.mds.clock.move(REPORTED_S)
    await four.until(lambda: silent not in group.voters and len(group.voters) == 3, "another one")
    assert silent not in {server.replicas.get(key) for server in four.servers}


async def test_a_replica_whose_new_place_falls_silent_gets_another(mds):
    await mds.remake(replicas=3, copysets_per_chunkserver=1)
    world = World(mds)
    for number in (1, 2, 3):
        await world.add(number)
    await world.beat(3)
    mds.clock.move(REPORTED_S)
    four = await world.add(4)
    before = loads(world)
    assert before[3] == 0
    alone(world, 1)
    mds.clock.move(HALF_AN_HOUR_S)
    await world.beat(3)
    await mds.next_scheduler_round()
    await world.beat(3)
    assert four.replicas, "it copies"
    world.servers.remove(four)
    five = await world.add(5)
    mds.clock.move(60)
    await world.until(lambda: loads(world)[-1] == 1, "the next one gets it")
    assert five.replicas


async def test_leaders_are_spread(four, monkeypatch):
    """The test runs the rounds: any that outpace the heartbeats would move leaders in circles."""
    run_round = four.mds.server.term.service.scheduler.round
    monkeypatch.setattr(Scheduler, "round", lambda _: asyncio.sleep(0))
    for group in four.groups.values():
        group.leader = min(group.voters, key=lambda m: m & 0xFFFFFFFF)
        group.term += 1

    def led():
        counts = Counter(group.leader & 0xFFFFFFFF for group in four.groups.values())
        return sorted(counts[server.id] for server in four.servers)

    async def is_even_after_a_round():
        await run_round()
        await four.beat(2)  # the first transfers the leaders, and the second reports them
        four.caught_up()
        return led() == [3, 3, 3, 3]

    assert led() != [3, 3, 3, 3]
    four.mds.clock.move(REPORTED_S)
    await four.beat(2)
    four.mds.clock.move(REPORTED_S - 5)
    await four.beat(2)
    four.mds.clock.move(5)
    await eventually(is_even_after_a_round, "each leads as many")


async def test_a_leader_stays_while_a_member_copies_its_state(four, monkeypatch):
    scheduler = four.mds.server.term.service.scheduler
    monkeypatch.setattr(Scheduler, "round", lambda _: asyncio.sleep(0))
    for group in four.groups.values():
        group.leader, _, last = sorted(group.voters, key=lambda m: m & 0xFFFFFFFF)
        group.term += 1
        group.sent_bytes[last] = 1 << 20
    for seconds in (REPORTED_S, REPORTED_S - 5, 5):
        four.mds.clock.move(seconds)
        await four.beat(2)
    assert await scheduler.spread_leaders(4) == 0

    for group in four.groups.values():
        group.sent_bytes.clear()
    await four.beat(2)
    assert await scheduler.spread_leaders(4) > 0


def change(**fields):
    return st.ChangeRecord(logical_pool_id=1, copyset_id=1, add=9, remove=1, asked_us=1, **fields)


def said(*, learner=True, behind=0, copying=False, heard_ms_ago=5):
    report = cl.CopysetReport(
        logical_pool_id=1, copyset_id=1, leader=True, applied_index=9, member_id=2, last_index=9999
    )
    report.members.add(member_id=9, learner=learner)
    report.progress.add(
        member_id=9, match_index=9999 - behind, copying=copying, heard_ms_ago=heard_ms_ago
    )
    return report


@pytest.mark.parametrize(
    ("reports", "stuck"),
    [
        ([None, None], True),
        ([said(), said()], True),
        ([None, said()], False),
        ([said(), said(learner=False)], False),
        ([said(copying=True)] * 2, False),
        ([said(behind=FAR_BEHIND + 1)] * 2, False),
        ([said(copying=True, heard_ms_ago=60_000)] * 2, True),
    ],
)
def test_a_change_that_stands_still_is_noticed(reports, stuck):
    watched = watch.Watch(1000)
    for report in reports[:-1]:
        assert not watched.is_stuck(b"1", watch.sign(change(), report), 0)
    assert not watched.is_stuck(b"1", watch.sign(change(), reports[0]), 999)
    assert watched.is_stuck(b"1", watch.sign(change(), reports[-1]), 1000) == stuck
    watched.keep([])
    assert not watched.is_stuck(b"1", watch.sign(change(), reports[-1]), 5000)


async def test_a_pause_lasts_through_a_restart_and_recovery_goes_on_after_it(four):
    client = four.mds.client
    assert (await client.schedule(paused=True)).paused
    await four.mds.restart()
    four.mds.clock.move(REPORTED_S)
    alone(four, 2)
    await four.beat()
    four.mds.clock.move(HALF_AN_HOUR_S)
    await four.beat()
    await four.mds.next_scheduler_round()
    assert not await four.mds.client.list_copysets(changing=True)
    assert (await four.mds.client.schedule()).paused
    await four.mds.client.schedule(paused=False)
    await four.until(lambda: loads(four) == [12, 12, 12], "three replicas of all")


async def test_chunkservers_are_told_how_fast_to_copy(four):
    assert not (await four.servers[0].beat(four.mds.client)).copy_rate
    await four.mds.client.schedule(copy_rate=1 << 20)
    assert (await four.servers[0].beat(four.mds.client)).copy_rate == 1 << 20
    assert (await four.mds.client.schedule(copy_rate=0)).copy_rate == 0
    assert not (await four.servers[0].beat(four.mds.client)).copy_rate


async def test_operators_see_why_a_replica_moves_and_how_even_all_is(four):
    [pool] = (await four.mds.client.schedule(widths=True)).pools
    assert (pool.copysets, pool.chunkservers, pool.zones, pool.replicas) == (12, 4, 4, 3)
    assert (pool.least_copysets, pool.most_copysets, pool.imbalance) == (9, 9, 0)
    assert (pool.least_scatter_width, pool.mean_scatter_width) == (3, 3)
    alone(four, 2)
    four.mds.clock.move(HALF_AN_HOUR_S)
    await four.beat()
    await four.mds.next_scheduler_round()
    changing = await four.mds.client.list_copysets(changing=True)
    assert changing
    assert {c.change.reason for c in changing} == {cl.ChangeStatus.LOST}
    assert {c.change.remove for c in changing} == {2}


async def test_why_it_has_to_wait_is_said_once_and_as_no_error(caplog):
    rounds = iter(["slow", "slow", "slow", "behind", "behind", None, "behind"])

    class Waiting(Scheduler):
        def __init__(self):
            pass

        async def round(self):
            if why := next(rounds, asyncio.CancelledError):
                raise NotFitError(why) if isinstance(why, str) else why

    with pytest.raises(asyncio.CancelledError):
        await Waiting().run_always(0)
    said = [(record.levelno, record.message.split()[-1]) for record in caplog.records]
    assert said == [(logging.WARNING, why) for why in ("slow", "behind", "behind")]
