# SPDX-License-Identifier: BSD-3-Clause
"""Rescues copysets whose majority depends on a replica that is stuck on a full disk (decision 94).

With another member lost, such a copyset commits nothing, not even the change of members that would
move the stuck replica to a new disk. So the stuck replicas are stopped, and the one that works
continues alone until the copyset has been rebuilt.

No acknowledged write is lost. The lost members are no majority, so every committed entry is on a
member that responds. Once the others are stopped, nothing more is committed, and the survivor's
log is compared with theirs as in an election.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from gateway.mds.copysets import copysets, pool, recovery, survey
from gateway.mds.copysets.disks import Replica
from gateway.mds.copysets.liveness import Liveness, Presence
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers.cluster_map import ClusterMap, Key
from gateway.mds.schedulers.recover import roomiest
from gateway.mds.schedulers.watch import Watch
from gateway.mds.store import Transaction
from gateway.proto import cluster_pb2 as cl

log = logging.getLogger(__name__)

PATIENCE_MS = 15_000
"""For so long all conditions must hold, and the copyset must commit nothing."""
STEP = 24
"""Copysets that one transaction changes."""


@dataclass(frozen=True, slots=True)
class _Case:
    survivor: cl.CopysetReport
    stuck: Sequence[cl.CopysetReport]
    lost: tuple[int, ...]


def _covers(survivor: cl.CopysetReport, other: cl.CopysetReport) -> bool:
    """Whether the survivor's log is complete, and the other one's has fallen behind it."""
    return (
        survivor.HasField("last_term")
        and other.HasField("last_term")
        and not (survivor.silent or survivor.incomplete)
        and (survivor.last_term, survivor.last_index) >= (other.last_term, other.last_index)
        and survivor.last_index == survivor.durable_index > other.durable_index
    )


class Stranded:
    """To be used where transactions run, except for ``stops``."""

    def __init__(self, table: CopysetTable, liveness: Liveness) -> None:
        self._table = table
        self._liveness = liveness
        self._watch = Watch(PATIENCE_MS)
        self._stops: dict[int, list[cl.ConfigurationStep]] = {}

    def stops(self, chunkserver_id: int, presence: Presence) -> list[cl.ConfigurationStep]:
        """The steps for the answer to a heartbeat. They are repeated after a restart."""
        return [
            step
            for step in self._stops.get(chunkserver_id, ())
            if (report := presence.report((step.logical_pool_id, step.copyset_id)))
            and not report.silent
        ]

    def rescue(
        self, txn: Transaction, map_of: Callable[[int], ClusterMap], now_ms: int, now_us: int
    ) -> None:
        """Takes each stranded copyset one step further."""
        cases = self._find(map_of, now_ms, now_us)
        self._watch.keep(cases.keys())
        stops, begun = defaultdict(list), 0
        for key, case in cases.items():
            change = self._table.pending.changes.get(key)
            forced = change is not None and bool(change.survivor)
            mark = (case.survivor.applied_index, *(r.durable_index for r in case.stuck))
            stopped = all(report.silent for report in case.stuck)
            if not (self._watch.is_stuck(key, mark, now_ms) or forced):
                continue
            for report in case.stuck:
                stops[copysets.chunkserver_of(report.member_id)].append(_stop(report))
            if stopped and not forced and begun < STEP:
                begun += 1
                _continue_alone(txn, key, case, now_us)
        self._stops = dict(stops)

    def rest(self) -> None:
        """Forgets the cases while nothing would be rebuilt."""
        self._watch.keep(())
        self._stops = {}

    def _find(
        self, map_of: Callable[[int], ClusterMap], now_ms: int, now_us: int
    ) -> dict[Key, _Case]:
        by_pool = defaultdict(set)
        for i in survey.tight(self._liveness):
            for key in self._table.held().get(i, ()):
                by_pool[copysets.place(key)[0]].add(key)
        found = {}
        for pool_id, keys in by_pool.items():
            cluster = map_of(pool_id)
            targets = roomiest(cluster)
            for key in keys:
                case = self._examine(cluster, key)
                if (
                    case is not None
                    and all(self._is_replaced(cluster, i, now_ms, now_us) for i in case.lost)
                    and _can_be_rebuilt(cluster, key, case, targets)
                ):
                    found[key] = case
        return found

    def _examine(self, cluster: ClusterMap, key: Key) -> _Case | None:
        """The case, if one member works, some do not respond, and the others are stuck."""
        voters, place = cluster.members[key], copysets.place(key)
        if not pool.may_force(self._table.pools[cluster.pool], len(voters)):
            return None
        lost = tuple(i for i in voters if not cluster.chunkservers[i].online)
        # One voter more or less may have been logged without a report of it.
        if not lost or len(lost) > min(len(voters), cluster.replicas) // 2:
            return None
        seen = self._liveness.seen
        reports = {i: r for i in voters if i not in lost and (r := seen[i].report(place))}
        if len(reports) != len(voters) - len(lost) or len(reports) < 2:
            return None
        best = max(reports, key=lambda i: reports[i].durable_index)
        survivor, led = reports.pop(best), self._liveness.led.get(place)
        if led is not None and led.applied_index > survivor.last_index:
            return None
        if not all(survey.is_tight(seen[i]) and _covers(survivor, r) for i, r in reports.items()):
            return None
        return _Case(survivor, list(reports.values()), lost)

    def _is_replaced(self, cluster: ClusterMap, lost: int, now_ms: int, now_us: int) -> bool:
        """Whether a silent chunkserver is not expected back. The rescue discards its replicas, so
        it must not happen during a reboot. A disk added to its zone since then is taken as its
        replacement."""
        disk, presence = cluster.chunkservers[lost], self._liveness.seen.get(lost)
        seen_ms = presence.seen_ms if presence is not None else self._liveness.started_ms
        seen_us = now_us - (now_ms - seen_ms) * 1000
        return not disk.stays or any(
            other.zone == disk.zone and other.online
            and self._table.servers[i].registered_us > seen_us
            for i, other in cluster.staying.items()
        )  # fmt: skip


def _can_be_rebuilt(cluster: ClusterMap, key: Key, case: _Case, targets: Sequence[int]) -> bool:
    zone = cluster.chunkservers[copysets.chunkserver_of(case.survivor.member_id)].zone
    replica = Replica(cluster.pool, case.survivor.stored_bytes, {zone})
    # A move in progress cannot end, and has booked its space already.
    return bool(cluster.changing.get(key, (0, 0))[0]) or any(
        cluster.disks.obstacle(i, replica) is None for i in targets
    )


def _stop(report: cl.CopysetReport) -> cl.ConfigurationStep:
    return cl.ConfigurationStep(
        logical_pool_id=report.logical_pool_id,
        copyset_id=report.copyset_id,
        kind=cl.ConfigurationStep.STOP,
        member_id=report.member_id,
    )


def _continue_alone(txn: Transaction, key: Key, case: _Case, now_us: int) -> None:
    record = copysets.find(txn, *copysets.place(key))
    recovery.begin(txn, record, recovery.Survivor(case.survivor.member_id, case.lost, 0), now_us)
    log.warning(
        "copyset %s: chunkserver %d is lost and chunkserver %d is full; continuing on chunkserver "
        "%d and rebuilding the other replicas",
        copysets.name(record),
        case.lost[0],
        copysets.chunkserver_of(case.stuck[0].member_id),
        copysets.chunkserver_of(case.survivor.member_id),
    )
