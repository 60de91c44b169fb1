# SPDX-License-Identifier: BSD-3-Clause
"""What the schedulers decide: limits are kept, zones stay apart, it ends, and nothing is undone."""

from collections import Counter
from dataclasses import replace

from hypothesis import example, given, settings
from hypothesis import strategies as st
from support.rebalance import Pool

from gateway.mds.schedulers.balance import TOLERANCE, balance
from gateway.mds.schedulers.cluster_map import (
    Chunkserver,
    Reason,
    fair_loads,
    scatter_width,
    whole_loads,
)
from gateway.mds.schedulers.leaders import balance_leaders
from gateway.mds.schedulers.recover import recover

ROUNDS_MAX = 500


def finish(pool, schedule):
    """Rounds until nothing is under way any more."""
    for _ in range(ROUNDS_MAX):
        if not pool.round(schedule):
            return
    raise AssertionError("it does not end")


def recover_all(cluster):
    """Nothing but recovery; no copyset is short."""
    return recover(cluster)


def test_a_thousand_chunkservers_become_balanced_without_a_move_that_is_undone():
    pool = Pool(zones=10, disks=100, copysets=33_333, empty=50)
    assert pool.imbalance() > 0.5
    finish(pool, balance)
    assert pool.imbalance() <= 0.05
    assert not {move.source for move in pool.moves} & {move.target for move in pool.moves}
    assert min(scatter_width(pool.members, pool.held, i) for i in pool.chunkservers) > 150
    pool.check()


def test_a_lost_chunkserver_of_a_thousand_is_recovered_from_more_than_fifty():
    pool = Pool(zones=10, disks=100, copysets=33_333)
    pool.lose(500)
    held = len(pool.held[500])
    pool.round(recover_all)
    sources = {pool.leaders[key] for key in pool.under_way}
    assert len(sources) >= 50
    assert len({move.target for move in pool.moves}) == len(pool.moves), "one for each"
    finish(pool, recover_all)
    assert not pool.held[500]
    assert len(pool.moves) == held
    pool.check()


SIZES = st.tuples(st.integers(3, 5), st.integers(1, 9), st.integers(1, 60))


@settings(max_examples=60, deadline=None)
@given(SIZES, st.integers(0, 9), st.data())
def test_whatever_is_lost_or_retired_is_made_anew_where_the_zones_allow(sizes, seed, data):
    pool = Pool(*sizes, seed=seed)
    everyone = st.sampled_from(sorted(pool.chunkservers))
    lost = data.draw(everyone)
    pool.lose(lost)
    retired = data.draw(everyone.filter(lambda i: i != lost))
    pool.chunkservers[retired] = replace(pool.chunkservers[retired], leaving=True)
    finish(pool, recover_all)
    pool.check()
    zones = {c.zone for c in pool.chunkservers.values() if c.takes}
    for gone in (lost, retired):
        for key in pool.held[gone]:
            assert zones <= pool.map().zones_without(key, gone), "it could have gone elsewhere"


LARGER = {"capacity": 3}
CHANGES = st.sampled_from((LARGER, {"capacity": 8}, {"online": False}, {"lost": True}))


@settings(max_examples=300, deadline=None)
@given(SIZES, st.integers(0, 9), st.dictionaries(st.integers(0, 44), CHANGES, max_size=3))
@example(sizes=(5, 1, 4), seed=0, changes={0: LARGER, 1: LARGER})  # needs a relay by another zone
@example(sizes=(5, 2, 8), seed=5, changes={9: LARGER})  # a relay gets back a replica that it had
def test_balance_ends_evenly_and_no_replica_comes_back(sizes, seed, changes):
    """The one exception: a chunkserver that relayed a replica may be refilled with any copyset."""
    pool = Pool(*sizes, seed=seed)
    for index, changed in changes.items():
        i = 1 + index % len(pool.chunkservers)
        pool.chunkservers[i] = replace(pool.chunkservers[i], **changed)
    staying = {i: c for i, c in pool.chunkservers.items() if c.stays}
    goal = whole_loads(staying, fair_loads(staying, len(pool.members), pool.replicas))
    load = pool.map().load
    finish(pool, balance)
    pool.check()
    if all(c.online and not c.lost for c in pool.chunkservers.values()):
        assert pool.imbalance() <= TOLERANCE
    left, refills = set(), Counter()
    for move in pool.moves:
        assert pool.chunkservers[move.target].takes
        assert (move.copyset, move.target) not in left or refills[move.target]
        refills[move.target] -= refills[move.target] > 0
        refills[move.source] += load[move.source] <= goal[move.source]
        load.update({move.source: -1, move.target: 1})
        left.add((move.copyset, move.source))


