# SPDX-License-Identifier: BSD-3-Clause
"""Applies the placement rules to the requests of operators, and words the refusals."""

from collections import Counter

from gateway.mds.copysets import copysets, pool, survey
from gateway.mds.copysets.disks import HEADROOM, Disks, Obstacle, Replica
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import store_pb2 as st
from gateway.units import format_size


class Destinations:
    """Grants disks to the replicas of one request. To be created inside its transaction."""

    def __init__(self, table: CopysetTable, liveness: Liveness, now_ms: int) -> None:
        self.liveness = liveness
        self.now_ms = now_ms
        self._table = table
        self._disks = Disks(survey.chunkservers(table, liveness, now_ms))
        self._load = Counter({i: len(held) for i, held in table.held().items()})

    def size(self, record: st.CopysetRecord) -> int:
        """The bytes of one replica."""
        key = copysets.key(record.logical_pool_id, record.copyset_id)
        return survey.size_of(self.liveness, key)

    def grant(self, record: st.CopysetRecord, source: int, target: int | None) -> int:
        """Books space for the replica that leaves `source`, on `target` or on the best disk, and
        returns the disk. Raises ClusterRefusalError if the rules allow none."""
        disks, replica = self._disks.chunkservers, self._replica(record, source)
        if target is None:
            target = self._choose(record, source, replica)
        elif target not in disks:  # it registered in this very moment
            raise ClusterRefusalError("FAILED_PRECONDITION", f"chunkserver {target} is offline")
        elif obstacle := self._disks.obstacle(target, replica):
            code = "INVALID_ARGUMENT"
            if obstacle is Obstacle.POOL:
                why = (
                    f"belongs to pool {self._pool(disks[target].pool)}, but copyset "
                    f"{copysets.name(record)} belongs to pool {self._pool(replica.pool)}"
                )
            elif obstacle is Obstacle.ZONE:
                zone = disks[target].zone
                member = self._zones(record, source)[zone]
                why = (
                    f"is in the same zone ({zone!r}) as chunkserver {member} of copyset "
                    f"{copysets.name(record)}: losing that zone would lose two replicas"
                )
            elif obstacle is Obstacle.SPACE:
                code, why = "FAILED_PRECONDITION", self._no_space(record, target, replica)
            else:
                code, why = "FAILED_PRECONDITION", self._unavailable(target)
            raise ClusterRefusalError(code, f"chunkserver {target} {why}")
        self._disks.book(source, target, replica.size)
        self._load[target] += 1
        return target

    def instead_of(self, record: st.CopysetRecord, source: int, target: int | None) -> int | None:
        """Another disk for the replica if the zone of `target` has a member of the copyset already.
        Otherwise, or if no other disk qualifies, `target`."""
        replica = self._replica(record, source)
        if target is None or target not in self._disks.chunkservers:
            return target
        is_taken = self._disks.obstacle(target, replica) is Obstacle.ZONE
        return (is_taken and self._best(source, replica)) or target

    def _zones(self, record: st.CopysetRecord, source: int) -> dict[str, int]:
        """The members that stay, by their zones."""
        disks = self._disks.chunkservers
        return {
            disks[i].zone: i for i in copysets.chunkservers_of(record) if i != source and i in disks
        }

    def _replica(self, record: st.CopysetRecord, source: int) -> Replica:
        return Replica(record.logical_pool_id, self.size(record), self._zones(record, source))

    def _best(self, source: int, replica: Replica) -> int | None:
        disks = self._disks.chunkservers
        candidates = disks.keys() - {source}
        return self._disks.choose(replica, candidates, lambda i: self._load[i] / disks[i].capacity)

    def _choose(self, record: st.CopysetRecord, source: int, replica: Replica) -> int:
        if (found := self._best(source, replica)) is not None:
            return found
        name, pool_name = copysets.name(record), self._pool(replica.pool)
        why = (
            f"no online chunkserver in a suitable zone can replace it in copyset {name}; add a "
            f"chunkserver to pool {pool_name}"
        )
        if self._disks.lacks_space(replica, self._disks.chunkservers.keys() - {source}):
            why = (
                f"the other disks of pool {pool_name} do not have enough free space; none can take "
                f"copyset {name} ({format_size(replica.size)}) and keep {HEADROOM:.0%} free; add a "
                "chunkserver or delete volumes with --permanent"
            )
        raise ClusterRefusalError(
            "FAILED_PRECONDITION", f"chunkserver {source} cannot be emptied: {why}"
        )

    def _no_space(self, record: st.CopysetRecord, target: int, replica: Replica) -> str:
        return (
            f"does not have enough free space for copyset {copysets.name(record)} "
            f"({format_size(replica.size)}): after the other moves to it, it can take "
            f"{format_size(self._disks.free(target))} and keep {HEADROOM:.0%} of its disk free"
        )

    def _unavailable(self, target: int) -> str:
        record = self._table.servers[target]
        if record.disk_error:
            return f"has a disk error: {record.disk_error}"
        if record.retiring:
            return f"is being retired (to cancel, run: copygate retire {target} --cancel)"
        return "is offline"

    def _pool(self, pool_id: int) -> str:
        return pool.name_of(self._table.pools[pool_id])
