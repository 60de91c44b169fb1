# SPDX-License-Identifier: BSD-3-Clause
"""The namespace as records in the store: folders, volumes, and who may use them."""

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from gateway.held import PROMOTED
from gateway.mds.copysets import pool
from gateway.mds.store import (
    Space,
    Transaction,
    add_u64,
    get_record,
    get_u64,
    parse,
    put_record,
    u64,
)
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import rules
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.rpc.curvebs import RECYCLE_BIN, ROOT_OWNER
from gateway.volume_rules import Operation, State, recorded_reason

ROOT_ID = 0
RECYCLE_BIN_ID = 1
FIRST_FILE_ID = 3  # as on CurveBS; 2 is its own

FOLDER_MAX = 10_000_000
"""Entries of a folder."""

ENTRIES = b"entries:"
"""Counters of the entries of each folder."""
VOLUMES = b"volumes"
"""Counter of volumes outside the recycle bin."""
ALLOCATED_BYTES = b"allocated_bytes"
"""Counter of bytes in allocated segments of all volumes."""


@dataclass(frozen=True, slots=True)
class Place:
    """Where a path leads: the folder that has it, and what is there (None: nothing)."""

    names: tuple[str, ...]
    parent: ns.FileInfo
    info: ns.FileInfo | None

    @property
    def name(self) -> str:
        return self.names[-1] if self.names else "/"

    @property
    def path(self) -> str:
        return rules.join_path(self.names)


@dataclass(frozen=True, slots=True)
class Found(Place):
    """A place where there is something."""

    info: ns.FileInfo


def initialise(txn: Transaction, now_us: int) -> None:
    """Makes the recycle bin in an empty store."""
    info = ns.FileInfo(
        id=RECYCLE_BIN_ID,
        fileName=RECYCLE_BIN,
        parentId=ROOT_ID,
        fileType=ns.INODE_DIRECTORY,
        owner=ROOT_OWNER,
        length=0,
        ctime=now_us,
    )
    try:
        if txn.get(Space.FILES, file_key(ROOT_ID, RECYCLE_BIN)) is None:
            insert(txn, info)
    except DamagedRecordError:
        put(txn, info)  # that is all that it said


def root() -> ns.FileInfo:
    return ns.FileInfo(
        id=ROOT_ID,
        fileName="/",
        parentId=ROOT_ID,
        fileType=ns.INODE_DIRECTORY,
        owner=ROOT_OWNER,
        length=0,
        ctime=0,
    )


def file_key(parent_id: int, name: str) -> bytes:
    return u64(parent_id) + name.encode()


def put(txn: Transaction, info: ns.FileInfo) -> None:
    """Stores what has changed about a file that is there."""
    put_record(txn, Space.FILES, file_key(info.parentId, info.fileName), info)


def insert(txn: Transaction, info: ns.FileInfo) -> None:
    """Adds a file to its folder. Refuses (kNotSupported) when the folder is full."""
    if add_u64(txn, Space.COUNTERS, _entries_key(info.parentId), 1) > FOLDER_MAX:
        where = "the recycle bin" if info.parentId == RECYCLE_BIN_ID else "the directory"
        raise RefusalError(
            ns.kNotSupported,
            f"{where} has reached the limit of {FOLDER_MAX} entries; "
            + (
                "purge some volumes" if info.parentId == RECYCLE_BIN_ID else "use another directory"
            ),
        )
    put(txn, info)
    txn.put(Space.PLACES, u64(info.id), file_key(info.parentId, info.fileName))


def remove(txn: Transaction, info: ns.FileInfo) -> None:
    """Takes a file out of its folder."""
    txn.delete(Space.FILES, file_key(info.parentId, info.fileName))
    txn.delete(Space.PLACES, u64(info.id))
    key = _entries_key(info.parentId)
    if add_u64(txn, Space.COUNTERS, key, -1) == 0:
        txn.delete(Space.COUNTERS, key)


def move(txn: Transaction, info: ns.FileInfo, parent_id: int, name: str) -> None:
    """Gives the file another folder and name; ``info`` is changed."""
    remove(txn, info)
    info.parentId = parent_id
    info.fileName = name
    insert(txn, info)
    for space in (Space.UNSETTLED, Space.SCHEDULED):
        if txn.get(space, u64(info.id)) is not None:
            txn.put(space, u64(info.id), file_key(parent_id, name))


def entries(txn: Transaction, folder_id: int) -> int:
    """How many files and folders the folder has."""
    return get_u64(txn, Space.COUNTERS, _entries_key(folder_id))


