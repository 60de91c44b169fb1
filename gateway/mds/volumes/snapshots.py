# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots of volumes as records.

A snapshot takes the volume's number, and the volume the next one: what is written with numbers up
to the snapshot's belongs to it. So it is there with one transaction, but it may still change while
somebody writes with the old number. Until all who may have said that they do not, it is pending.

Deleting one raises the volume's number, too: then its writers know that nothing has to be kept for
it any more, and the chunks forget it (prune.py).
"""

import logging
import os
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    epochs,
    in_use,
    leases,
    parents,
    prune,
    rules,
    snapshot_room,
    states,
    tree,
    unfinished,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import (
    REPLICATION,
    is_progress_snapshot,
    is_temporary,
    operation_of,
    rewrite_of,
)
from gateway.volume_rules import Operation, State

log = logging.getLogger(__name__)

GROUP_LOOK_US = 100_000
"""Until a snapshot that is taken with others may be done."""


@dataclass(frozen=True, slots=True)
class Sessions:
    """What is known of them beside the store."""

    said: Callable[[int], Mapping[str, ns.WatchFileRequest]]
    """Of a volume, by session: what it said last."""
    clock: leases.Clock
    groups: frozenset[int] = frozenset()
    """Snapshots of several volumes that are being taken at the same moment (groups.py)."""
    epochs_told: Callable[[set[int]], int] = lambda _: 0
    """Up to which revision all copysets of these pools have what epochs.py tells. In transactions
    only."""

    def told_for(self, txn: Transaction, info: ns.FileInfo) -> int:
        """The same of the pools in which a volume has data, or will."""
        return self.epochs_told({tree.pool_of(txn, info), *tree.allocated(txn, info.id)})


@dataclass(frozen=True, slots=True)
class Writers:
    """Those who may still write a volume with an old number."""

    wait_us: int | None = None
    """Until the first of their leases runs out; None: nobody is to be waited for."""
    silent: str = ""
    """One whose lease ran out. It may be dead, or only cut off from us: then it writes on."""

    @property
    def none(self) -> bool:
        return self.wait_us is None and not self.silent


def writers(txn: Transaction, info: ns.FileInfo, sessions: Sessions) -> list[st.SessionRecord]:
    """Who may write the volume. When all chunkservers know its epoch, as who has it says, or they
    themselves do, everybody else is fenced but those who share that epoch."""
    said = sessions.said(info.id)
    found = [
        record
        for record in leases.of_file(txn, info.id)
        if not record.snapshot and not record.closed and leases.may_write(record)
    ]
    owner = next((r for r in found if r.epoch and r.epoch == info.epoch), None)
    word = said.get(owner.session_id) if owner is not None else None
    # Clients of earlier versions do not say their epoch.
    known = word is not None and (not word.HasField("epoch") or word.epoch == info.epoch)
    if info.epoch and (known or epochs.is_told(txn, info.id, sessions.told_for(txn, info))):
        found = [record for record in found if record is owner or _shares_epoch(record, info)]
    return found


def _shares_epoch(record: st.SessionRecord, info: ns.FileInfo) -> bool:
    """Whether the client adopted the volume's epoch, and no takeover has fenced it since."""
    fenced = record.HasField("opened_epoch") and record.opened_epoch < info.epoch
    return leases.adopts_epoch(record) and not fenced


def can_tear(txn: Transaction, info: ns.FileInfo, sessions: Sessions, *, paused: bool) -> bool:
    """Whether a snapshot of now may be torn (torn.py). ``paused``: all writers that the MDS can
    reach are paused for it."""
    clock = sessions.clock
    found = writers(txn, info, sessions)
    if paused:
        return any(not leases.may_be_live(record, clock) for record in found)
    return len(found) > 1 and any(map(leases.shares, found))


