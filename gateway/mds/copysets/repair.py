# SPDX-License-Identifier: BSD-3-Clause
"""Sums up what has to be copied until every replica is complete, and names the stalled replicas.

A repair is the catch-up of a replica that is late, or the rebuild of one that is lost. A move that
only balances disks is none. To be used where transactions run.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet

from gateway.mds.copysets import changes, copysets, survey
from gateway.mds.copysets.lag import Lag, is_unheard
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import Copyset, CopysetTable
from gateway.proto import cluster_pb2 as cl

_UNPLACED = 0
"""Stands for the disk of a new replica that has not been given one yet."""


def report(
    table: CopysetTable,
    liveness: Liveness,
    now_ms: int,
    doubtful: Iterable[tuple[bytes, Copyset]],
    away: AbstractSet[int],
) -> cl.RepairStatus:
    """`doubtful` are copysets with a leader, including all that have a late or absent member."""
    found = cl.RepairStatus()
    lost = {
        i
        for i, record in table.servers.items()
        if i in away and (record.retiring or survey.is_lost(record, liveness.state(i, now_ms)))
    }
    left: Counter[int] = Counter()
    stalled: defaultdict[int, list[tuple[bytes, Lag]]] = defaultdict(list)
    set_back: list[Lag] = []
    for key, copyset in doubtful:
        lags = [lag for lag in liveness.lags.of(copysets.place(key)) if lag.chunkserver not in away]
        members = (*copyset.voters, *table.outdated(key))
        late = [lag for lag in lags if lag.is_late and lag.chunkserver in members]
        for lag in late:
            if liveness.lags.is_stalled(lag):
                stalled[lag.chunkserver].append((key, lag))
        target, source = _ends(table, key)
        kept = sum(i not in lost and not (i == source and i in away) for i in members)
        work = [(lag.chunkserver, lag.left_bytes) for lag in late]
        if (missing := table.replicas(key) - kept) > 0:
            if target and target not in copyset.voters:
                work.append((target, _left_of_new(liveness, key, target, lags)))
                late += [lag for lag in lags if lag.chunkserver == target]
                missing -= 1
            work += [(_UNPLACED, survey.size_of(liveness, key))] * missing
        set_back += [lag for lag in late if lag.rounds.setbacks]
        for chunkserver, count in work:
            found.replicas += 1
            found.unmeasured += count is None
            left[chunkserver] += count or 0
    _estimate(found, left, liveness, now_ms)
    found.stalls.extend(_stalls(liveness, stalled))
    endless = {lag.chunkserver for lag in set_back if lag.rounds.is_endless}
    found.outpaced[:] = sorted(endless.union(found.outpaced))
    if stalled or set_back or found.outpaced:
        found.ClearField("left_s")
    return found


def _ends(table: CopysetTable, key: bytes) -> tuple[int, int]:
    change = table.pending.changes.get(key)
    return changes.ends(change) if change is not None else (0, 0)


def _left_of_new(liveness: Liveness, key: bytes, target: int, lags: Iterable[Lag]) -> int:
    """Until the leader has reached the new replica, it does not know what that lacks."""
    for lag in lags:
        has_begun = lag.needs_copy or lag.progress.match_index
        if lag.chunkserver == target and has_begun and lag.left_bytes is not None:
            return lag.left_bytes
    return survey.still_to_copy(liveness, target, key)


def _estimate(found: cl.RepairStatus, left: Counter[int], liveness: Liveness, now_ms: int) -> None:
    """The disks are repaired side by side, so the repair lasts as long as that of the slowest."""
    found.left_bytes = left.total()
    rates = {i: rate for i in sorted(left) if (rate := liveness.lags.rate(i, now_ms))}
    if not rates:
        return
    found.bytes_per_s = sum(rate.copied for rate in rates.values())
    gains = {i: min(rate.copied, rate.gained) for i, rate in rates.items() if left[i]}
    found.outpaced.extend(i for i, rate in rates.items() if rate.is_outpaced)
    if gains and min(gains.values()) > 0 and not found.unmeasured:
        slowest = max(left[i] // gain for i, gain in gains.items())
        found.left_s = 1 + max(slowest, found.left_bytes // sum(gains.values()))


def _stalls(
    liveness: Liveness, stalled: dict[int, list[tuple[bytes, Lag]]]
) -> Iterator[cl.RepairStatus.Stall]:
    for chunkserver, replicas in sorted(stalled.items()):
        key, lag = max(replicas, key=lambda one: (is_unheard(one[1]), one[1].idle_ms, one[0]))
        pool_id, copyset_id = place = copysets.place(key)
        yield cl.RepairStatus.Stall(
            chunkserver_id=chunkserver,
            replicas=len(replicas),
            logical_pool_id=pool_id,
            copyset_id=copyset_id,
            leader=copysets.chunkserver_of(liveness.led[place].member_id),
            idle_ms=lag.idle_ms,
            unheard=is_unheard(lag),
        )
