# SPDX-License-Identifier: BSD-3-Clause
"""Chunks of segments that were given up, until they are deleted.

One record a segment. The leaders of its copysets are told its chunks in the answers to their
heartbeats, again and again until all are gone; then the record goes. Which ones are gone already is
kept in memory: after a restart they are named once more, and to delete a chunk that is not there
is done at once.

A chunkserver that has deleted some then sweeps: it asks for the rest of its share page by page.
"""

from collections import defaultdict
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from gateway.mds.copysets.pool import POOL_ID
from gateway.mds.store import Space, Transaction, parse, put_record, u64
from gateway.mds.volumes import layout, losses, rules
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

GONE = 0
"""In place of a chunk's copyset: it is deleted, or nobody knows where it is."""
CHUNKS_TOLD = 512
"""Chunks in the answer to a heartbeat."""
RECORDS_READ = 64
"""Records that are read for it, or for a page of a sweep. One transaction may delete them all."""
TIMES_TOLD = 3
"""Who deletes none of those that it was told so often is told others: its copysets may be stuck."""
PARTLY_GONE_MAX = 100_000
"""Segments of which it is remembered what is gone."""


def add(txn: Transaction, record: st.ReclaimRecord) -> None:
    """The chunks of a segment, in which nobody reads or writes any more, are to be deleted."""
    key = _prefix(record.file_id, record.volume_offset) + u64(record.segment.first_chunk)
    put_record(txn, Space.RECLAIM, key, record)


def make_anew(txn: Transaction, key: bytes) -> None:
    """Of a damaged record, from its key. Where the chunks are may not follow: they stay then, but
    nobody takes them for a volume's."""
    file_id, offset, first = (int.from_bytes(key[i : i + 8], "big") for i in (0, 8, 16))
    count = rules.CHUNKS_PER_SEGMENT if file_id else 1
    known = layout.derive(first, 0, count) if file_id else []
    segment = layout.pack(POOL_ID, known or [(first + i, GONE) for i in range(count)])
    add(txn, st.ReclaimRecord(segment=segment, file_id=file_id, volume_offset=offset))


def chunk_ids(txn: Transaction) -> Iterator[int]:
    """All that are to be deleted, and some that are."""
    for _, value in txn.scan(Space.RECLAIM, skip_damaged=True):
        for chunk_id, _ in layout.unpack(parse(st.ReclaimRecord, value).segment):
            yield chunk_id


def copysets_of(sweep: cl.Sweep) -> set[tuple[int, int]]:
    """The pools and IDs of the copysets that the chunkserver leads."""
    return {divmod(key, 1 << 32) for key in sweep.copysets}


def _prefix(file_id: int, volume_offset: int) -> bytes:
    """Of the keys of a segment: it may have been given up more than once."""
    return u64(file_id) + u64(volume_offset - volume_offset % rules.SEGMENT_SIZE)


@dataclass(slots=True)
class _Place:
    """How far in the list a chunkserver is."""

    after: bytes = b""
    times_told: int = 0


