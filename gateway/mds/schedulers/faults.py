# SPDX-License-Identifier: BSD-3-Clause
"""Tells operators why replicas are not where they should be. To be used where transactions run."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from gateway.mds.copysets import changes, copysets, pool
from gateway.mds.copysets.disks import HEADROOM
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers.cluster_map import Blocked, Key, Reason

SHOWN = 5
"""Faults of one kind that are described; the others are only counted."""


def misplaced(table: CopysetTable) -> list[str]:
    """The placement rules that are broken."""
    crowded: defaultdict[tuple[int, str], list[Key]] = defaultdict(list)
    foreign: defaultdict[tuple[int, int], list[Key]] = defaultdict(list)
    for key in sorted(table.misplaced):
        pool_id = copysets.place(key)[0]
        records = [table.servers[i] for i in table.voters[pool_id][key] if i in table.servers]
        zones = [changes.zone_of(record) for record in records]
        for zone in {zone for zone in zones if zones.count(zone) > 1}:
            crowded[pool_id, zone].append(key)
        for record in records:
            if changes.pool_of(record) != pool_id:
                foreign[pool_id, record.id].append(key)
    in_zone = [
        f"zone {zone} holds more than one replica of {_copysets(keys)} of pool "
        f"{_pool(table, pool_id)}; they are moved apart when a chunkserver in another zone has "
        "space for them"
        for (pool_id, zone), keys in crowded.items()
    ]
    in_pool = [
        f"chunkserver {i} of pool {_pool(table, changes.pool_of(table.servers[i]))} holds "
        f"{_copysets(keys)} of pool {_pool(table, pool_id)}; they are moved back when a "
        f"chunkserver of pool {_pool(table, pool_id)} in a suitable zone has space for them"
        for (pool_id, i), keys in foreign.items()
    ]
    return _some(in_zone, "zones hold several replicas of a copyset") + _some(
        in_pool, "chunkservers hold copysets of another pool"
    )


def blocked(table: CopysetTable, pools: Mapping[int, Sequence[Blocked]]) -> list[str]:
    """The replicas for which the last round found no destination, if they still need one."""
    groups: defaultdict[tuple[int, int, Reason, bool], list[Key]] = defaultdict(list)
    for pool_id, needs in pools.items():
        for key, source, reason, lacks_space in needs:
            if _is_open(table, key, source, reason):
                groups[pool_id, source, reason, lacks_space].append(key)
    found = []
    for (pool_id, source, reason, lacks_space), keys in groups.items():
        what = {
            Reason.COUNT: f"a replica cannot be added to {_copysets(keys)}",
            Reason.LOST: f"{_copysets(keys)} of the lost chunkserver {source} cannot be rebuilt",
            Reason.LEAVING: f"{_copysets(keys)} cannot leave the retiring chunkserver {source}",
        }[reason]
        name = _pool(table, pool_id)
        why = f"pool {name} has no online chunkserver in a suitable zone; add a chunkserver"
        if lacks_space:
            why = (
                f"no disk of pool {name} in a suitable zone can take the data and keep "
                f"{HEADROOM:.0%} free; add a chunkserver or delete volumes with --permanent"
            )
        found.append(f"{what}: {why}")
    return _some(found, "groups of replicas have no destination")


def stalled(table: CopysetTable, stalls: Iterable[tuple[Key, str]]) -> list[str]:
    """The changes of members that stand still."""
    found = [
        f"the change of {_copysets([key])} ({changes.tell(table.pending.changes[key])}) is "
        f"stalled: {why}"
        for key, why in stalls
    ]
    return _some(found, "changes are stalled; see: copygate cluster operators")


def _is_open(table: CopysetTable, key: Key, source: int, reason: Reason) -> bool:
    if key in table.pending.changes or reason is Reason.MISPLACED:  # which is reported anyway
        return False
    if reason is Reason.COUNT:
        return key in table.miscounted
    return key in table.held()[source] and (reason is Reason.LOST or table.servers[source].retiring)


def _some(faults: list[str], rest: str) -> list[str]:
    more = len(faults) - SHOWN
    return [*faults[:SHOWN], f"{more} more {rest}"] if more > 1 else faults


def _copysets(keys: Sequence[Key]) -> str:
    first = "{}-{}".format(*copysets.place(keys[0]))
    return f"copyset {first}" if len(keys) == 1 else f"{len(keys)} copysets (such as {first})"


def _pool(table: CopysetTable, pool_id: int) -> str:
    return pool.name_of(table.pools[pool_id])