@given(SIZES, st.integers(0, 9), st.integers(1, 3))
def test_nobody_takes_part_in_more_copies_than_the_limit(sizes, seed, limit):
    pool = Pool(*sizes, seed=seed)
    pool.lose(1)
    for schedule in (recover_all, balance):
        cluster = pool.map()
        cluster.limit = limit
        moves = list(schedule(cluster))
        assert max(Counter(move.target for move in moves).values(), default=0) <= limit
        givers = Counter(pool.leaders[move.copyset] for move in moves)
        assert max(givers.values(), default=0) <= limit


def test_the_copysets_with_the_fewest_replicas_left_come_first():
    pool = Pool(zones=7, disks=2, copysets=40, replicas=5)
    for i in (1, 2):
        pool.lose(i)
    pool.chunkservers[3] = replace(pool.chunkservers[3], leaving=True)
    moves = list(recover_all(pool.map()))
    left = [sum(i not in (1, 2) for i in pool.members[m.copyset]) for m in moves]
    reasons = [m.reason for m in moves]
    urgent = reasons.count(Reason.LOST)
    assert reasons == [Reason.LOST] * urgent + [Reason.LEAVING] * (len(moves) - urgent)
    assert left[:urgent] == sorted(left[:urgent])


def test_a_copyset_with_too_many_replicas_gives_up_the_one_that_is_worth_least():
    pool = Pool(zones=4, disks=1, copysets=1)
    [key] = pool.members
    pool.members[key] = (1, 2, 3, 4)
    pool.chunkservers[2] = replace(pool.chunkservers[2], online=False)
    [move] = recover(pool.map(), [key])
    assert (move.source, move.target, move.reason) == (2, 0, Reason.COUNT)


def test_a_copyset_with_too_few_replicas_gets_one_and_one_without_a_majority_nothing():
    pool = Pool(zones=4, disks=1, copysets=2)
    short, stuck = sorted(pool.members)
    pool.members[short] = pool.members[short][:2]
    [move] = recover(pool.map(), [short])
    assert (move.source, move.reason) == (0, Reason.COUNT)
    assert move.target not in pool.members[short]
    for i in pool.members[stuck][:2]:
        pool.chunkservers[i] = replace(pool.chunkservers[i], online=False, lost=True)
    assert stuck not in {m.copyset for m in recover_all(pool.map())}


@given(st.lists(st.tuples(st.integers(0, 4), st.integers(1, 9)), min_size=1), st.integers(1, 99))
def test_fair_loads_follow_capacity_and_no_zone_has_two_of_a_copyset(disks, copysets):
    chunkservers = {
        i: Chunkserver(f"z{zone}", capacity=size) for i, (zone, size) in enumerate(disks, 1)
    }
    fair = fair_loads(chunkservers, copysets, 3)
    zones = Counter()
    for i, chunkserver in chunkservers.items():
        zones[chunkserver.zone] += fair[i]
    assert all(load <= copysets + 1e-6 for load in zones.values())
    assert abs(sum(fair.values()) - copysets * min(3, len(zones))) < 1e-6
    per_unit = dict.fromkeys(zones, 0.0)
    for i, chunkserver in chunkservers.items():
        per_unit[chunkserver.zone] = fair[i] / chunkserver.capacity
    free = [per_unit[zone] for zone, load in zones.items() if load < copysets - 1e-6]
    assert not free or max(free) - min(free) < 1e-6


def above(pool, leaders, able):
    """By how many copysets each leads more than its fair part."""
    led = Counter(leaders.values())
    return {i: led[i] - len(pool.held[i]) / pool.replicas for i in able}


@given(SIZES, st.integers(0, 9), st.sampled_from((1, 1000)))
def test_leaders_spread_until_no_transfer_helps(sizes, seed, limit):
    pool = Pool(*sizes, seed=seed)
    able = set(pool.chunkservers) - {1}
    leaders = dict(pool.leaders)
    for rounds in range(ROUNDS_MAX):
        heights = above(pool, leaders, able)
        transfers = balance_leaders(leaders, pool.members, heights, limit=limit)
        if not transfers:
            break
        assert limit == 1 or not rounds, "without a limit once is enough"
        assert max(Counter(t.source for t in transfers).values()) <= limit
        for key, source, target in transfers:
            assert leaders[key] == source
            assert target in able.intersection(pool.members[key])
            leaders[key] = target
    else:
        raise AssertionError("it does not end")
    for key, leader in leaders.items():
        for other in able.intersection(pool.members[key]) if leader in able else ():
            assert heights[leader] - heights[other] < 1.001


def test_a_thousand_chunkservers_lead_equally_much_after_one_call():
    pool = Pool(zones=10, disks=100, copysets=33_333, skew=0)
    leaders = {key: min(members) for key, members in pool.members.items()}
    heights = above(pool, leaders, pool.chunkservers)
    for key, _, target in balance_leaders(leaders, pool.members, heights, limit=1000):
        leaders[key] = target
    assert max(map(abs, above(pool, leaders, pool.chunkservers).values())) <= 2
