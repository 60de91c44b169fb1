# SPDX-License-Identifier: BSD-3-Clause
"""Moving a volume to another pool. See docs/internals/decisions/0053-volume-moves.md.

A client fills a second volume, the copy, with the data of each snapshot in turn, and the copy gets
a snapshot with the same number each time. Then the closed volume is fenced, the client copies the
last changes, and one transaction gives the copy the volume's name and identity. That transaction
is refused if a client that may write has opened the volume since it was fenced.
"""

from collections.abc import Callable
from dataclasses import dataclass

from gateway.mds.store import Space, Transaction, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    epochs,
    exported,
    files,
    former_exports,
    in_use,
    jobs,
    leases,
    limits,
    moving,
    recycle,
    rules,
    snapshot_room,
    snapshots,
    states,
    tree,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.unfinished import is_temporary
from gateway.volume_rules import Operation, State

NAME_KEPT = 100
"""Characters of the volume's name in that of its copy."""
SNAPSHOTS_SPARE = 4
"""A move takes no snapshot of a volume that has room for fewer: its users need them more."""
SUFFIX_MAX = 8
"""Characters in the name of such a snapshot besides the volume's name and the prefix."""
_INHERITED = (
    "promotedFrom",
    "promotion",
    "owner",
    "ctime",
    "uuid",
    "fileStatus",
    "logicalBlockSize",
)


@dataclass(frozen=True, slots=True)
class Call:
    """What a step knows besides its request."""

    caller: Caller
    sessions: snapshots.Sessions
    accepts_data: Callable[[int], bool]
    """Whether a segment can be allocated in the pool with this ID."""