def writers_below(
    txn: Transaction, info: ns.FileInfo, number: int, sessions: Sessions, since_us: int
) -> Writers:
    """Who may write the volume with a number below ``number``, which it has had since ``since_us``.

    Who has not written yet learns the number with the epoch. Who writes says it. CurveBS's clients
    do not say anything, nor do ours of earlier versions; they learn it when they renew their lease,
    and have two of them for that. They keep writing if they cannot renew it.
    """
    said, clock = sessions.said(info.id), sessions.clock
    waits, silent = [], ""
    for record in writers(txn, info, sessions):
        word = said.get(record.session_id)
        if word is not None and word.seqNum >= number:
            continue
        left_us = since_us + 2 * clock.lease_us - clock.now_us
        if not record.watches and left_us > 0:
            waits.append(left_us)
        elif not leases.is_live(record, clock):
            silent = record.client
        elif record.watches:
            waits.append(leases.remaining_us(record, clock))
    return Writers(min(waits) if waits else None, silent)


def _put(txn: Transaction, info: ns.FileInfo, record: st.SnapshotRecord) -> None:
    put_record(txn, Space.SNAPSHOTS, _key(info.id, record.number), record)
    if record.pending or record.deleting or is_temporary(record.name):
        txn.put(Space.UNSETTLED, u64(info.id), tree.file_key(info.parentId, info.fileName))


def _key(file_id: int, number: int) -> bytes:
    return u64(file_id) + u64(number)


def raise_number(txn: Transaction, info: ns.FileInfo) -> None:
    """After a change of the volume's snapshots, which writers have to know; ``info`` is changed
    and stored."""
    info.seqNum += 1
    left = [r.number for r in tree.snapshots(txn, info.id) if not r.deleting]
    info.ClearField("newestSnapshot")
    if left:
        info.newestSnapshot = left[-1]
    tree.put(txn, info)


def take(
    txn: Transaction, caller: Caller, path: str, token: int, sessions: Sessions
) -> ns.FileInfo:
    """Takes a snapshot; ``path`` is the volume's, or "volume@name". Again with the same ``token``
    it is the one that was taken. Refuses a bad name, kSnapshotExist, and more than a volume can
    have."""
    info = tree.find_open_to_io(txn, split(txn, path, caller)[0], caller).info
    for record in tree.snapshots(txn, info.id):
        if token and record.token == token:
            return tree.describe_snapshot(info, record)
    found, name = place(txn, caller, path)
    made = st.SnapshotRecord(name=name, token=token)
    return tree.describe_snapshot(found.info, add(txn, found.info, made, sessions))


def place(txn: Transaction, caller: Caller, path: str) -> tuple[tree.Found, str]:
    """The volume, and the name of a snapshot that is to be taken; "": its number is to be it.
    Refuses a bad name, kSnapshotExist, and (kFileOccupied) a name that a group has not settled."""
    volume_path, mark, name = split(txn, path, caller)
    found = tree.find_open_to_io(txn, volume_path, caller)
    states.check(txn, found, Operation.SNAPSHOT, _own_states(found, name))
    for record in tree.snapshots(txn, found.info.id) if name else ():
        if record.name != name or record.deleting:
            continue
        if record.group:
            raise RefusalError(
                ns.kFileOccupied,
                f"the snapshot {name} of {found.path} is unfinished and may yet be discarded; try "
                "again in a moment",
            )
        raise RefusalError(
            ns.kSnapshotExist, f"{found.path} already has a snapshot {name}; use another name"
        )
    if mark:
        rules.check_snapshot_name(found.info.fileName, name)
    return found, name


def _own_states(found: tree.Found, name: str) -> list[State]:
    """The states of a replica that do not hold back the snapshots of its transfer."""
    own = []
    if operation_of(found.info) == REPLICATION and name.startswith("replica-"):
        own.append(State.UNFINISHED)
    if rewrite_of(found.info) == REPLICATION and is_progress_snapshot(f"{found.path}@{name}"):
        own.append(State.REWRITING)
    return own


def add(
    txn: Transaction, info: ns.FileInfo, made: st.SnapshotRecord, sessions: Sessions
) -> st.SnapshotRecord:
    """Adds a snapshot of now, of which ``made`` says the name (none: its number is it) and where it
    comes from. Refuses more than a volume can have, and (kFileOccupied) while it may have writers
    that the store does not know."""
    prepare(txn, info, made, sessions)
    unfinished.note_snapshot(info, made.name)
    raise_number(txn, info)
    return made


