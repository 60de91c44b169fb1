# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots that are taken of a volume every now and then, and deleted when they are old."""

import contextlib
import time
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from gateway.mds.store import Space, Transaction, get_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import (
    leases,
    snapshot_room,
    snapshots,
    states,
    tree,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import is_reserved
from gateway.units import MONTH_S, YEAR_S
from gateway.volume_rules import Operation

EVERY_MIN_S = 60
EVERY_MAX_S = 366 * 86_400
KEEP_MAX = 150
"""Snapshots that a schedule keeps at most: there has to be room for others."""
STEP = 50
"""Volumes that one transaction looks at."""
MONDAY_S = 3 * 86_400
"""1970 began on a Thursday, and weeks begin on Mondays."""


def put(txn: Transaction, caller: Caller, path: str, wanted: ns.SnapshotSchedule | None) -> None:
    """Gives the volume another schedule, or none. Refuses (kParaError) what makes no sense."""
    found = tree.find_open_to_io(txn, path, caller)
    info = found.info
    states.check(txn, found, Operation.CONFIGURE if wanted is None else Operation.SCHEDULE)
    if wanted is None:
        info.ClearField("snapshotSchedule")
        txn.delete(Space.SCHEDULED, u64(info.id))
    else:
        _check(wanted)
        wanted.takenUs = info.snapshotSchedule.takenUs
        info.snapshotSchedule.CopyFrom(wanted)
        txn.put(Space.SCHEDULED, u64(info.id), tree.file_key(info.parentId, info.fileName))
    tree.put(txn, info)


def _check(wanted: ns.SnapshotSchedule) -> None:
    if not EVERY_MIN_S <= wanted.everyS <= EVERY_MAX_S:
        raise RefusalError(
            ns.kParaError,
            f"the snapshot interval must be between {EVERY_MIN_S} and {EVERY_MAX_S} s, not "
            f"{wanted.everyS} s",
        )
    count = sum(keep.count for keep in wanted.keep)
    if not all(keep.count and keep.periodS for keep in wanted.keep):
        raise RefusalError(ns.kParaError, "each retention rule must keep at least 1 snapshot")
    if not 1 <= count <= KEEP_MAX:
        raise RefusalError(
            ns.kParaError, f"a schedule must keep between 1 and {KEEP_MAX} snapshots, not {count}"
        )


def expired(taken_us: Sequence[int], keep: Iterable[ns.SnapshotSchedule.Keep]) -> set[int]:
    """Which of the snapshots taken at these times are not kept, by their places; the oldest comes
    first, also where the clock was set back and its time is later. Of each period the last one is
    kept, for so many periods that have any. Pure."""
    kept = set()
    for rule in keep:
        periods = [_period(time_us // 1_000_000, rule.periodS) for time_us in taken_us]
        ends = [i for i, period in enumerate(periods) if periods[i + 1 : i + 2] != [period]]
        kept.update(ends[-rule.count :])
    return set(range(len(taken_us))) - kept


def _period(time_s: int, period_s: int) -> int:
    """The number of the period that contains a time. Months and years follow the UTC calendar."""
    if period_s not in (MONTH_S, YEAR_S):
        return (time_s + MONDAY_S) // period_s
    date = time.gmtime(time_s)
    return date.tm_year if period_s == YEAR_S else 12 * date.tm_year + date.tm_mon


def due(txn: Transaction, clock: leases.Clock, after: bytes) -> tuple[list[bytes], bytes | None]:
    """Volumes that are due for a snapshot, by key. Looks at some at a time, those ``after`` what
    the last call returned; None: these were all."""
    found = list(txn.scan(Space.SCHEDULED, after=after, limit=STEP, skip_damaged=True))
    wanted = []
    for key, place in found:
        with contextlib.suppress(DamagedRecordError):
            info = get_record(txn, Space.FILES, place, ns.FileInfo)
            if info is None or u64(info.id) != key:
                txn.delete(Space.SCHEDULED, key)
            elif info.parentId != tree.RECYCLE_BIN_ID and _is_due(info, clock):
                wanted.append(key)
    return wanted, found[-1][0] if len(found) == STEP else None


def _is_due(info: ns.FileInfo, clock: leases.Clock) -> bool:
    """Also if the clock was set back since the last one."""
    if is_reserved(info):  # an MDS of an earlier release accepted the schedule
        return False
    schedule = info.snapshotSchedule
    return not schedule.takenUs <= clock.date_us < schedule.takenUs + schedule.everyS * 1_000_000


def take(txn: Transaction, key: bytes, sessions: snapshots.Sessions, group: int = 0) -> None:
    """Takes a snapshot of a volume that is due. That of a ``group`` (groups.py) counts only when
    `note_taken` follows. Refuses what snapshots.add does."""
    info, clock = volume(txn, key), sessions.clock
    if info is None or not _is_due(info, clock):
        return
    states.check_record(txn, info, Operation.SNAPSHOT)
    name = f"auto-{datetime.fromtimestamp(clock.date_us / 1e6, UTC):%Y%m%dT%H%M%SZ}"
    if name in {record.name for record in tree.snapshots(txn, info.id)}:
        name += f".{info.seqNum}"  # the clock was set back
    made = st.SnapshotRecord(name=name, token=0, scheduled=True, group=group or None)
    snapshots.add(txn, info, made, sessions)
    if not group:
        note_taken(txn, key, clock)


def volume(txn: Transaction, key: bytes) -> ns.FileInfo | None:
    """The one that has a schedule at this key."""
    place = txn.get(Space.SCHEDULED, key)
    return get_record(txn, Space.FILES, place, ns.FileInfo) if place is not None else None


def note_taken(txn: Transaction, key: bytes, clock: leases.Clock) -> None:
    """The volume has the snapshot that was due: begins to delete old ones."""
    info = volume(txn, key)
    if info is None:
        return
    info.snapshotSchedule.takenUs = clock.date_us
    tree.put(txn, info)
    ours = [
        record
        for record in tree.snapshots(txn, info.id)
        if record.scheduled and not record.protected and not record.deleting
    ]
    old = expired([record.created_us for record in ours], info.snapshotSchedule.keep)
    read = {session.snapshot for session in leases.of_file(txn, info.id)}
    unused = [
        record
        for place, record in enumerate(ours)
        if place in old
        and record.number not in read
        and snapshot_room.may_delete(txn, info, record)
    ]
    if unused:
        snapshots.begin_deletion(txn, info, unused, clock)
