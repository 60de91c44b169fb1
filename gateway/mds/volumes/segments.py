# SPDX-License-Identifier: BSD-3-Clause
"""Segments: 1 GiB of a volume each, allocated when first written as chunks spread over copysets."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from gateway.errors import StorageError
from gateway.mds.copysets import changes, pool
from gateway.mds.copysets.table import Usable
from gateway.mds.store import (
    Space,
    Transaction,
    get_record,
    next_ids,
    parse,
    put_record,
    u32,
    u64,
)
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    epochs,
    holes,
    layout,
    leases,
    parents,
    reclaim,
    rules,
    sources,
    states,
    tree,
)
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import Operation

SNAPSHOT_PROMISE_MS = 3_600_000
RECOUNT_MS = 10_000


def make(
    info: ns.FileInfo, offset: int, pool_id: int, chunks: Iterable[tuple[int, int]]
) -> ns.PageFileSegment:
    """A segment of a volume; ``chunks`` are ids and copysets."""
    segment = ns.PageFileSegment(
        logicalPoolID=pool_id,
        startOffset=offset,
        segmentSize=info.segmentSize,
        chunkSize=info.chunkSize,
    )
    add = segment.chunks.add
    for chunk, copyset in chunks:
        add(chunkID=chunk, copysetID=copyset)
    return segment


def get(txn: Transaction, info: ns.FileInfo, offset: int) -> ns.PageFileSegment | None:
    """The volume's segment at the offset."""
    record = get_record(txn, Space.SEGMENTS, segment_key(info.id, offset), st.SegmentRecord)
    if record is None:
        return None
    return make(info, offset, record.logical_pool_id, layout.unpack(record))


def put(txn: Transaction, info: ns.FileInfo, segment: ns.PageFileSegment) -> None:
    """Stores a segment of the volume."""
    chunks = [(chunk.chunkID, chunk.copysetID) for chunk in segment.chunks]
    record = layout.pack(segment.logicalPoolID, chunks)
    put_record(txn, Space.SEGMENTS, segment_key(info.id, segment.startOffset), record)


def of_volume(txn: Transaction, file_id: int) -> Iterator[tuple[int, st.SegmentRecord]]:
    """The offsets and records of the volume's segments, but for damaged ones."""
    for key, value in txn.scan(Space.SEGMENTS, u64(file_id), skip_damaged=True):
        yield offset_of(key), parse(st.SegmentRecord, value)


class NotAllocatedError(RefusalError):
    """There is no segment, nor one behind it that begins below ``until``, and there will be none
    for ``for_ms`` milliseconds. Of a clone, what is missing may be in ``parents``."""

    def __init__(
        self, offset: int, until: int, for_ms: int, inherited: Sequence[ns.ParentSegment]
    ) -> None:
        super().__init__(ns.kSegmentNotAllocated, f"the segment at {offset} is not allocated")
        self.until = until
        self.for_ms = for_ms
        self.parents = inherited


