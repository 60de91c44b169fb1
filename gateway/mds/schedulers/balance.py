# SPDX-License-Identifier: BSD-3-Clause
"""Spreads replicas evenly over the chunkservers, by capacity. Pure.

Each chunkserver has a goal, its fair load in whole replicas. A replica leaves only who is above its
goal, for one that is below, so no move is undone later. The exception is a relay, used only when
zones forbid every such move. Of the replicas that could go, the one goes that leaves the scatter
widest. No move may undo the balance of bytes (usage.py), which comes first.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice

from gateway.mds.schedulers.cluster_map import (
    ClusterMap,
    Key,
    Move,
    Reason,
    fair_loads,
    imbalance,
    whole_loads,
)
from gateway.mds.schedulers.usage import UsageGuard

TOLERANCE = 0.05
"""Of the fair load: a smaller difference is not worth copying."""
CANDIDATES = 32
"""Replicas that are compared before one moves."""


def balance(cluster: ClusterMap, tolerance: float = TOLERANCE) -> Iterator[Move]:
    """The moves to begin now, each noted in the map; none while all are within ``tolerance``."""
    staying = cluster.staying
    fair = fair_loads(staying, len(cluster.members), cluster.replicas)
    if imbalance(cluster.load, fair) <= tolerance:
        return
    idle = not cluster.changing
    goal = whole_loads(staying, fair)
    above = {i: cluster.load[i] - wanted for i, wanted in fair.items()}
    givers = [i for i in fair if cluster.load[i] > goal[i] and staying[i].online]
    givers.sort(key=lambda i: -above[i])
    takers = [i for i in fair if cluster.load[i] < goal[i] and staying[i].takes]
    takers.sort(key=above.__getitem__)
    leaving = Counter(source for _, source in cluster.changing.values())
    neighbours, guard = _Neighbours(cluster), UsageGuard(cluster)
    choose = partial(_choose, cluster, neighbours, guard)
    for source in givers:
        for target in takers:
            if cluster.load[source] <= goal[source] or leaving[source] >= cluster.limit:
                break
            if cluster.load[target] >= goal[target] or cluster.gets[target] >= cluster.limit:
                continue
            if cluster.load[source] - fair[source] + fair[target] - cluster.load[target] <= 1:
                continue  # it would change nothing for the better
            key = choose(source, target)
            if key is not None:
                leaving[source] += 1
                yield cluster.begin(Move(key, source, target, Reason.BALANCE))
                guard.note(source)
                guard.note(target)
    if idle and not cluster.changing:
        yield from _relay(cluster, above, givers, takers, choose)


def _relay(
    cluster: ClusterMap,
    above: Mapping[int, float],
    givers: Sequence[int],
    takers: Sequence[int],
    choose: Callable[[int, int], Key | None],
) -> Iterator[Move]:
    """One move, when zones forbid every direct move from a giver to a taker.

    A third chunkserver gives the taker a replica, and a giver can replace that replica in a later
    round. The third chunkserver may be in any zone: if the taker's zone has every copyset of the
    giver's zone, only another zone can supply one that it lacks.
    """
    chunkservers = cluster.chunkservers
    sources = sorted((i for i in above if chunkservers[i].takes), key=lambda i: -above[i])
    for target in takers:
        fuller = [giver for giver in givers if above[giver] - above[target] > 1]
        for source in sources if fuller else ():
            key = choose(source, target) if source != target else None
            if key is not None and any(choose(giver, source) is not None for giver in fuller):
                yield cluster.begin(Move(key, source, target, Reason.BALANCE))
                return


class _Neighbours(dict[int, Counter[int]]):
    """With whom each chunkserver shares copysets, counted when it is asked for."""

    def __init__(self, cluster: ClusterMap) -> None:
        super().__init__()
        self._cluster = cluster

    def __missing__(self, chunkserver: int) -> Counter[int]:
        self[chunkserver] = found = self._cluster.neighbours(chunkserver)
        return found


def _choose(
    cluster: ClusterMap, neighbours: _Neighbours, guard: UsageGuard, source: int, target: int
) -> Key | None:
    """The copyset whose replica moves; None: the placement rules or the usage forbid all."""
    shared, met = neighbours[source], neighbours[target]
    best, widest = None, 0
    fitting = (
        key
        for key in cluster.held[source]
        if cluster.disks.obstacle(target, cluster.replica(key, source)) is None
        and cluster.may_balance(key)
        and guard.allows(key, source, target)
    )
    for key in islice(fitting, CANDIDATES):
        others = [i for i in cluster.members[key] if i != source]
        # How much wider the scatter of all becomes, and better a replica that does not lead.
        wider = 2 * sum((i not in met) - (shared[i] == 1) for i in others)
        wider -= cluster.leader_of(key) == source
        if best is None or wider > widest:
            best, widest = key, wider
    return best
