# SPDX-License-Identifier: BSD-3-Clause
"""Operations on volumes and folders. Each is a step of a transaction; refusals are raised."""

import os
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

from gateway.mds.copysets import pool
from gateway.mds.store import Space, Transaction, add_u64, next_ids
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    epochs,
    exported,
    in_use,
    leases,
    limits,
    moving,
    recycle,
    rules,
    states,
    tree,
    unfinished,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import Operation, State

SIZES_STEP = 250
"""Entries of folders that are counted in one transaction."""
FEATURE_NATIVE = 1
"""FileInfo.features: chunkservers know chunk.proto's operations and fields from 1000 on."""


@dataclass(frozen=True, slots=True)
class NewFile:
    """What CreateFile asks for."""

    path: str
    kind: ns.FileType.ValueType
    length: int = 0
    stripe_unit: int = 0
    stripe_count: int = 0
    poolset: str = ""
    unfinished: ns.Unfinished | None = None


def create(txn: Transaction, caller: Caller, new: NewFile, now_us: int) -> ns.FileInfo:
    """Makes a volume or folder. Refuses a bad name, length or stripe, a taken name, a missing
    folder, and the recycle bin."""
    if new.kind not in (ns.INODE_PAGEFILE, ns.INODE_DIRECTORY):
        raise RefusalError(ns.kNotSupported, "only volumes and directories can be created")
    if new.kind == ns.INODE_PAGEFILE:
        rules.check_length(new.length)
        rules.check_stripes(new.stripe_unit, new.stripe_count)
        find_pool(txn, new.poolset)
    place = tree.locate(txn, new.path, caller)
    if place.info is not None:
        raise RefusalError(ns.kFileExists, f"{place.path} already exists")
    tree.check_destination(place)
    txn.require_space()
    info = ns.FileInfo(
        id=next_ids(txn, "file_id", first=tree.FIRST_FILE_ID)[0],
        fileName=place.name,
        parentId=place.parent.id,
        fileType=new.kind,
        owner=caller.owner,
        length=new.length if new.kind == ns.INODE_PAGEFILE else 0,
        ctime=now_us,
    )
    if new.kind == ns.INODE_PAGEFILE:
        info.MergeFrom(_volume_fields(new))
        unfinished.mark(info, new.unfinished)
        add_u64(txn, Space.COUNTERS, tree.VOLUMES, 1)
    tree.insert(txn, info)
    return info


def find_pool(txn: Transaction, name: str) -> st.PoolRecord:
    """The pool with this name, or the default one for "". Refuses kPoolsetNotExist."""
    found = pool.find(txn, name)
    if found is None:
        names = ", ".join(map(pool.name_of, pool.scan(txn)))
        raise RefusalError(
            ns.kPoolsetNotExist, f"there is no pool {name[:64]!r}; available pools: {names}"
        )
    return found


def new_volume(name: str, file_id: int, owner: str, now_us: int) -> ns.FileInfo:
    """A volume in the root folder, of no length yet."""
    info = ns.FileInfo(
        id=file_id,
        fileName=name,
        parentId=tree.ROOT_ID,
        fileType=ns.INODE_PAGEFILE,
        owner=owner,
        length=0,
        ctime=now_us,
    )
    info.MergeFrom(_volume_fields(NewFile(path=name, kind=ns.INODE_PAGEFILE)))
    return info


def _volume_fields(new: NewFile) -> ns.FileInfo:
    return ns.FileInfo(
        chunkSize=rules.CHUNK_SIZE,
        segmentSize=rules.SEGMENT_SIZE,
        seqNum=1,
        fileStatus=ns.kFileCreated,
        stripeUnit=new.stripe_unit,
        stripeCount=new.stripe_count,
        poolset=new.poolset or pool.DEFAULT,
        blocksize=rules.BLOCK_SIZE,
        uuid=os.urandom(16),
        features=FEATURE_NATIVE,
    )


def describe(txn: Transaction, caller: Caller | None, path: str) -> ns.FileInfo:
    """What is at the path, with the bytes allocated to it."""
    info = tree.find(txn, path, caller).info
    if info.fileType != ns.INODE_DIRECTORY:
        info.allocatedBytes = sum(tree.allocated(txn, info.id).values())
    return info


WHOLE_MAX = 50_000
"""Entries of a folder that is listed at once: they must fit into one message."""
PAGE_MAX = 1000


def listing(
    txn: Transaction, caller: Caller | None, path: str, after: str = "", limit: int = 0
) -> tuple[list[ns.FileInfo], str | None]:
    """What the folder has, by name; with ``limit`` a page of it, behind the name ``after``, and the
    name to go on behind if there is more. In the root and the recycle bin a caller sees only what
    is theirs; None sees all. Refuses (kNotSupported) to list a large folder at once."""
    try:
        found = tree.find(txn, path, caller)
    except RefusalError as refusal:
        if refusal.status == ns.kFileNotExists:
            raise RefusalError(ns.kDirNotExist, refusal.detail) from refusal
        raise
    if found.info.fileType != ns.INODE_DIRECTORY:
        raise RefusalError(ns.kNotDirectory, f"{found.path} is a volume, not a directory")
    shared = found.info.id in (tree.ROOT_ID, tree.RECYCLE_BIN_ID)
    if not limit and (count := tree.entries(txn, found.info.id)) > WHOLE_MAX:
        raise RefusalError(
            ns.kNotSupported,
            f"{found.path} has {count} entries, but one response holds at most {WHOLE_MAX}; "
            "request the listing in pages",
        )
    records, more = (
        tree.page(txn, found.info.id, after, min(limit, PAGE_MAX))
        if limit
        else (tree.children(txn, found.info.id), None)
    )
    entries = [info for info in records if not (shared and caller) or caller.may_use(info.owner)]
    for info in entries:
        if info.fileType == ns.INODE_PAGEFILE:
            info.allocatedBytes = sum(tree.allocated(txn, info.id).values())
    return entries, more


