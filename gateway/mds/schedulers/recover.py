# SPDX-License-Identifier: BSD-3-Clause
"""Which replicas have to be made anew, and where. Pure.

First come the replicas of lost chunkservers and those that a copyset lacks, then those that break a
placement rule, then those of chunkservers that are being retired. The copysets with the fewest
replicas left come first. The new ones are spread over all chunkservers that may have them: many
take part, and it is over soon.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from gateway.mds.schedulers.cluster_map import ClusterMap, Key, Move, Reason, fair_loads

REMOVALS_AT_ONCE = 16
"""Surplus replicas that leave a chunkserver at a time. They need no copy."""
_URGENCY = {Reason.LOST: 0, Reason.COUNT: 0, Reason.MISPLACED: 1, Reason.LEAVING: 2}


class Need(NamedTuple):
    """A replica that has to go elsewhere; with a ``source`` of 0 one that is missing or surplus."""

    copyset: Key
    source: int
    reason: Reason


def recover(
    cluster: ClusterMap, miscounted: Collection[Key] = (), misplaced: Collection[Key] = ()
) -> Iterator[Move]:
    """The moves to begin now, each noted in the map. ``miscounted`` copysets have too few members
    or too many, and ``misplaced`` ones break a placement rule. None where a majority is missing:
    that needs an operator's word. What no disk may receive is added to the map's ``blocked``."""
    needs = _needs(cluster, miscounted, misplaced)
    if not needs:
        return
    disks = cluster.disks
    fair = fair_loads(cluster.staying, len(cluster.members), cluster.replicas)
    takers = [i for i, disk in cluster.staying.items() if disk.takes]
    free = {i for i in takers if cluster.gets[i] < cluster.limit}
    best = roomiest(cluster)
    leaving = Counter(source for _, source in cluster.changing.values())
    for key, source, reason in needs:
        if key in cluster.changing:
            continue
        if len(cluster.members[key]) > cluster.replicas:
            spare = _spare(cluster, key, fair)
            if leaving[spare] < REMOVALS_AT_ONCE:
                leaving[spare] += 1
                yield cluster.begin(Move(key, spare, 0, Reason.COUNT))
            continue
        replica = cluster.replica(key, source)
        if all(disks.obstacle(i, replica) for i in best):
            cluster.blocked.append((key, source, reason, disks.lacks_space(replica, best)))
            continue
        if not free or not cluster.may_give(key):
            continue
        # A disk that is copying nothing comes first, so that a rebuild is over soon.
        idle = [i for i in free if not cluster.gets[i]]
        for candidates in (idle, free):
            target = disks.choose(replica, candidates, lambda i: cluster.load[i] - fair[i])
            if target is not None:
                yield cluster.begin(Move(key, source, target, reason))
                if cluster.gets[target] >= cluster.limit:
                    free.remove(target)
                break


def roomiest(cluster: ClusterMap) -> list[int]:
    """The online disk with the most free space in each zone. A replica that none of them may
    receive has no destination."""
    online = [i for i, disk in cluster.staying.items() if disk.online]
    online.sort(key=lambda i: (cluster.chunkservers[i].has_room, cluster.disks.free(i)))
    return list({cluster.chunkservers[i].zone: i for i in online}.values())


def _spare(cluster: ClusterMap, key: Key, fair: Mapping[int, float]) -> int:
    """The member that a copyset with too many can do without."""
    misplaced = cluster.misplaced_members(key)

    def worth(i: int) -> tuple[float, ...]:
        disk = cluster.chunkservers[i]
        sound = (not disk.lost, disk.online, cluster.is_current(key, i))
        wanted = (i in cluster.staying, i not in misplaced)
        return (*sound, *wanted, -cluster.disks.level(i), fair.get(i, 0) - cluster.load[i], -i)

    return min(cluster.members[key], key=worth)


def _needs(
    cluster: ClusterMap, miscounted: Collection[Key], misplaced: Collection[Key]
) -> list[Need]:
    """The most urgent first. A copyset may have several, of which only some can be met."""
    chunkservers = cluster.chunkservers
    found = [
        Need(key, i, Reason.LOST if disk.lost else Reason.LEAVING)
        for i, disk in chunkservers.items()
        if not disk.stays
        for key in cluster.held.get(i, ())
        if i in cluster.holders(key)
    ]
    found += (
        Need(key, 0, Reason.COUNT)
        for key in miscounted
        if key not in cluster.outdated or len(cluster.holders(key)) < cluster.replicas
    )
    found += (
        Need(key, i, Reason.MISPLACED) for key in misplaced for i in cluster.misplaced_members(key)
    )

    def order(need: Need) -> tuple[int, int, Key, bool, float]:
        key, source, reason = need
        left = sum(not chunkservers[i].lost for i in cluster.members[key])
        # Of two members in one zone, an offline one leaves first, then the one on the fuller disk.
        online = not source or chunkservers[source].online
        return _URGENCY[reason], left, key, online, -cluster.disks.usage(source) if source else 0

    possible = (n for n in found if n.copyset not in cluster.changing and cluster.works(n.copyset))
    return sorted(possible, key=order)