def begin(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Creates the copy, unless it exists or the volume is in the pool already."""
    found = tree.find_open_to_io(txn, request.fileName, call.caller)
    states.check(txn, found, Operation.MOVE, (State.RESTORING, State.CLONED))  # it may stay
    info, wanted = found.info, files.find_pool(txn, request.pool)
    if (copy := moving.copy_of(txn, info)) is not None:
        if tree.pool_of(txn, copy[1]) != wanted.logical_pool_id:
            raise RefusalError(
                ns.kFileOccupied,
                f"{found.path} is being moved to pool {copy[1].poolset}; complete that move, or "
                f"run: copygate volume move {found.path} --cancel",
            )
    elif tree.pool_of(txn, info) == wanted.logical_pool_id:
        return
    _check_movable(txn, found, Operation.MOVE)
    if copy is not None:
        return
    if not call.accepts_data(wanted.logical_pool_id):
        raise RefusalError(
            ns.kSegmentAllocateError,
            f"no chunkserver of pool {request.pool} can accept data; see: copygate status",
        )
    folder = found.path.rpartition("/")[0]
    new = files.NewFile(
        path=f"{folder}/{found.name[:NAME_KEPT]}.move-{info.id}",
        kind=ns.INODE_PAGEFILE,
        length=info.length,
        stripe_unit=info.stripeUnit,
        stripe_count=info.stripeCount,
        poolset=request.pool,
    )
    made = files.create(txn, call.caller, new, call.sessions.clock.date_us)
    made.owner = info.owner
    moving.put(txn, made, mv.MoveRecord(source_id=info.id, pool=made.poolset))
    moving.put(txn, info, mv.MoveRecord(copy_id=made.id, pool=made.poolset))


def _check_movable(txn: Transaction, found: tree.Found, operation: Operation) -> None:
    states.check(txn, found, operation)
    if found.info.fileStatus not in (ns.kFileCreated, ns.kFileCloned):  # set by CurveBS's tools
        raise RefusalError(
            ns.kFileOccupied,
            f"{found.path} is being copied; move it after that has completed",
        )


def _both(txn: Transaction, call: Call, request: mv.MoveRequest) -> tuple[tree.Found, tree.Found]:
    """The volume and its copy, which follows the volume's size and owner."""
    found = tree.find_open_to_io(txn, request.fileName, call.caller)
    located = moving.copy_of(txn, found.info)
    if located is None or located[1].id != request.copy_id:
        raise RefusalError(
            ns.kFileIdNotMatch,
            f"the move of {found.path} was cancelled or completed by another process",
        )
    states.check(txn, found, Operation.CONTINUE_MOVE)
    copy = tree.find(txn, located[0], None)
    if copy.info.length > found.info.length:
        raise _unusable(found, "was resized")
    if any(r.suspect and not r.deleting for r in tree.snapshots(txn, copy.info.id)):
        raise _unusable(found, "has suspect snapshots, because metadata or writes were lost")
    if (copy.info.length, copy.info.owner) != (found.info.length, found.info.owner):
        copy.info.length, copy.info.owner = found.info.length, found.info.owner
        tree.put(txn, copy.info)
    return found, copy


def _unusable(found: tree.Found, why: str) -> RefusalError:
    return RefusalError(
        ns.kParaError,
        f"the copy of {found.path} {why}; to start again, first run: copygate volume move "
        f"{found.path} --cancel",
    )


def _live(txn: Transaction, info: ns.FileInfo) -> dict[bytes, st.SnapshotRecord]:
    """The snapshots that move with the volume, by UUID, oldest first."""
    return {r.uuid: r for r in tree.snapshots(txn, info.id) if _moves(r)}


def _moves(record: st.SnapshotRecord) -> bool:
    return not record.deleting and (record.protected or not is_temporary(record.name))


def _check_only_writer(copy: tree.Found, request: mv.MoveRequest) -> None:
    if moving.record_of(copy.info).openings != request.openings:
        raise RefusalError(
            ns.kEpochTooOld,
            f"another client has opened {copy.path} for writing; run the command again",
        )


def get(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Deletes the snapshots of the copy that the volume no longer has."""
    found, copy = _both(txn, call, request)
    wanted, present = _live(txn, found.info), _live(txn, copy.info)
    surplus = [record for uuid, record in present.items() if uuid not in wanted]
    # Deleting raises the copy's number, which must not pass that of a snapshot still to be copied.
    if surplus and wanted.keys() <= present.keys():
        snapshots.begin_deletion(txn, copy.info, surplus, call.sessions.clock)
        while found.info.seqNum < copy.info.seqNum:
            snapshots.raise_number(txn, found.info)


def note(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Records how far the copy has the data of a snapshot."""
    _, copy = _both(txn, call, request)
    _check_only_writer(copy, request)
    record = moving.record_of(copy.info)
    record.checkpoint.CopyFrom(
        mv.Checkpoint(snapshot=request.snapshot, offset=request.offset, openings=request.openings)
    )
    moving.put(txn, copy.info, record)


def copy_snapshot(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Gives the closed copy, which now has the data of a snapshot, that snapshot."""
    found, copy = _both(txn, call, request)
    wanted, present = _live(txn, found.info), _live(txn, copy.info)
    record = next((r for uuid, r in wanted.items() if uuid not in present), None)
    if record is None or record.number != request.snapshot or record.pending:
        return  # it was deleted meanwhile, or the request is repeated
    _check_only_writer(copy, request)
    in_use.refuse_open(txn, copy, call.sessions.clock)
    if record.number < copy.info.seqNum:
        raise _unusable(found, "has got snapshots of its own")
    if txn.count(Space.SNAPSHOTS, u64(copy.info.id)) >= snapshot_room.SNAPSHOTS_MAX:
        raise _unusable(found, f"has reached the limit of {snapshot_room.SNAPSHOTS_MAX} snapshots")
    txn.require_space()
    record.ClearField("suspect")  # until the switch, this marks damage to the copy itself
    _put_snapshot(txn, copy.info, record)
    copy.info.seqNum = record.number
    snapshots.raise_number(txn, copy.info)


def _put_snapshot(txn: Transaction, copy: ns.FileInfo, record: st.SnapshotRecord) -> None:
    record.ClearField("clone")  # the copy has the inherited data itself
    put_record(txn, Space.SNAPSHOTS, u64(copy.id) + u64(record.number), record)


def fence(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Fences the clients of a closed volume whose leases have expired: they may still write.

    Refuses (kFileOccupied) a volume that is open or exported. Clients can open it again.
    """
    found, _ = _both(txn, call, request)
    clock, record = call.sessions.clock, moving.record_of(found.info)
    _check_movable(txn, found, Operation.FINISH_MOVE)
    in_use.refuse_open(txn, found, clock)
    if _is_fenced(found.info, clock):
        return
    if any(leases.may_be_live(session, clock) for session in leases.of_file(txn, found.info.id)):
        raise RefusalError(
            ns.kFileOccupied,
            f"{found.path} may still be open: its clients could not reach the metadata server",
        )
    epochs.raise_epoch(txn, found.info)
    leases.end_all(txn, found.info.id)
    record.fenced_epoch, record.fenced_run = found.info.epoch, clock.run
    moving.put(txn, found.info, record)


def _is_fenced(info: ns.FileInfo, clock: leases.Clock) -> bool:
    """Only within one run: a server of an earlier release does not record new sessions."""
    record = moving.record_of(info)
    return 0 < record.fenced_epoch == info.epoch and record.fenced_run == clock.run


def finish(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Replaces the volume by its copy, and begins to purge the volume.

    Refuses (kFileOccupied) if the copy may lack a write or a snapshot, or if either is in use.
    """
    if tree.find_open_to_io(txn, request.fileName, call.caller).info.id == request.copy_id:
        return  # the request is repeated
    found, copy = _both(txn, call, request)
    old, new, clock = found.info, copy.info, call.sessions.clock
    _check_movable(txn, found, Operation.FINISH_MOVE)
    _check_only_writer(copy, request)
    wanted, present = _live(txn, old), _live(txn, new)
    own = _own_prefix(old)
    kept = {u: r for u, r in wanted.items() if r.protected or not r.name.startswith(own)}
    if not _is_fenced(old, clock) or old.epoch != request.epoch or kept.keys() - present.keys():
        raise RefusalError(ns.kFileOccupied, f"{found.path} was used during the final copy")
    in_use.refuse_open(txn, copy, clock)
    states.check(txn, copy, Operation.FINISH_MOVE)

    for record in kept.values():
        _put_snapshot(txn, new, record)
    new.seqNum = max(new.seqNum, old.seqNum)
    snapshots.begin_deletion(txn, new, [r for u, r in present.items() if u not in kept], clock)
    _inherit(txn, old, new)
    moving.put(txn, old, None)
    _destroy(txn, found, clock)
    new.ClearField("move")
    tree.move(txn, new, found.parent.id, found.name)


def _own_prefix(info: ns.FileInfo) -> str:
    return f"move-{info.id}-"


def _inherit(txn: Transaction, old: ns.FileInfo, new: ns.FileInfo) -> None:
    """Gives the copy what clients know the volume by; ``new`` is changed and stored."""
    for name in _INHERITED:
        setattr(new, name, getattr(old, name))
    new.ClearField("throttleParams")
    limits.inherit(new, old)
    new.ClearField("snapshotSchedule")
    if old.HasField("snapshotSchedule"):
        new.snapshotSchedule.CopyFrom(old.snapshotSchedule)
        txn.put(Space.SCHEDULED, u64(new.id), tree.file_key(new.parentId, new.fileName))
    if (state := txn.get(Space.SHARED_STATES, u64(old.id))) is not None:
        txn.put(Space.SHARED_STATES, u64(new.id), state)
    former_exports.pass_on(txn, old.id, new.id)
    jobs.pass_on(txn, old.id, new.id)
    # The shared state refuses epochs below the last one that it has seen.
    new.lastOpening = max(new.lastOpening, old.lastOpening, old.epoch)
    epochs.raise_epoch(txn, new)
    leases.end_all(txn, new.id)


def cancel(txn: Transaction, call: Call, request: mv.MoveRequest) -> None:
    """Destroys the copy, also while a client fills it. Harmless if there is none."""
    found = tree.find_open_to_io(txn, request.fileName, call.caller)
    states.check(txn, found, Operation.CANCEL_MOVE)
    if (located := moving.copy_of(txn, found.info)) is not None:
        leases.end_all(txn, located[1].id)
        _destroy(txn, tree.find(txn, located[0], None), call.sessions.clock)


def _destroy(txn: Transaction, found: tree.Found, clock: leases.Clock) -> None:
    recycle.delete(txn, found, clock, states.FORCED)
    recycle.begin_purge(txn, found.info)


def describe(txn: Transaction, call: Call, request: mv.MoveRequest) -> mv.MoveResponse:
    """The state of the volume and its copy, from which a client derives its next step."""
    info = tree.find_open_to_io(txn, request.fileName, call.caller).info
    clock = call.sessions.clock
    taken = [record for record in tree.taken(txn, info) if _moves(record)]
    count = snapshot_room.count(txn, info.id)
    response = mv.MoveResponse(
        statusCode=ns.kOK,
        volume=info,
        snapshots=[tree.describe_snapshot(info, record) for record in taken],
        exported=bool(exported.targets(txn, info.id)),
        own_prefix=_own_prefix(info),
        lease_ms=clock.lease_us // 1000,
        snapshots_full=count > snapshot_room.SNAPSHOTS_MAX - SNAPSHOTS_SPARE
        or len(info.fileName + _own_prefix(info)) + SUFFIX_MAX > rules.NAME_MAX,
    )
    if (located := moving.copy_of(txn, info)) is not None:
        response.copy_path, copy = located
        response.copy.CopyFrom(copy)
        present = _live(txn, copy)
        response.copied.extend(record.number for record in taken if record.uuid in present)
        response.copy_in_use = any(leases.is_live(r, clock) for r in leases.of_file(txn, copy.id))
        told = call.sessions.told_for(txn, info)
        # A volume without segments has no chunks to write to, and its pool may have no copysets.
        if _is_fenced(info, clock) and (
            epochs.is_told(txn, info.id, told) or not tree.allocated(txn, info.id)
        ):
            response.fenced_epoch = info.epoch
    return response
