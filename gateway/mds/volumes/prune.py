# SPDX-License-Identifier: BSD-3-Clause
"""The chunks of a volume forget what was kept for deleted snapshots.

The leaders of their copysets are told in the answers to their heartbeats, as for chunks to delete
(reclaim.py): some segments of a volume at a time, again and again until all of their chunks have;
then the next ones. How far that is, is a record; what is done behind it is kept in memory, and is
done again after a restart, which does no harm.

A chunkserver that has done some then sweeps: it asks for the rest of its share page by page, and
waits neither for heartbeats nor for the other chunkservers.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet

from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.volumes import layout, losses, parents, rules, tree
from gateway.mds.volumes.reclaim import copysets_of
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

CHUNKS_TOLD = 512
"""Chunks in the answer to a heartbeat."""
VOLUMES_READ = 16
"""Volumes that are looked at for it, whose chunks are told of at a time."""
SEGMENTS_READ = 32
"""Segments of each."""
PAGE_SEGMENTS = 256
PAGE_CHUNKS = 4096
"""A page of a sweep ends at either limit."""
ADVANCE_READS = 128
"""Times that SEGMENTS_READ are read in one transaction to find how far a prune is done."""

_Places = dict[int, int]


def begin(txn: Transaction, info: ns.FileInfo, deleted: list[int]) -> None:
    """Has the chunks forget these snapshots; the volume's other ones stay."""
    left = [record.number for record in tree.taken(txn, info) if not record.deleting]
    record = st.PruneRecord(seq_num=info.seqNum, snapshots=left, deleted=deleted, done_below=0)
    _go_on(txn, info.id, record)


