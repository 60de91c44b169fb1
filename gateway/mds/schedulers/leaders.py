# SPDX-License-Identifier: BSD-3-Clause
"""Spreads the leaders of copysets evenly: they do most of the work. Pure.

A chunkserver's fair part is what it would lead if the members of each copyset took turns. The lead
goes from one that is above its part to one that is, by more than the one copyset, farther below:
the differences shrink with every transfer, so it ends.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from gateway.mds.schedulers.cluster_map import Key

_ROUNDING = 1e-6


class Transfer(NamedTuple):
    """The lead of a copyset goes from one of its members to another."""

    copyset: Key
    source: int
    target: int


def balance_leaders(
    leaders: Mapping[Key, int],
    able: Mapping[Key, Collection[int]],
    above: Mapping[int, float],
    *,
    limit: int,
) -> list[Transfer]:
    """At most ``limit`` transfers away from each chunkserver, and to each. ``leaders`` are those of
    the copysets that may get another one, of ``able``; ``above`` says of all chunkservers that may
    lead by how many copysets each is above its fair part."""
    led: defaultdict[int, list[Key]] = defaultdict(list)
    for key, leader in leaders.items():
        led[leader].append(key)
    height = defaultdict(lambda: math.inf, above)  # who may not lead gives up all
    gives, gets, now = Counter[int](), Counter[int](), dict(leaders)
    moved = True
    while moved:
        moved = False
        for source in sorted(led, key=lambda i: (-height[i], i)):
            kept = []
            for key in led[source]:
                others = [i for i in able[key] if i in above and gets[i] < limit]
                target = min(others, key=lambda i: (height[i], i), default=source)
                if gives[source] >= limit or height[source] - height[target] <= 1 + _ROUNDING:
                    kept.append(key)
                    continue
                moved = True
                now[key] = target
                gives[source] += 1
                gets[target] += 1
                height[source] -= 1
                height[target] += 1
                led[target].append(key)
            led[source] = kept
    return [Transfer(key, leaders[key], new) for key, new in now.items() if leaders[key] != new]
