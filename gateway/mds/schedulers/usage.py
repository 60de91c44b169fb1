# SPDX-License-Identifier: BSD-3-Clause
"""Evens out how full the disks of a pool are. Pure.

Nothing moves while all disks are within USAGE_BAND of each other. Otherwise a replica moves from a
fuller disk to an emptier one if that narrows the gap between the two. Every such move lowers the
sum of used * used / capacity over the pool, so balancing ends.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from gateway.mds.copysets.disks import USAGE_BAND
from gateway.mds.schedulers.cluster_map import ClusterMap, Key, Move, Reason

GAP_MIN = 0.03
"""No data moves between two disks whose usage differs by less."""
GAIN_MIN = 0.01
"""A move that reverses a gap must shrink it by this much, so that noise does not undo the move."""
SOURCES_MAX = 16
"""Disks that one round tries to relieve: each costs a look at all of its copysets."""


def balance_usage(cluster: ClusterMap, turn: int = 0) -> Iterator[Move]:
    """The moves to begin now, each noted in the map. In a large pool, successive values of `turn`
    give different disks their turn."""
    for group in _groups(cluster):
        yield from _balance_group(cluster, group, turn)


def _groups(cluster: ClusterMap) -> list[list[int]]:
    """The online disks that can exchange replicas. With no more zones than replicas, a replica can
    only move within its zone."""
    by_zone = len({disk.zone for disk in cluster.staying.values()}) <= cluster.replicas
    groups: defaultdict[str, list[int]] = defaultdict(list)
    for i, disk in cluster.staying.items():
        if disk.online:
            groups[disk.zone if by_zone else ""].append(i)
    return list(groups.values())


def _balance_group(cluster: ClusterMap, group: Sequence[int], turn: int) -> Iterator[Move]:
    usage = cluster.disks.usage
    online = sorted(group, key=usage)
    if usage(online[-1]) - usage(online[0]) <= USAGE_BAND:
        return
    sources = [i for i in reversed(online) if usage(i) - usage(online[0]) > GAP_MIN]
    if len(sources) > SOURCES_MAX:
        half = SOURCES_MAX // 2
        rest = sources[half:]
        sources = sources[:half] + [rest[(turn * half + n) % len(rest)] for n in range(half)]
    leaving = Counter(source for _, source in cluster.changing.values())
    for source in sources:
        while leaving[source] < cluster.limit:
            move = _best_move(cluster, source, _targets(cluster, source, online))
            if move is None:
                break
            leaving[source] += 1
            yield cluster.begin(move)


def _targets(cluster: ClusterMap, source: int, online: Sequence[int]) -> list[int]:
    """The disks that may relieve `source`, the emptiest first; at most three of each zone."""
    usage = {i: cluster.disks.usage(i) for i in online}
    emptiest, fullest = min(usage.values()), max(usage.values())
    found, zones = [], Counter[str]()
    for i in sorted(online, key=usage.__getitem__):
        if usage[source] - usage[i] <= GAP_MIN:
            break
        if max(usage[source] - emptiest, fullest - usage[i]) <= USAGE_BAND:
            break
        disk = cluster.chunkservers[i]
        if disk.takes and cluster.gets[i] < cluster.limit and zones[disk.zone] < 3:
            zones[disk.zone] += 1
            found.append(i)
    return found


def _best_move(cluster: ClusterMap, source: int, targets: Sequence[int]) -> Move | None:
    """The move that leaves the smallest gap to the first target that can receive a replica."""
    movable = [
        (key, replica)
        for key in (cluster.held.get(source, ()) if targets else ())
        if cluster.may_balance(key) and (replica := cluster.replica(key, source)).size
    ]
    disks = cluster.disks
    if sum(replica.size for _, replica in movable) < GAIN_MIN * disks.chunkservers[source].capacity:
        return None  # other files fill the disk
    for target in targets:
        gap = disks.usage(source) - disks.usage(target)
        options = []
        for key, replica in movable:
            if disks.obstacle(target, replica) is None:
                after = disks.usage(source, -replica.size) - disks.usage(target, replica.size)
                if after > GAIN_MIN - gap:
                    options.append((abs(after), key))
        if options:
            return Move(min(options)[1], source, target, Reason.BALANCE)
    return None


class UsageGuard:
    """Keeps the balancing of replica counts from undoing the balancing of usage."""

    def __init__(self, cluster: ClusterMap) -> None:
        self._cluster = cluster
        self._group = {i: n for n, group in enumerate(_groups(cluster)) for i in group}
        self._ranges: dict[int, tuple[float, float]] = {}
        for i in self._group:
            self.note(i)

    def note(self, chunkserver: int) -> None:
        """Takes in the usage of a disk; to be called for both ends of a move that has begun."""
        usage, group = self._cluster.disks.usage(chunkserver), self._group[chunkserver]
        least, most = self._ranges.get(group, (usage, usage))
        self._ranges[group] = min(least, usage), max(most, usage)

    def allows(self, key: Key, source: int, target: int) -> bool:
        """Whether the move narrows the gap between its disks or keeps all disks within the band."""
        size, usage = self._cluster.size_of(key), self._cluster.disks.usage
        low, high = usage(source, -size), usage(target, size)
        if not size or high - low < usage(source) - usage(target):
            return True
        least, most = self._ranges[self._group[source]]
        return max(most, high) - min(least, low) <= USAGE_BAND - GAIN_MIN
