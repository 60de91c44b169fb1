# SPDX-License-Identifier: BSD-3-Clause
"""Deleting, recovering and purging volumes."""

import contextlib
from collections.abc import Collection

from gateway.mds.store import Space, Transaction, add_u64, get_record, get_u64, parse, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import (
    attributes,
    epochs,
    former_exports,
    in_use,
    jobs,
    leases,
    linked,
    moving,
    rules,
    segments,
    snapshots,
    states,
    tree,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.volume_rules import Operation, State

PURGE_STEP_SEGMENTS = 40
"""Segments that one transaction of a purge gives up, each of which changes two keys."""
EXPIRE_STEP = 30
"""Deleted volumes whose hours one transaction counts."""
PURGES_TRIED = 100
"""Volumes at which one transaction looks for one that can be purged."""
LAST_DELETION = b"last_deletion_s"
DIRECTORY = b"directory"
"""In PURGES, in place of a volume's key: a deleted directory that may still have attributes."""


def delete_path(
    txn: Transaction,
    caller: Caller,
    path: str,
    clock: leases.Clock,
    *,
    file_id: int = 0,
    force: bool = False,
    with_snapshots: bool = False,
    permanent: bool = False,
    ignore: Collection[State] = (),
) -> bool:
    """Deletes an empty folder, moves a volume to the recycle bin, or (``force``, only there) begins
    to purge it. Returns whether a purge is due. Refuses (kFileUnderSnapShot) to move one that has
    snapshots, unless ``with_snapshots``. ``permanent`` moves the volume and begins its purge."""
    found = tree.find(txn, path, caller, file_id)
    tree.refuse_system(found, "deleted")
    if found.info.fileType == ns.INODE_DIRECTORY:
        if tree.entries(txn, found.info.id):
            raise RefusalError(ns.kDirNotEmpty, f"the directory {found.path} is not empty")
        tree.remove(txn, found.info)
        jobs.forget(txn, found.info.id)
        if attributes.drop_some(txn, found.info.id):
            txn.put(Space.PURGES, u64(found.info.id), DIRECTORY)
            return True
        return False
    in_bin = found.parent.id == tree.RECYCLE_BIN_ID
    if not force:
        if in_bin:
            raise RefusalError(
                ns.kNotSupported, f"{found.path} is already deleted; to purge it, use force"
            )
        if found.info.newestSnapshot and not with_snapshots:
            raise RefusalError(
                ns.kFileUnderSnapShot,
                f"{found.path} has snapshots; use --with-snapshots to delete them with the volume",
            )
        if permanent:
            states.check(txn, found, Operation.PURGE)
        delete(txn, found, clock, ignore)
        if permanent:
            begin_purge(txn, found.info)
        return permanent
    if not in_bin:
        raise RefusalError(
            ns.kNotSupported,
            f"only a volume in /{RECYCLE_BIN} can be purged; delete {found.path} first",
        )
    if found.info.fileStatus == ns.kFileDeleting:
        raise RefusalError(ns.kFileUnderDeleting, f"{found.path} is already being purged")
    states.check(txn, found, Operation.PURGE)
    begin_purge(txn, found.info)
    return True


def expire(txn: Transaction, keep_h: int, after: bytes = b"") -> tuple[bool, bytes | None]:
    """To be called for each hour that the server has run: by these hours, not by the time of day,
    which may be set. Begins to purge what was deleted ``keep_h`` of them ago; whether there was
    any. Looks at some of the bin at a time, those ``after`` what the last call returned; None:
    these were all."""
    due = False
    bin_key = u64(tree.RECYCLE_BIN_ID)
    found = list(txn.scan(Space.FILES, bin_key, after=after, limit=EXPIRE_STEP, skip_damaged=True))
    for _, value in found:
        info = parse(ns.FileInfo, value)
        if info.fileStatus == ns.kFileDeleting:
            continue
        if add_u64(txn, Space.COUNTERS, _age_key(info), 1) > keep_h and _may_purge(txn, info):
            begin_purge(txn, info)
            due = True
    return due, found[-1][0] if found else None


def _may_purge(txn: Transaction, info: ns.FileInfo) -> bool:
    try:
        path = f"/{RECYCLE_BIN}/{info.fileName}"
        return states.refusal_of(txn, path, info, Operation.PURGE) is None
    except DamagedRecordError:  # it may be that of a protected snapshot
        return False


def _age_key(info: ns.FileInfo) -> bytes:
    """The counter of hours since a deletion."""
    return b"deleted_h:%d" % info.id


def begin_purge(txn: Transaction, info: ns.FileInfo) -> None:
    """Begins to destroy a volume in the recycle bin."""
    info.fileStatus = ns.kFileDeleting
    tree.put(txn, info)
    txn.put(Space.PURGES, u64(info.id), tree.file_key(info.parentId, info.fileName))
    txn.delete(Space.COUNTERS, _age_key(info))


def purge_again(txn: Transaction, path: str, info: ns.FileInfo, now_us: int) -> None:
    """Begins to purge a volume that had been purged, and that an older store has still."""
    if info.parentId != tree.RECYCLE_BIN_ID:
        info.originalFullPathName = path
        name = rules.recycled_name(info.fileName, info.id, now_us // 1_000_000)
        tree.move(txn, info, tree.RECYCLE_BIN_ID, name)
    begin_purge(txn, info)


def delete(
    txn: Transaction, found: tree.Found, clock: leases.Clock, ignore: Collection[State] = ()
) -> None:
    """Moves a closed volume to the recycle bin; its path is remembered. A client whose lease ran
    out may still have it open, cut off from us: its epoch is over."""
    in_use.refuse_open(txn, found, clock)
    states.check(txn, found, Operation.DELETE, ignore)
    linked.refuse_unfenced(found)
    moving.release_copy(txn, found.info)
    found.info.ClearField("move")
    epochs.raise_epoch(txn, found.info)
    leases.end_all(txn, found.info.id)
    found.info.originalFullPathName = found.path
    name = rules.recycled_name(found.name, found.info.id, _deletion_s(txn, clock))
    tree.move(txn, found.info, tree.RECYCLE_BIN_ID, name)
    add_u64(txn, Space.COUNTERS, tree.VOLUMES, -1)


def _deletion_s(txn: Transaction, clock: leases.Clock) -> int:
    """The second of a deletion, later than that of every earlier one though the clock be set back:
    by it the newest is told."""
    second = max(clock.date_us // 1_000_000, get_u64(txn, Space.COUNTERS, LAST_DELETION) + 1)
    txn.put(Space.COUNTERS, LAST_DELETION, u64(second))
    return second


def _deleted_s(info: ns.FileInfo) -> int:
    """The end of the recycled name is the second of the deletion."""
    return int(info.fileName.rpartition("-")[2])


def add_times(txn: Transaction, info: ns.FileInfo, keep_h: int, now_s: int) -> None:
    """Adds to a deleted volume's record, for a reply, when it was deleted and when it expires."""
    info.deletedS = _deleted_s(info)
    if info.fileStatus != ns.kFileDeleting and _may_purge(txn, info):
        with contextlib.suppress(DamagedRecordError):
            left_h = keep_h - get_u64(txn, Space.COUNTERS, _age_key(info))
            # The second term counts once the server has been down, which stops the hours.
            info.expiresS = max(info.deletedS + keep_h * 3600, (now_s // 3600 + left_h - 1) * 3600)


def recover(
    txn: Transaction, caller: Caller, path: str, file_id: int = 0, new_path: str = ""
) -> ns.FileInfo:
    """Brings back a deleted volume to where it was, or to ``new_path``. ``path`` is the former
    place (then the one deleted last is taken, or the one with ``file_id``) or its name in the
    recycle bin."""
    names = rules.split_path(path)
    if names and names[0] == RECYCLE_BIN:
        info = tree.find(txn, path, caller, file_id).info
        if info.parentId != tree.RECYCLE_BIN_ID:
            raise RefusalError(ns.kFileNotExists, f"{path} is not a deleted volume")
    else:
        info = _find_deleted(txn, caller, path, file_id)
    if info.fileStatus == ns.kFileDeleting:
        raise RefusalError(ns.kFileUnderDeleting, f"{path} is being purged and cannot be recovered")
    states.check_record(txn, info, Operation.UNDELETE)
    txn.delete(Space.COUNTERS, _age_key(info))
    original = info.originalFullPathName
    target = tree.locate(txn, new_path or original, caller)
    if target.info is not None:
        raise RefusalError(
            ns.kFileExists,
            f"{target.path} already exists; rename it, or give the deleted volume another name",
        )
    if target.path != original:
        tree.check_destination(target)
        if refusal := states.refusal_of(txn, original, info, Operation.RENAME):
            raise refusal
    info.ClearField("originalFullPathName")
    tree.move(txn, info, target.parent.id, target.name)
    add_u64(txn, Space.COUNTERS, tree.VOLUMES, 1)
    return info


def _find_deleted(txn: Transaction, caller: Caller, path: str, file_id: int) -> ns.FileInfo:
    candidates = [
        info
        for info in tree.children(txn, tree.RECYCLE_BIN_ID)
        if info.originalFullPathName == path and (not file_id or info.id == file_id)
    ]
    if not candidates:
        wanted = f" with ID {file_id}" if file_id else ""
        raise RefusalError(ns.kFileNotExists, f"no volume{wanted} was deleted at {path}")
    newest = max(candidates, key=lambda info: (_deleted_s(info), info.id))
    tree.check_owner(newest, path, caller)
    return newest


def purge_step(txn: Transaction) -> bool:
    """Gives up some segments of a volume that is being purged, or its record when none are left.
    Returns whether there was anything to do. Those with damaged records wait, and hold up none of
    the others."""
    for key, file_key in txn.scan(Space.PURGES, limit=PURGES_TRIED, skip_damaged=True):
        with contextlib.suppress(DamagedRecordError):
            _purge_some(txn, key, file_key)
            return True
    return False


def _purge_some(txn: Transaction, key: bytes, file_key: bytes) -> None:
    file_id = int.from_bytes(key, "big")
    if file_key == DIRECTORY:
        if not attributes.drop_some(txn, file_id):
            txn.delete(Space.PURGES, key)
        return
    info = get_record(txn, Space.FILES, file_key, ns.FileInfo)
    epoch = info.epoch if info is not None else 0
    # The chunks to delete take some, until they are.
    txn.require_space(urgent=True)
    if segments.release_some(txn, file_id, epoch, PURGE_STEP_SEGMENTS):
        return
    epochs.purge(txn, file_id)
    leases.end_all(txn, file_id)
    snapshots.drop_all(txn, file_id)
    txn.delete(Space.SHARED_STATES, u64(file_id))
    former_exports.forget(txn, file_id)
    jobs.forget(txn, file_id)
    txn.delete(Space.PURGES, key)
    if info is not None:
        linked.forget(txn, info)
        tree.remove(txn, info)
