# SPDX-License-Identifier: BSD-3-Clause
"""The balancers of bytes and of replica counts come to an end together, on any pool."""

import random
from collections import defaultdict
from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.mds.copysets.disks import HEADROOM, Chunkserver
from gateway.mds.schedulers.balance import balance
from gateway.mds.schedulers.cluster_map import ClusterMap
from gateway.mds.schedulers.usage import balance_usage

ROUNDS_MAX = 300
UNIT = 1_000_000


def converge(seed, zones, replicas, copysets):
    """Balances a random pool; returns its disks and the size of the largest copyset."""
    pick = random.Random(seed)
    disks = {
        i: Chunkserver(f"z{i % zones}", capacity=UNIT * pick.choice((1, 1, 2, 5)))
        for i in range(1, zones + pick.randint(2, 7))
    }
    used = {i: pick.choice((0, 0, 0, disk.capacity // 5)) for i, disk in disks.items()}
    members, sizes, held = {}, {}, defaultdict(set)
    for number in range(copysets):
        key = number.to_bytes(8, "big")
        members[key] = tuple(
            pick.choice([i for i in disks if i % zones == zone][:2])
            for zone in pick.sample(range(zones), replicas)
        )
        sizes[key] = int(pick.choice((0, 0.1, 1, 2)) * pick.random() * UNIT / copysets)
        for i in members[key]:
            used[i] += sizes[key]
            held[i].add(key)
    for turn in range(ROUNDS_MAX):
        disks = {i: replace(d, used=used[i], room=d.capacity - used[i]) for i, d in disks.items()}
        cluster = ClusterMap(replicas, disks, members, held, size_of=sizes.get)
        moves = list(balance_usage(cluster, turn)) or list(balance(cluster))
        if not moves:
            return disks, max(sizes.values())
        for move in moves:
            key, source, target = move.copyset, move.source, move.target
            members[key] = tuple(target if i == source else i for i in members[key])
            held[source].remove(key)
            held[target].add(key)
            used[source] -= sizes[key]
            used[target] += sizes[key]
            assert len({disks[i].zone for i in members[key]}) == replicas
            assert not sizes[key] or used[target] <= (1 - HEADROOM) * disks[target].capacity
    raise AssertionError(f"it does not end: {moves}")


@settings(max_examples=100, deadline=None)
@given(st.integers(0, 1 << 32), st.integers(1, 3), st.integers(0, 2), st.integers(2, 40))
def test_balancing_ends_and_keeps_the_rules(seed, replicas, spare_zones, copysets):
    converge(seed, replicas + spare_zones, replicas, copysets)


@settings(max_examples=20, deadline=None)
@given(st.integers(0, 1 << 32), st.integers(1, 3))
def test_disks_with_data_end_within_ten_points_of_the_emptiest(seed, zones):
    disks, largest = converge(seed, zones, 1, 60)
    usages = [disk.used / disk.capacity for disk in disks.values()]
    assert largest < 0.05 * UNIT
    # Other files take a fifth of some disks, and the last per cent of data stays there.
    assert max(usages) <= max(min(usages) + 0.10, 0.21)