def prepare(
    txn: Transaction, info: ns.FileInfo, made: st.SnapshotRecord, sessions: Sessions
) -> None:
    """The same, but the snapshot begins to be there when the volume's number is raised."""
    snapshot_room.check(txn, info, made.name)
    in_use.refuse_awaited(txn, info, sessions.clock)
    txn.require_space()
    if txn.get(Space.SNAPSHOTS, _key(info.id, info.seqNum)) is not None:
        raise_number(txn, info)  # one was prepared, and writers may have the next number already
    clock = sessions.clock
    made.number = info.seqNum
    made.name = made.name or str(info.seqNum)
    made.length = info.length
    made.created_us = clock.date_us
    made.uuid = os.urandom(16)
    made.changed_us, made.run = clock.now_us, clock.run
    if made.group or not writers_below(txn, info, made.number + 1, sessions, clock.now_us).none:
        made.pending = True
    if can_tear(txn, info, sessions, paused=bool(made.group)):
        made.may_be_torn = True
        clients = (
            record.client + ("" if leases.is_live(record, clock) else " (lease expired)")
            for record in writers(txn, info, sessions)
        )
        path = f"{tree.full_path(txn, info)}{rules.SNAPSHOT_MARK}{made.name}"
        log.warning("the snapshot %s may be torn; its writers: %s", path, ", ".join(clients))
    _inherit(txn, info, made)
    _put(txn, info, made)


def _inherit(txn: Transaction, info: ns.FileInfo, made: st.SnapshotRecord) -> None:
    """A snapshot of a clone may need its parent for longer than the clone."""
    parent = next(parents.lineage(txn, info), None)
    if parent is not None:
        made.clone = True
        parents.link(txn, (info.id, made.number), parent)


def make_anew(txn: Transaction, info: ns.FileInfo, number: int, now_us: int) -> None:
    """Of a record that is damaged or lost, as far as it is known."""
    record = st.SnapshotRecord(
        number=number,
        name=str(number),
        length=info.length,
        created_us=now_us,
        uuid=os.urandom(16),
        token=0,
        clone=parents.has_parent(txn, (info.id, number)),
    )
    _put(txn, info, record)


def split(txn: Transaction, path: str, caller: Caller | None) -> tuple[str, str, str]:
    """As str.rpartition for the path of a snapshot; a volume may have the mark in its own name,
    from a time when it could."""
    volume, mark, name = path.rpartition(rules.SNAPSHOT_MARK)
    if not mark or "/" in name:
        return path, "", ""
    place = tree.locate(txn, path, caller)
    return (path, "", "") if place.info is not None else (volume, mark, name)


def _is_refused(
    txn: Transaction, writers: Writers, info: ns.FileInfo, number: int, sessions: Sessions
) -> bool:
    """Whether the chunkservers refuse changes with a number below ``number``. They begin to when
    all whom a snapshot waits for are silent: those may write on without us."""
    if writers.wait_us is not None:
        return False
    return epochs.refuse_below(txn, info.id, number) <= sessions.told_for(txn, info)


def begin(
    txn: Transaction, info: ns.FileInfo, record: st.SnapshotRecord, clock: leases.Clock
) -> None:
    """One that was prepared is there from now on."""
    record.created_us, record.changed_us = clock.date_us, clock.now_us
    record.length = info.length
    _put(txn, info, record)
    raise_number(txn, info)


def leave_group(
    txn: Transaction, info: ns.FileInfo, record: st.SnapshotRecord, clock: leases.Clock | None
) -> None:
    """Those who write the volume held their changes until all snapshots that belong together were
    taken: it is as if it had been taken alone. With a ``clock``: they came to nothing, and it
    goes."""
    record.ClearField("group")
    if clock is not None:
        if record.number == info.seqNum:
            raise_number(txn, info)  # writers may have this one, and keep data for the snapshot
        begin_deletion(txn, info, [record], clock)
    else:
        _put(txn, info, record)