def extend(
    txn: Transaction, caller: Caller, path: str, new_length: int, file_id: int = 0
) -> ns.FileInfo:
    """Makes a volume longer; open clients learn it when they refresh their session."""
    found = tree.find_open_to_io(txn, path, caller)
    info = found.info
    is_own = unfinished.is_owned(info, file_id)
    states.check(txn, found, Operation.RESIZE, states.OWN if is_own else ())
    rules.check_extension(info.length, new_length)
    if new_length != info.length:
        txn.require_space()
        info.length = new_length
        tree.put(txn, info)
    return info


@dataclass(frozen=True, slots=True)
class Rename:
    """What RenameFile asks for; ids of 0 are not checked."""

    old: str
    new: str
    old_id: int = 0
    new_id: int = 0
    ignore: tuple[State, ...] = ()


def rename(txn: Transaction, caller: Caller, request: Rename, clock: leases.Clock) -> None:
    """Gives a closed volume another path. A volume at the new path is replaced (it goes to the
    recycle bin) only when the request names its id. An unfinished volume is renamed only when
    the request names its id, and that finishes it."""
    source = tree.find(txn, request.old, caller, request.old_id)
    tree.refuse_system(source, "renamed")
    if source.info.fileType != ns.INODE_PAGEFILE:
        raise RefusalError(
            ns.kNotSupported, f"{source.path} is a directory, and directories cannot be renamed"
        )
    if source.parent.id == tree.RECYCLE_BIN_ID:
        raise RefusalError(ns.kNotSupported, f"{source.path} is deleted; recover it instead")
    target = tree.locate(txn, request.new, caller)
    if target.names == source.names:
        raise RefusalError(ns.kFileExists, f"{source.path} already has that name")
    tree.check_destination(target)
    is_own = unfinished.is_owned(source.info, request.old_id)
    states.check(txn, source, Operation.RENAME, request.ignore + (states.OWN if is_own else ()))
    if is_own:
        leases.end_all(txn, source.info.id)  # a reader must not make the operation fail
    else:
        in_use.refuse_open(txn, source, clock)
    if target.info is not None:
        limits.inherit(source.info, target.info)
        _replace(txn, caller, target, request.new_id, clock)
    moving.release_copy(txn, source.info)
    unfinished.mark(source.info, None)
    tree.move(txn, source.info, target.parent.id, target.name)
    exported.follow_rename(txn, source.info.id, target.path)


def _replace(
    txn: Transaction, caller: Caller, target: tree.Place, expected_id: int, clock: leases.Clock
) -> None:
    found = tree.find(txn, target.path, caller, expected_id)
    if not expected_id or found.info.fileType != ns.INODE_PAGEFILE:
        raise RefusalError(ns.kFileExists, f"{target.path} already exists")
    states.check(txn, found, Operation.REPLACE)
    if found.info.newestSnapshot:
        raise RefusalError(ns.kFileUnderSnapShot, f"{target.path} has snapshots; delete them first")
    recycle.delete(txn, found, clock)


def change_owner(txn: Transaction, path: str, owner: str, clock: leases.Clock) -> None:
    """Gives a closed volume or an empty folder to another owner. For root alone; the caller checks
    that."""
    rules.check_owner_name(owner)
    found = tree.find(txn, path, None)
    tree.refuse_system(found, "assigned to another owner")
    if found.info.owner == owner:
        return
    if found.info.fileType == ns.INODE_DIRECTORY:
        if tree.entries(txn, found.info.id):
            raise RefusalError(ns.kDirNotEmpty, f"the directory {found.path} is not empty")
    else:
        states.check(txn, found, Operation.CHANGE_OWNER)
        in_use.refuse_open(txn, found, clock)
        epochs.raise_epoch(txn, found.info)  # over for a client whose lease ran out, too
    found.info.owner = owner
    tree.put(txn, found.info)


class Sizes(NamedTuple):
    """Of a volume, or of what was counted below a folder so far."""

    length: int
    allocated: Counter[int]
    """Bytes by logical pool."""
    left: tuple[tuple[int, str], ...] = ()
    """Folders that are not counted yet, each behind a name."""


def sizes(txn: Transaction, path: str) -> Sizes:
    """Begins to count; ``more_sizes`` goes on until nothing is left."""
    info = tree.find(txn, path, None).info
    if info.fileType == ns.INODE_DIRECTORY:
        return Sizes(0, Counter(), ((info.id, ""),))
    return Sizes(info.length, Counter(tree.allocated(txn, info.id)))


def more_sizes(txn: Transaction, known: Sizes) -> Sizes:
    """Counts some more: in one transaction a million volumes would hold up everybody."""
    folder_id, after = known.left[-1]
    found, last = tree.page(txn, folder_id, after, SIZES_STEP)
    left = [*known.left[:-1], *([(folder_id, last)] if last is not None else [])]
    length, allocated = known.length, Counter(known.allocated)
    for info in found:
        if info.fileType == ns.INODE_DIRECTORY:
            left.append((info.id, ""))
        else:
            length += info.length
            allocated.update(tree.allocated(txn, info.id))
    return Sizes(length, allocated, tuple(left))