def progress(txn: Transaction, info: ns.FileInfo) -> int:
    """How far the volume's is, per cent of its length."""
    record = get_record(txn, Space.PRUNES, u64(info.id), st.PruneRecord)
    return min(99, 100 * record.done_below // info.length) if record is not None else 0


def _go_on(txn: Transaction, file_id: int, record: st.PruneRecord) -> None:
    """Stores the record; or ends it when the volume has no segments behind what is done."""
    if next(_segments(txn, file_id, record.done_below, 1), None) is not None:
        put_record(txn, Space.PRUNES, u64(file_id), record)
        return
    for number in record.deleted:
        txn.delete(Space.SNAPSHOTS, u64(file_id) + u64(number))
        parents.unlink(txn, (file_id, number))
    txn.delete(Space.PRUNES, u64(file_id))


def _segments(
    txn: Transaction, file_id: int, start: int, limit: int
) -> Iterator[tuple[int, st.SegmentRecord]]:
    """Offsets and records of a volume's segments from an offset on."""
    after = u64(file_id) + u64(start - 1) if start else u64(file_id)
    for key, value in txn.scan(
        Space.SEGMENTS, u64(file_id), after=after, limit=limit, skip_damaged=True
    ):
        yield int.from_bytes(key[8:], "big"), parse(st.SegmentRecord, value)


class Prune:
    """What chunkservers were told and did. Inside the store's transactions only, which run one
    after the other; a transaction that comes to nothing does no harm."""

    def __init__(self) -> None:
        self._done: defaultdict[tuple[int, int], _Places] = defaultdict(dict)
        """By volume and its number when the prune began, then by segment: a bit for each chunk."""
        self._after: dict[int, bytes] = {}
        """By chunkserver: the volume behind which the next answer begins."""
        self._behind: set[tuple[int, int]] = set()
        """Keys of `_done` whose record may lag behind what is done."""

    def wanted(self, txn: Transaction, request: cl.HeartbeatRequest) -> list[cl.VersionPrune]:
        """What a chunkserver has to do now, in the copysets that it leads."""
        for file_id, seq_num in list(self._behind)[:1]:
            self._advance(txn, file_id, seq_num)
        records = self._next(txn, request.chunkserver_id)
        if not records:
            self._done.clear()
            return []
        led = {(r.logical_pool_id, r.copyset_id) for r in request.copysets if r.leader}
        found: list[cl.VersionPrune] = []
        room = CHUNKS_TOLD
        for key, value in records.items():
            file_id, record = int.from_bytes(key, "big"), parse(st.PruneRecord, value)
            told = cl.VersionPrune(seq_num=record.seq_num, snapshots=record.snapshots)
            segments = _segments(txn, file_id, record.done_below, SEGMENTS_READ)
            for chunk in self._left(file_id, record, segments, led):
                if not room:
                    break
                told.chunks.append(chunk)
                room -= 1
            if told.chunks:
                found.append(told)
            self._after[request.chunkserver_id] = key
            if not room:
                break
        return found

    def page(
        self, txn: Transaction, sweep: cl.Sweep, given_up: AbstractSet[tuple[int, int]]
    ) -> cl.PruneDoneResponse:
        """The next chunks of a sweep. Its position is a volume's ID and an offset in the volume."""
        first = int.from_bytes(sweep.position[:8], "big")
        after = u64(first - 1) if first else None
        found = next(txn.scan(Space.PRUNES, after=after, limit=1, skip_damaged=True), None)
        if found is None:
            return cl.PruneDoneResponse()
        file_id, record = int.from_bytes(found[0], "big"), parse(st.PruneRecord, found[1])
        start = int.from_bytes(sweep.position[8:16], "big") if file_id == first else 0
        led, done = copysets_of(sweep), self._done[file_id, record.seq_num]
        response = cl.PruneDoneResponse(position=u64(file_id + 1))
        told = response.prunes.add(seq_num=record.seq_num, snapshots=record.snapshots)
        segments = _segments(txn, file_id, max(start, record.done_below), PAGE_SEGMENTS)
        for offset, segment in segments:
            if given_up:
                done[offset] = done.get(offset, 0) | losses.chunk_bits(segment, given_up)
            told.chunks.extend(self._left(file_id, record, [(offset, segment)], led))
            response.position = u64(file_id) + u64(offset + rules.SEGMENT_SIZE)
            if len(told.chunks) >= PAGE_CHUNKS:
                break
        return response

    def skip(
        self, txn: Transaction, chunkserver_id: int, given_up: AbstractSet[tuple[int, int]]
    ) -> None:
        """Counts the lost chunks as done, in the volumes that the chunkserver is told next."""
        for key, value in self._next(txn, chunkserver_id).items():
            file_id, record = int.from_bytes(key, "big"), parse(st.PruneRecord, value)
            done = self._done[file_id, record.seq_num]
            for offset, segment in _segments(txn, file_id, record.done_below, SEGMENTS_READ):
                done[offset] = done.get(offset, 0) | losses.chunk_bits(segment, given_up)
            self._advance(txn, file_id, record.seq_num)

    def _next(self, txn: Transaction, chunkserver_id: int) -> dict[bytes, bytes]:
        """Some records; all come in turn, so that none is held up by one that cannot be done."""
        after = self._after.get(chunkserver_id, b"")
        found = dict(txn.scan(Space.PRUNES, after=after, limit=VOLUMES_READ, skip_damaged=True))
        if after and len(found) < VOLUMES_READ:
            more = VOLUMES_READ - len(found)
            found |= dict(txn.scan(Space.PRUNES, limit=more, skip_damaged=True))
        return found

    def _left(
        self,
        file_id: int,
        record: st.PruneRecord,
        segments: Iterable[tuple[int, st.SegmentRecord]],
        led: set[tuple[int, int]],
    ) -> Iterator[cl.ChunkId]:
        done = self._done[file_id, record.seq_num]
        for offset, segment in segments:
            pool_id, bits = segment.logical_pool_id, done.get(offset, 0)
            for index, (chunk_id, copyset_id) in enumerate(layout.unpack(segment)):
                if (pool_id, copyset_id) in led and not bits >> index & 1:
                    yield cl.ChunkId(
                        logical_pool_id=pool_id,
                        copyset_id=copyset_id,
                        chunk_id=chunk_id,
                        file_id=file_id,
                        volume_offset=offset + index * rules.CHUNK_SIZE,
                    )

    def done(self, txn: Transaction, request: cl.PruneDoneRequest) -> None:
        """A chunkserver has done some."""
        for told in request.done:
            for chunk in told.chunks:
                segment, inside = divmod(chunk.volume_offset, rules.SEGMENT_SIZE)
                places = self._done[chunk.file_id, told.seq_num]
                offset = segment * rules.SEGMENT_SIZE
                places[offset] = places.get(offset, 0) | 1 << inside // rules.CHUNK_SIZE
            for file_id in {chunk.file_id for chunk in told.chunks}:
                self._advance(txn, file_id, told.seq_num)

    def _advance(self, txn: Transaction, file_id: int, seq_num: int) -> None:
        self._behind.discard((file_id, seq_num))
        record = get_record(txn, Space.PRUNES, u64(file_id), st.PruneRecord)
        if record is None or record.seq_num != seq_num:
            self._done.pop((file_id, seq_num), None)
            return
        places, before = self._done[file_id, seq_num], record.done_below
        for _ in range(ADVANCE_READS):
            if not _pass_done(txn, file_id, record, places):
                break
        else:
            self._behind.add((file_id, seq_num))
        if record.done_below != before:
            _go_on(txn, file_id, record)


def _pass_done(txn: Transaction, file_id: int, record: st.PruneRecord, places: _Places) -> bool:
    """Moves `done_below` past some segments that are done. Returns whether more may follow."""
    everything, before = (1 << rules.CHUNKS_PER_SEGMENT) - 1, record.done_below
    for offset, _ in _segments(txn, file_id, before, SEGMENTS_READ):
        if places.get(offset, 0) != everything:
            return False
        del places[offset]
        record.done_below = offset + rules.SEGMENT_SIZE
    return record.done_below != before