def unsettled_volume(txn: Transaction, file_id: int) -> ns.FileInfo | None:
    """The volume, if it is there and `settle` may have something to do for it."""
    where = txn.get(Space.UNSETTLED, u64(file_id))
    info = get_record(txn, Space.FILES, where, ns.FileInfo) if where is not None else None
    return info if info is not None and info.id == file_id else None


def settle(txn: Transaction, file_id: int, sessions: Sessions) -> Writers:
    """Ends the pending state of the volume's snapshots that cannot change any more, and begins to
    have the chunks forget those that were deleted. Lets go of a clone's parent, and deletes
    abandoned temporary snapshots. Returns whom the snapshots wait for."""
    info = unsettled_volume(txn, file_id)
    if info is None:
        txn.delete(Space.UNSETTLED, u64(file_id))
        return Writers()
    for record in tree.snapshots(txn, file_id):
        if record.group and record.group not in sessions.groups:
            leave_group(txn, info, record, sessions.clock)  # nobody sees to it any more
    clock, waiting, deleted = sessions.clock, Writers(), []
    released = parents.release(txn, info, clock)
    temporary = _expire_temporary(txn, info, clock)
    for record in tree.snapshots(txn, file_id):
        number = info.seqNum if record.deleting else record.number + 1
        if record.group:
            waiting = Writers(wait_us=GROUP_LOOK_US)
        if record.group or not (record.pending or record.deleting):
            continue
        since_us = record.changed_us if record.run == clock.run else clock.started_us
        writers = writers_below(txn, info, number, sessions, since_us)
        if record.deleting:
            # One that is silent may leave something that the next deletion finds.
            if writers.wait_us is None:
                deleted.append(record.number)
        elif writers.none or _is_refused(txn, writers, info, number, sessions):
            writers = Writers()
            record.ClearField("pending")
            record.changed_us, record.run = clock.now_us, clock.run
            _put(txn, info, record)
        if not writers.none:
            waiting = writers
    if deleted and snapshot_room.can_prune(txn, info):
        prune.begin(txn, info, deleted)
    elif waiting.none and not deleted and released and not temporary:
        txn.delete(Space.UNSETTLED, u64(file_id))
    return waiting


def _expire_temporary(txn: Transaction, info: ns.FileInfo, clock: leases.Clock) -> bool:
    """Returns whether the volume had any temporary snapshots."""
    found = snapshot_room.temporaries(txn, info.id)
    if abandoned := [r for r in found if snapshot_room.is_abandoned(txn, info, r, clock)]:
        begin_deletion(txn, info, abandoned, clock)
    return bool(found)


def unsettled(txn: Transaction, after: bytes) -> list[bytes]:
    """Some of the volumes for which `settle` has something to do, by key, behind one of them."""
    return [k for k, _ in txn.scan(Space.UNSETTLED, after=after, limit=100, skip_damaged=True)]


def listing(txn: Transaction, caller: Caller, path: str, numbers: list[int]) -> list[ns.FileInfo]:
    """A volume's snapshots, oldest first, or those with these numbers. Refuses numbers that it does
    not have (kSnapshotFileNotExists)."""
    info = tree.find_volume(txn, path, caller).info
    found = [
        tree.describe_snapshot(info, record)
        for record in tree.taken(txn, info)
        if not numbers or record.number in numbers
    ]
    if len(found) < len(set(numbers)):
        missing = set(numbers) - {snapshot.seqNum for snapshot in found}
        raise RefusalError(
            ns.kSnapshotFileNotExists, f"{path} has no snapshot with the number {min(missing)}"
        )
    return found