def _unallocated_until(txn: Transaction, info: ns.FileInfo, offset: int) -> int:
    """Nor is anything inherited up to there."""
    until = -(-info.length // info.segmentSize) * info.segmentSize
    for file_id in {info.id, *(place[0] for place in parents.lineage(txn, info))}:
        after = segment_key(file_id, offset)
        scan = txn.scan(Space.SEGMENTS, u64(file_id), after=after, limit=1, skip_damaged=True)
        until = min([until, *(offset_of(key) for key, _ in scan)])
    return until


def inherited(txn: Transaction, info: ns.FileInfo, offset: int) -> list[ns.ParentSegment]:
    """The segments at the offset that may have what a clone lacks, the nearest parent's first."""
    found = []
    for file_id, number in parents.lineage(txn, info):
        record = get_record(txn, Space.SEGMENTS, segment_key(file_id, offset), st.SegmentRecord)
        segment: ns.PageFileSegment | None
        if record is not None:
            segment = make(info, offset, record.logical_pool_id, layout.unpack(record))
        else:
            segment = sources.segment(txn, info, file_id, offset)
        if segment is not None:
            found.append(ns.ParentSegment(fileId=file_id, snapshot=number, segment=segment))
    return found


class Counted:
    """The volumes that check_complete() has passed lately. It takes longer the more segments a
    volume has, so a run of allocations calls it once in ``RECOUNT_MS``. Inside the store's
    transactions only. ``now_ms`` is monotonic."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._until_ms = 0
        self._file_ids: set[int] = set()

    def check(self, txn: Transaction, info: ns.FileInfo) -> None:
        if (now := self._now_ms()) >= self._until_ms:
            self._until_ms, self._file_ids = now + RECOUNT_MS, set()
        if info.id not in self._file_ids:
            check_complete(txn, info)
            self._file_ids.add(info.id)


def get_or_allocate(
    txn: Transaction,
    caller: Caller,
    request: ns.GetOrAllocateSegmentRequest,
    choose: Callable[[int], Usable | None],
    promises: holes.Promises,
    *,
    counted: Counted,
) -> tuple[ns.PageFileSegment, list[ns.ParentSegment]]:
    """The segment at an offset; made if asked for, and if the caller's epoch is not too old.
    ``choose`` says where new ones go. Of a clone, also where the rest of its data may be."""
    find = tree.find_open_to_io if request.allocateIfNotExist else tree.find_open_to_reads
    found = find(txn, request.fileName, caller)
    states.check(txn, found, Operation.LOCATE)
    info = found.info
    if request.allocateIfNotExist and request.HasField("epoch"):
        epochs.check(txn, info, request.epoch)
    rules.check_segment_offset(request.offset, info.length)
    segment = get(txn, info, request.offset)
    from_parents = inherited(txn, info, request.offset)
    if segment is not None:
        return segment, from_parents
    if not request.allocateIfNotExist:
        check_complete(txn, info)
        until = 0 if from_parents else _unallocated_until(txn, info, request.offset)
        # What is allocated later is nothing to a snapshot.
        for_ms = (
            SNAPSHOT_PROMISE_MS
            if tree.is_snapshot(info) and not info.pending
            else promises.promise(info.id, request.sessionID)
        )
        raise NotAllocatedError(request.offset, until, for_ms, from_parents)
    counted.check(txn, info)
    promises.hold(info.id, request.sessionID)
    pool_id = tree.pool_of(txn, info)
    usable = choose(pool_id)
    if usable is None:
        raise RefusalError(
            ns.kSegmentAllocateError, f"no chunkserver can accept data: {_why_none(txn, pool_id)}"
        )
    return _allocate(txn, info, request.offset, usable), from_parents


def check_complete(txn: Transaction, info: ns.FileInfo) -> None:
    """A segment whose key has been damaged is not found, and must not count as never allocated."""
    found = txn.count(Space.SEGMENTS, u64(info.id)) * info.segmentSize
    known = sum(tree.allocated(txn, info.id).values())
    if found != known:
        raise StorageError(
            f"the metadata store has records of {found} allocated bytes of "
            f"{tree.full_path(txn, info)} instead of {known}: some records are damaged",
            hint="run: copygate mds recover",
        )


def _allocate(
    txn: Transaction, info: ns.FileInfo, offset: int, usable: Usable
) -> ns.PageFileSegment:
    txn.require_space()
    count = info.segmentSize // info.chunkSize
    ids = next_ids(txn, "chunk_id", count)
    if usable.in_a_row:
        chunks = layout.derive(len(usable.ids) << layout.SPREAD_SHIFT | ids[0], 0, count)
    else:
        places = layout.place(usable.ids, ids[0] // count, count)
        chunks = list(zip(ids, places, strict=True))
    record = layout.pack(usable.pool_id, chunks)
    put_record(txn, Space.SEGMENTS, segment_key(info.id, offset), record)
    tree.add_allocated(txn, info.id, usable.pool_id, info.segmentSize)
    return make(info, offset, usable.pool_id, chunks)


def _why_none(txn: Transaction, pool_id: int) -> str:
    everyone = (parse(st.ChunkserverRecord, value) for _, value in txn.scan(Space.CHUNKSERVERS))
    servers = [server for server in everyone if changes.pool_of(server) == pool_id]
    if not servers:
        return "none has registered yet"
    if txn.count(Space.COPYSETS, u32(pool_id)):
        return "every copyset has lost its majority because of disk errors"
    replicas = pool.replicas(txn, pool_id)
    if replicas == 1:
        return "all have a disk error"
    zones = len({changes.zone_of(server) for server in servers})
    return (
        f"there are no copysets yet; {replicas} replicas need chunkservers in {replicas} zones, "
        f"but the registered chunkservers are in only {zones}"
    )


def deallocate(txn: Transaction, caller: Caller, request: ns.DeAllocateSegmentRequest) -> None:
    """Gives a segment up: its range reads as zeros, its chunks go to the list of those to
    delete, and their ids are never used again."""
    found = tree.find_open_to_io(txn, request.fileName, caller)
    states.check(txn, found, Operation.LOCATE)
    info = found.info
    if info.newestSnapshot:
        raise RefusalError(
            ns.kFileUnderSnapShot,
            f"{tree.full_path(txn, info)} has snapshots, which may need the segment",
        )
    if info.clone:
        raise RefusalError(
            ns.kFileUnderSnapShot,
            f"{tree.full_path(txn, info)} is a clone: deallocating the segment would expose "
            "its parent's data",
        )
    if request.HasField("epoch"):
        epochs.check(txn, info, request.epoch, exactly=True)
    if request.sessionID:
        leases.refuse_readers(txn, info)
    rules.check_segment_offset(request.offset, info.length)
    key = segment_key(info.id, request.offset)
    segment = get_record(txn, Space.SEGMENTS, key, st.SegmentRecord)
    if segment is None:
        raise RefusalError(
            ns.kSegmentNotAllocated, f"the segment at {request.offset} is not allocated"
        )
    _release(txn, info.id, key, segment)


def release_some(txn: Transaction, file_id: int, epoch: int, limit: int) -> int:
    """Gives up at most ``limit`` segments of a volume, of which nobody with an epoch below this one
    may write any more; returns how many."""
    found = list(txn.scan(Space.SEGMENTS, u64(file_id), limit=limit))
    for key, value in found:
        _release(txn, file_id, key, parse(st.SegmentRecord, value), epoch)
    return len(found)


def _release(
    txn: Transaction, file_id: int, key: bytes, segment: st.SegmentRecord, epoch: int = 0
) -> None:
    txn.delete(Space.SEGMENTS, key)
    tree.add_allocated(txn, file_id, segment.logical_pool_id, -rules.SEGMENT_SIZE)
    record = st.ReclaimRecord(segment=segment, file_id=file_id, volume_offset=offset_of(key))
    if epoch:
        record.epoch = epoch
    reclaim.add(txn, record)


def chunk_offsets(txn: Transaction, file_id: int, chunk_ids: Collection[int]) -> dict[int, int]:
    """Where in the volume chunks begin, bytes; those that it does not have are left out."""
    return {
        chunk_id: offset + number * rules.CHUNK_SIZE
        for offset, record in of_volume(txn, file_id)
        for number, (chunk_id, _) in enumerate(layout.unpack(record))
        if chunk_id in chunk_ids
    }


def segment_key(file_id: int, offset: int) -> bytes:
    return u64(file_id) + u64(offset)


def offset_of(key: bytes) -> int:
    """Where the segment with this key begins, bytes."""
    return int.from_bytes(key[8:], "big")
