# SPDX-License-Identifier: BSD-3-Clause
"""Which chunks a segment has and in which copysets they are, in few bytes. Pure."""

from collections.abc import Sequence

from gateway.mds.volumes.rules import CHUNKS_PER_SEGMENT
from gateway.proto import store_pb2 as st

SPREAD_SHIFT = 40
"""A chunk's id is a number that is counted up, and above 40 bits over how many copysets its segment
is spread, in rounds: 1, 2 and so on up to that one. 0: over others (some were not usable)."""


def place(copysets: Sequence[int], start: int, count: int) -> list[int]:
    """The copysets of ``count`` chunks: round-robin from ``start``."""
    return [copysets[(start + i) % len(copysets)] for i in range(count)]


def number_of(chunk_id: int) -> int:
    """The part of a chunk's id that is counted up."""
    return chunk_id & ((1 << SPREAD_SHIFT) - 1)


def derive(chunk_id: int, index: int, count: int) -> list[tuple[int, int]]:
    """Ids and copysets of all ``count`` chunks of a segment, from one of them, the ``index``-th;
    none if they do not follow from it."""
    spread = chunk_id >> SPREAD_SHIFT
    first = number_of(chunk_id) - index
    if not spread:
        return []
    chosen = place(range(1, spread + 1), first // count, count)
    return [(spread << SPREAD_SHIFT | first + i, copyset) for i, copyset in enumerate(chosen)]


def rotation(record: st.SegmentRecord) -> tuple[int, int]:
    """For a record without copysets: its first chunk's copyset, and how many are used in turn."""
    spread = record.first_chunk >> SPREAD_SHIFT
    return number_of(record.first_chunk) // CHUNKS_PER_SEGMENT % spread + 1, spread


def pack(pool_id: int, chunks: Sequence[tuple[int, int]]) -> st.SegmentRecord:
    """A segment of these chunks, ids and copysets: what follows from the first id is left out."""
    first = chunks[0][0]
    record = st.SegmentRecord(logical_pool_id=pool_id, first_chunk=first)
    if list(chunks) != derive(first, 0, CHUNKS_PER_SEGMENT):
        record.copysets.extend(copyset for _, copyset in chunks)
        if any(chunk != first + i for i, (chunk, _) in enumerate(chunks)):
            record.chunks.extend(chunk for chunk, _ in chunks)
    return record


def unpack(record: st.SegmentRecord) -> list[tuple[int, int]]:
    """The ids and copysets of a segment's chunks."""
    if not record.copysets:
        return derive(record.first_chunk, 0, CHUNKS_PER_SEGMENT)
    first = record.first_chunk
    ids = record.chunks or range(first, first + len(record.copysets))
    return list(zip(ids, record.copysets, strict=True))