def find(
    txn: Transaction, caller: Caller | None, path: str, number: int = 0
) -> tuple[ns.FileInfo, st.SnapshotRecord]:
    """The volume and the snapshot that are named by "volume@name", or by the volume and a number.
    Refuses kSnapshotFileNotExists."""
    found = tree.find_readable(txn, path, caller)
    states.check(txn, found, Operation.PROTECT)
    if tree.is_snapshot(found.info):
        number = found.info.seqNum
    elif not number:
        raise RefusalError(
            ns.kParaError,
            f"{found.path} is a volume; specify one of its snapshots: {found.path}@NAME",
        )
    volume = _volume_of(txn, found)
    record = get_record(txn, Space.SNAPSHOTS, _key(volume.id, number), st.SnapshotRecord)
    if record is None or number >= volume.seqNum:
        raise RefusalError(
            ns.kSnapshotFileNotExists, f"{found.path} has no snapshot with the number {number}"
        )
    return volume, record


def _volume_of(txn: Transaction, found: tree.Found) -> ns.FileInfo:
    name = found.info.fileName
    if tree.is_snapshot(found.info):
        name = name.rpartition(rules.SNAPSHOT_MARK)[0]
    info = get_record(txn, Space.FILES, tree.file_key(found.parent.id, name), ns.FileInfo)
    assert info is not None  # noqa: S101 - it was found by this name
    return info


def delete(
    txn: Transaction,
    caller: Caller,
    path: str,
    number: int,
    clock: leases.Clock,
    *,
    uuid: bytes = b"",
) -> None:
    """Begins to delete a snapshot, which cannot be read any more. Refuses one that is open or has
    another ``uuid``, and kSnapshotDeleting."""
    volume, record = find(txn, caller, path, number)
    shown = tree.describe_snapshot(volume, record)
    name = tree.full_path(txn, shown)
    if uuid and uuid != record.uuid:
        raise RefusalError(ns.kFileIdNotMatch, f"{name} was replaced by another snapshot")
    if record.deleting:
        raise RefusalError(ns.kSnapshotDeleting, f"{name} is already being deleted")
    states.check_record(txn, shown, Operation.DELETE_SNAPSHOT)
    readers = leases.holders(txn, shown, clock)
    if readers:
        raise RefusalError(ns.kFileOccupied, f"{name} is open at {readers[0].ip}; close it first")
    begin_deletion(txn, volume, [record], clock)


def begin_deletion(
    txn: Transaction, info: ns.FileInfo, records: list[st.SnapshotRecord], clock: leases.Clock
) -> None:
    """These cannot be read any more, and go when the chunks have forgotten them."""
    for record in records:
        record.deleting = True
        record.ClearField("pending")
        record.ClearField("group")
        record.changed_us, record.run = clock.now_us, clock.run
        _put(txn, info, record)
        if info.rewrite.source.endswith(rules.SNAPSHOT_MARK + record.name):
            info.rewrite.ClearField("source")  # errors must not advise a rollback to it
    raise_number(txn, info)


def protect(txn: Transaction, caller: Caller, path: str, *, protected: bool) -> None:
    """Protects a snapshot from being deleted, or ends that."""
    volume, record = find(txn, caller, path)
    record.protected = protected
    _put(txn, volume, record)


def suspect_all(txn: Transaction) -> dict[int, list[str]]:
    """Writes or deletions have been lost, so that nobody knows what the snapshots of now still
    have, nor what has changed since. Tells their names, by volume."""
    found: dict[int, list[str]] = defaultdict(list)
    for key, value in txn.scan(Space.SNAPSHOTS, skip_damaged=True):
        record = parse(st.SnapshotRecord, value)
        if not record.deleting:
            found[int.from_bytes(key[:8], "big")].append(record.name)
        if not record.suspect:
            record.suspect = True
            put_record(txn, Space.SNAPSHOTS, key, record)
    return found


def drop_all(txn: Transaction, file_id: int) -> None:
    """The volume is gone, with its chunks."""
    for key, _ in txn.scan(Space.SNAPSHOTS, u64(file_id)):
        txn.delete(Space.SNAPSHOTS, key)
    parents.unlink_all(txn, file_id)
    for space in (Space.PRUNES, Space.UNSETTLED, Space.SCHEDULED):
        txn.delete(space, u64(file_id))
