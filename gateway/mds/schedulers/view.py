# SPDX-License-Identifier: BSD-3-Clause
"""What the schedulers are given to see, from what the metadata server knows."""

from collections.abc import Collection, Mapping
from functools import partial

from gateway.mds.copysets import changes, copysets, survey
from gateway.mds.copysets.disks import Chunkserver
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers.cluster_map import ClusterMap, Key


def map_of(
    table: CopysetTable, liveness: Liveness, pool_id: int, disks: Mapping[int, Chunkserver]
) -> ClusterMap:
    """A pool as it is now; `disks` is a survey of the cluster. To be called where transactions run.

    The map also has the chunkservers of other pools that hold copysets of this one."""
    members, everything = table.voters[pool_id], table.held()
    chunkservers = {i: disk for i, disk in disks.items() if disk.pool == pool_id}
    held: dict[int, Collection[Key]] = {i: everything.get(i, ()) for i in chunkservers}
    for i in table.strays():
        own = everything[i] & members.keys()
        if own or i in chunkservers:
            held[i] = own
            # One whose record is damaged is not known to be anywhere.
            chunkservers[i] = disks.get(i) or Chunkserver(f"unknown {i}", online=False, pool=0)
    changing = table.pending.changes
    return ClusterMap(
        replicas=table.pools[pool_id].replicas,
        chunkservers=chunkservers,
        members=members,
        held=held,
        changing={key: changes.ends(change) for key, change in changing.items() if key in members},
        leader_of=partial(_leader_of, liveness),
        pool=pool_id,
        size_of=partial(survey.size_of, liveness),
        is_current=partial(_is_current, liveness),
        outdated={
            key: found
            for key in members.keys() & table.miscounted
            if (found := table.outdated(key))
        },
    )


def _leader_of(liveness: Liveness, key: Key) -> int:
    report = liveness.led.get(copysets.place(key))
    return copysets.chunkserver_of(report.member_id) if report is not None else 0


def _is_current(liveness: Liveness, key: Key, chunkserver: int) -> bool:
    place, own = copysets.place(key), liveness.seen.get(chunkserver)
    if own is None or place in own.silent:
        return False
    leader = liveness.seen.get(_leader_of(liveness, key))
    return leader is None or chunkserver not in leader.late.get(place, ())