class Reclaim:
    """What chunkservers were told and did. Inside the store's transactions only, which run one
    after the other; a transaction that comes to nothing does no harm."""

    def __init__(self) -> None:
        self._gone: dict[bytes, int] = {}
        """By record: a bit for each chunk."""
        self._places: defaultdict[int, _Place] = defaultdict(_Place)

    def wanted(self, txn: Transaction, request: cl.HeartbeatRequest) -> list[cl.ChunkId]:
        """What a chunkserver has to delete now, in the copysets that it leads."""
        if next(iter(txn.scan(Space.RECLAIM, limit=1, skip_damaged=True)), None) is None:
            return []
        led = {(r.logical_pool_id, r.copyset_id) for r in request.copysets if r.leader}
        if not led:
            return []
        place = self._places[request.chunkserver_id]
        found, last = self._look(txn, led, place.after)
        if not found and place.after:
            place.after = b""
            found, last = self._look(txn, led, b"")
        place.times_told += 1
        if not found or place.times_told > TIMES_TOLD:
            place.after, place.times_told = last, 0
        return found

    def page(
        self, txn: Transaction, sweep: cl.Sweep, given_up: AbstractSet[tuple[int, int]]
    ) -> cl.ReclaimDoneResponse:
        """The next chunks of a sweep. Its position is the key of the last record that was read."""
        response, led, after = cl.ReclaimDoneResponse(), copysets_of(sweep), sweep.position
        records = txn.scan(Space.RECLAIM, after=after, limit=RECORDS_READ, skip_damaged=True)
        for key, value in list(records):
            if key not in self._gone and len(self._gone) >= PARTLY_GONE_MAX // 2:
                break  # far ahead of the others: what is deleted there might be forgotten
            record = parse(st.ReclaimRecord, value)
            response.chunks.extend(self._of(key, record, led))
            response.position = key
            self._skip_lost(txn, key, record.segment, given_up)
        return response

    def skip(
        self, txn: Transaction, chunkserver_id: int, given_up: AbstractSet[tuple[int, int]]
    ) -> None:
        """Counts the lost chunks as deleted, in the records that the chunkserver is told next."""
        after = self._places[chunkserver_id].after
        records = txn.scan(Space.RECLAIM, after=after, limit=RECORDS_READ, skip_damaged=True)
        for key, value in list(records):
            self._skip_lost(txn, key, parse(st.ReclaimRecord, value).segment, given_up)

    def _skip_lost(
        self,
        txn: Transaction,
        key: bytes,
        segment: st.SegmentRecord,
        given_up: AbstractSet[tuple[int, int]],
    ) -> None:
        if given_up and (bits := losses.chunk_bits(segment, given_up)):
            self._note(txn, key, bits, (1 << len(layout.unpack(segment))) - 1)

    def _look(
        self, txn: Transaction, led: set[tuple[int, int]], after: bytes
    ) -> tuple[list[cl.ChunkId], bytes]:
        """Chunks to delete, and the last record that was read; empty at the end of the list."""
        found: list[cl.ChunkId] = []
        records = list(txn.scan(Space.RECLAIM, after=after, limit=RECORDS_READ, skip_damaged=True))
        for key, value in records:
            chunks = list(self._of(key, parse(st.ReclaimRecord, value), led))
            if len(found) + len(chunks) > CHUNKS_TOLD:
                return found, after
            found += chunks
            after = key
        return found, after if len(records) == RECORDS_READ else b""

    def _of(
        self, key: bytes, record: st.ReclaimRecord, led: set[tuple[int, int]]
    ) -> Iterator[cl.ChunkId]:
        gone, pool_id = self._gone.get(key, 0), record.segment.logical_pool_id
        for index, (chunk_id, copyset_id) in enumerate(layout.unpack(record.segment)):
            if (pool_id, copyset_id) not in led or gone >> index & 1:
                continue
            chunk = cl.ChunkId(logical_pool_id=pool_id, copyset_id=copyset_id, chunk_id=chunk_id)
            if record.file_id:
                chunk.file_id = record.file_id
                chunk.volume_offset = record.volume_offset + index * rules.CHUNK_SIZE
            if record.epoch:
                chunk.epoch = record.epoch
            yield chunk

    def done(self, txn: Transaction, request: cl.ReclaimDoneRequest) -> None:
        """A chunkserver has deleted some."""
        self._places[request.chunkserver_id].times_told = 0
        deleted: dict[bytes, set[int]] = defaultdict(set)
        for chunk in request.chunks:
            deleted[_prefix(chunk.file_id, chunk.volume_offset)].add(chunk.chunk_id)
        for prefix, ids in deleted.items():
            for key, value in txn.scan(Space.RECLAIM, prefix, skip_damaged=True):
                chunks = layout.unpack(parse(st.ReclaimRecord, value).segment)
                bits = sum(
                    1 << i for i, (c, where) in enumerate(chunks) if c in ids or where == GONE
                )
                self._note(txn, key, bits, (1 << len(chunks)) - 1)

    def _note(self, txn: Transaction, key: bytes, bits: int, everything: int) -> None:
        gone = self._gone.pop(key, 0) | bits
        if gone == everything:
            txn.delete(Space.RECLAIM, key)
        else:
            self._gone[key] = gone
            if len(self._gone) > PARTLY_GONE_MAX:
                del self._gone[next(iter(self._gone))]