def _entries_key(folder_id: int) -> bytes:
    return ENTRIES + u64(folder_id)


def children(txn: Transaction, folder_id: int) -> Iterator[ns.FileInfo]:
    for _, value in txn.scan(Space.FILES, u64(folder_id), skip_damaged=True):
        yield parse(ns.FileInfo, value)


def page(
    txn: Transaction, folder_id: int, after: str, limit: int
) -> tuple[list[ns.FileInfo], str | None]:
    """Some of a folder's entries, by name, and the name to go on behind; None: that is all."""
    start = file_key(folder_id, after)

    def read(after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        prefix = u64(folder_id)
        return list(txn.scan(Space.FILES, prefix, after=after, limit=limit, skip_damaged=True))

    records = read(start, limit)
    found = [parse(ns.FileInfo, value) for _, value in records]
    # Fewer than asked for: the end, or damaged records were left out.
    if not records or (len(records) < limit and not read(records[-1][0], limit)):
        return found, None
    return found, found[-1].fileName


def by_id(txn: Transaction, file_ids: Iterable[int]) -> dict[int, tuple[str, ns.FileInfo]]:
    """The paths and records of files, those in the recycle bin included. Reads all that there are
    if the place of one is not known."""
    wanted = list(file_ids)
    files: dict[int, ns.FileInfo] = {}
    if not all(_look_up(txn, i, files) for i in wanted):
        found = txn.scan(Space.FILES, skip_damaged=True)
        files = {info.id: info for info in (parse(ns.FileInfo, v) for _, v in found)}

    def path(info: ns.FileInfo) -> str:
        parent = files.get(info.parentId)
        return f"{path(parent) if parent is not None else ''}/{info.fileName}"

    return {i: (path(files[i]), files[i]) for i in wanted if i in files}


def full_path(txn: Transaction, info: ns.FileInfo) -> str:
    """The path of a volume or snapshot, for messages."""
    folder = by_id(txn, [info.parentId]).get(info.parentId) if info.parentId != ROOT_ID else None
    return f"{folder[0] if folder else ''}/{info.fileName}"


def _look_up(txn: Transaction, file_id: int, files: dict[int, ns.FileInfo]) -> bool:
    """Adds the file and the folders that it is in to ``files``; False: one is not to be found."""
    with contextlib.suppress(DamagedRecordError):
        while file_id not in files and file_id != ROOT_ID:
            place = txn.get(Space.PLACES, u64(file_id))
            info = get_record(txn, Space.FILES, place, ns.FileInfo) if place is not None else None
            if info is None or info.id != file_id:
                return False
            files[file_id] = info
            file_id = info.parentId
        return True
    return False


def volumes(txn: Transaction) -> dict[int, tuple[str, ns.FileInfo]]:
    """The paths and records of all volumes, those in the recycle bin included."""
    found = txn.scan(Space.FILES, skip_damaged=True)
    infos = [parse(ns.FileInfo, value) for _, value in found]
    return by_id(txn, (i.id for i in infos if i.fileType == ns.INODE_PAGEFILE))


def is_total(counter: bytes) -> bool:
    """Whether `recount` makes this one anew."""
    return counter in {VOLUMES, ALLOCATED_BYTES} or counter.startswith(ENTRIES)


def recount(txn: Transaction) -> None:
    """Counts anew what is counted: entries of folders, volumes, allocated bytes."""
    for space, prefix in ((Space.ALLOCATED, b""), (Space.COUNTERS, ENTRIES)):
        for key, _ in txn.scan(space, prefix, skip_damaged=True):
            txn.delete(space, key)
    txn.put(Space.COUNTERS, VOLUMES, u64(0))
    txn.put(Space.COUNTERS, ALLOCATED_BYTES, u64(0))
    for _, value in txn.scan(Space.FILES, skip_damaged=True):
        info = parse(ns.FileInfo, value)
        add_u64(txn, Space.COUNTERS, _entries_key(info.parentId), 1)
        if info.fileType == ns.INODE_PAGEFILE:
            add_u64(txn, Space.COUNTERS, VOLUMES, info.parentId != RECYCLE_BIN_ID)
            segments = txn.count(Space.SEGMENTS, u64(info.id))
            if segments:
                add_allocated(txn, info.id, pool_of(txn, info), segments * info.segmentSize)


def pool_of(txn: Transaction, info: ns.FileInfo) -> int:
    """The pool that a volume is bound to."""
    found = pool.find(txn, info.poolset)
    return found.logical_pool_id if found is not None else pool.POOL_ID


def locate(txn: Transaction, path: str, caller: Caller | None) -> Place:
    """Follows a path. Every folder on the way must be the caller's, as on CurveBS (None: no check);
    the root and the recycle bin are everybody's to pass through.

    Refuses kParaError (the path), kFileNotExists and kNotDirectory (a folder), kOwnerAuthFail.
    """
    names = rules.split_path(path)
    parent = root()
    if not names:
        return Place(names, parent, parent)
    for depth, name in enumerate(names[:-1], 1):
        where = rules.join_path(names[:depth])
        folder = get_record(txn, Space.FILES, file_key(parent.id, name), ns.FileInfo)
        if folder is None:
            raise RefusalError(ns.kFileNotExists, f"the directory {where} does not exist")
        if folder.fileType != ns.INODE_DIRECTORY:
            raise RefusalError(ns.kNotDirectory, f"{where} is a volume, not a directory")
        if folder.id != RECYCLE_BIN_ID:
            check_owner(folder, where, caller)
        parent = folder
    info = get_record(txn, Space.FILES, file_key(parent.id, names[-1]), ns.FileInfo)
    return Place(names, parent, info)


def check_destination(place: Place) -> None:
    """Refuses names that are a snapshot's, and to put something into the recycle bin by hand."""
    rules.check_new_name(place.name)
    if place.parent.id == RECYCLE_BIN_ID:
        raise RefusalError(ns.kParaError, f"/{RECYCLE_BIN} can only contain deleted volumes")


def snapshots(txn: Transaction, file_id: int) -> Iterator[st.SnapshotRecord]:
    """A volume's, oldest first; also those that are being deleted."""
    for _, value in txn.scan(Space.SNAPSHOTS, u64(file_id)):
        yield parse(st.SnapshotRecord, value)


def taken(txn: Transaction, volume: ns.FileInfo) -> Iterator[st.SnapshotRecord]:
    """The same without one that is only prepared."""
    return (record for record in snapshots(txn, volume.id) if record.number < volume.seqNum)


def describe_snapshot(volume: ns.FileInfo, record: st.SnapshotRecord) -> ns.FileInfo:
    """A snapshot as a file that can be read: the volume as it was."""
    info = ns.FileInfo()
    info.CopyFrom(volume)
    info.fileName = f"{volume.fileName}{rules.SNAPSHOT_MARK}{record.name}"
    info.fileType = ns.INODE_SNAPSHOT_PAGEFILE
    info.length = record.length
    info.ctime = record.created_us
    info.seqNum = record.number
    info.uuid = record.uuid
    info.fileStatus = ns.kFileDeleting if record.deleting else ns.kFileCreated
    info.ClearField("newestSnapshot")
    info.ClearField("partialRollback")
    info.ClearField("rewrite")
    info.ClearField("snapshotSchedule")
    if PROMOTED in info.held:  # a failback begins with a clone of a snapshot
        info.held.remove(PROMOTED)
    if record.protected:
        info.isProtected = True
    if record.pending:
        info.pending = True
    if record.suspect:
        info.suspect = True
    if record.may_be_torn:
        info.mayBeTorn = True
    if record.block_size:
        info.logicalBlockSize = record.block_size
    for name in ("clone", "complete", "cloneSource", "cloneLength"):
        info.ClearField(name)
    if record.clone:
        info.clone = True
    return info


def _snapshot_at(txn: Transaction, place: Place, caller: Caller | None) -> ns.FileInfo | None:
    """What "volume@name" means where no volume has all of it as its name."""
    volume_name, mark, name = place.name.rpartition(rules.SNAPSHOT_MARK)
    key = file_key(place.parent.id, volume_name)
    volume = get_record(txn, Space.FILES, key, ns.FileInfo) if mark else None
    if volume is not None:
        if volume.HasField("link"):
            check_owner(volume, place.path, caller)
            why = recorded_reason(State.LINKED, full_path(txn, volume), volume, Operation.SNAPSHOT)
            raise RefusalError(ns.kNotSupported, why)
        # Every lease renewal comes here. The second, full pass finds a record with a damaged name.
        for part in (st.SnapshotRecord(name=name).SerializePartialToString(), b""):
            for _, value in txn.scan(Space.SNAPSHOTS, u64(volume.id), containing=part):
                record = parse(st.SnapshotRecord, value)
                if record.name == name and record.number < volume.seqNum and not record.deleting:
                    return describe_snapshot(volume, record)
    return None


def find(txn: Transaction, path: str, caller: Caller | None, file_id: int = 0) -> Found:
    """Follows a path to something that exists and is the caller's; a snapshot has the id of its
    volume. With ``file_id`` it must have that id. Refuses as locate does, and kFileNotExists,
    kFileIdNotMatch."""
    place = locate(txn, path, caller)
    if place.info is None:
        place = Place(place.names, place.parent, _snapshot_at(txn, place, caller))
    if place.info is None:
        raise RefusalError(ns.kFileNotExists, f"{place.path} does not exist")
    if place.info.id not in (ROOT_ID, RECYCLE_BIN_ID):
        check_owner(place.info, place.path, caller)
    if file_id and place.info.id != file_id:
        raise RefusalError(
            ns.kFileIdNotMatch, f"{place.path} has ID {place.info.id}, not {file_id}"
        )
    return Found(place.names, place.parent, place.info)


def find_volume(txn: Transaction, path: str, caller: Caller | None) -> Found:
    """As find; refuses what is not a volume (kNotSupported)."""
    found = find_readable(txn, path, caller)
    if is_snapshot(found.info):
        raise RefusalError(
            ns.kNotSupported,
            f"{found.path} is a snapshot, which is read-only; this operation requires a volume",
        )
    return found


def is_snapshot(info: ns.FileInfo) -> bool:
    return info.fileType == ns.INODE_SNAPSHOT_PAGEFILE


def find_readable(txn: Transaction, path: str, caller: Caller | None) -> Found:
    """As find; refuses what is neither a volume nor a snapshot (kNotSupported)."""
    found = find(txn, path, caller)
    if found.info.fileType == ns.INODE_DIRECTORY:
        raise RefusalError(ns.kNotSupported, f"{found.path} is a directory, not a volume")
    return found


def find_open_to_io(txn: Transaction, path: str, caller: Caller | None) -> Found:
    """As find_volume; refuses a volume in the recycle bin (kFileUnderDeleting)."""
    return _not_deleted(find_volume(txn, path, caller))


def find_open_to_reads(txn: Transaction, path: str, caller: Caller) -> Found:
    """As find_open_to_io, but also a snapshot."""
    return _not_deleted(find_readable(txn, path, caller))


def _not_deleted(found: Found) -> Found:
    if found.info.parentId == RECYCLE_BIN_ID:
        raise RefusalError(
            ns.kFileUnderDeleting, f"{found.path} is deleted; recover it before using it"
        )
    return found


def check_owner(info: ns.FileInfo, path: str, caller: Caller | None) -> None:
    if caller is not None and not caller.may_use(info.owner):
        raise RefusalError(
            ns.kOwnerAuthFail, f"{path} belongs to {info.owner!r}, not to {caller.owner!r}"
        )


def refuse_system(found: Place, what: str) -> None:
    """Refuses to change the root, the recycle bin and snapshots."""
    if found.info is not None and is_snapshot(found.info):
        raise RefusalError(
            ns.kNotSupported, f"{found.path} is a snapshot; see: copygate snapshot --help"
        )
    if found.info is not None and found.info.id in (ROOT_ID, RECYCLE_BIN_ID):
        raise RefusalError(ns.kParaError, f"{found.path} cannot be {what}")


def allocated_key(file_id: int, pool_id: int) -> bytes:
    return u64(file_id) + pool_id.to_bytes(4, "big")


def allocated(txn: Transaction, file_id: int) -> dict[int, int]:
    """Bytes in the volume's allocated segments, by logical pool."""
    return {
        int.from_bytes(key[8:], "big"): int.from_bytes(value, "big")
        for key, value in txn.scan(Space.ALLOCATED, u64(file_id))
    }


def add_allocated(txn: Transaction, file_id: int, pool_id: int, delta: int) -> None:
    key = allocated_key(file_id, pool_id)
    if add_u64(txn, Space.ALLOCATED, key, delta) == 0:
        txn.delete(Space.ALLOCATED, key)
    add_u64(txn, Space.COUNTERS, ALLOCATED_BYTES, delta)


def totals(txn: Transaction) -> tuple[int, int]:
    """Volumes outside the recycle bin, and bytes allocated to all volumes."""
    return get_u64(txn, Space.COUNTERS, VOLUMES), get_u64(txn, Space.COUNTERS, ALLOCATED_BYTES)
