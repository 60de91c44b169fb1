# SPDX-License-Identifier: BSD-3-Clause
"""What earlier versions stored, brought to the present form (gateway/mds/store/file.py)."""

from collections.abc import Callable

from gateway.mds.copysets import copysets, pool
from gateway.mds.shared import exports
from gateway.mds.store import Space, Transaction, get_record, parse, put_record, u64
from gateway.mds.volumes import layout, reclaim, rules
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st

STEP = 1000
"""Records that are changed at a time: there may be millions."""


def to_members(begin: Callable[[], Transaction]) -> None:
    """Schema 1 to 2: copysets had one replica, with no id of its own, and chunks to delete were
    listed by chunkserver. The pool keeps one replica if there are copysets. Exports did not know
    their volumes' ids."""
    txn = begin()
    records = list(copysets.scan(txn))
    number = copysets.raise_revision(txn) if records else 0
    for record in records:
        founders = list(record.chunkserver_ids)
        record.ClearField("chunkserver_ids")
        record.founders.extend(founders)
        for chunkserver_id in founders:
            record.members.add(member_id=chunkserver_id, learner=False, revision=number)
        copysets.put(txn, record)
    if records:
        pool.settle(txn, 1)
    for key, value in txn.scan(Space.RECLAIM_BEFORE_2):
        chunk = parse(cl.ChunkId, value)
        place = copysets.key(chunk.logical_pool_id, chunk.copyset_id)
        put_record(txn, Space.RECLAIM_BEFORE_4, place + u64(chunk.chunk_id), chunk)
        txn.delete(Space.RECLAIM_BEFORE_2, key)
    exports.fill_file_ids(txn)


def to_compact_segments(begin: Callable[[], Transaction]) -> None:
    """Schema 3 to 4: segments named each chunk and its copyset, and each chunk that was to be
    deleted had a record. Damaged records stay as they are."""
    for space, change in (
        (Space.SEGMENTS, _compact_segment),
        (Space.RECLAIM_BEFORE_4, _gather_reclaim),
    ):
        after: bytes | None = b""
        while after is not None:
            txn = begin()
            found = list(txn.scan(space, after=after, limit=STEP, skip_damaged=True))
            for key, value in found:
                change(txn, key, value)
            after = found[-1][0] if found else None


def _compact_segment(txn: Transaction, key: bytes, value: bytes) -> None:
    segment = parse(ns.PageFileSegment, value)
    chunks = [(chunk.chunkID, chunk.copysetID) for chunk in segment.chunks]
    put_record(txn, Space.SEGMENTS, key, layout.pack(segment.logicalPoolID, chunks))


def _gather_reclaim(txn: Transaction, key: bytes, value: bytes) -> None:
    """The chunk's whole segment was given up: what of it is deleted may be deleted again."""
    txn.delete(Space.RECLAIM_BEFORE_4, key)
    chunk = parse(cl.ChunkId, value)
    record = st.ReclaimRecord()
    if chunk.epoch:
        record.epoch = chunk.epoch
    chunks = [(chunk.chunk_id, chunk.copyset_id)]
    if chunk.file_id and chunk.HasField("volume_offset"):
        inside = chunk.volume_offset % rules.SEGMENT_SIZE
        index = inside // rules.CHUNK_SIZE
        record.file_id, record.volume_offset = chunk.file_id, chunk.volume_offset - inside
        first = chunk.chunk_id - index
        derived = layout.derive(chunk.chunk_id, index, rules.CHUNKS_PER_SEGMENT)
        if derived and derived[index] == chunks[0]:
            chunks = derived
        else:
            place = u64(record.file_id) + u64(record.volume_offset) + u64(first)
            before = get_record(txn, Space.RECLAIM, place, st.ReclaimRecord)
            known = dict(layout.unpack(before.segment) if before is not None else ()) | dict(chunks)
            ids = range(first, first + rules.CHUNKS_PER_SEGMENT)
            chunks = [(i, known.get(i, reclaim.GONE)) for i in ids]
    record.segment.CopyFrom(layout.pack(chunk.logical_pool_id, chunks))
    reclaim.add(txn, record)


UPGRADES = {1: to_members, 3: to_compact_segments}
"""By the schema that they begin with."""
