# SPDX-License-Identifier: BSD-3-Clause
"""Pages of a volume's segment map, which a client loads so that it can do IO without the MDS."""

from gateway.mds.store import Space, Transaction, parse, u32, u64
from gateway.mds.volumes import epochs, layout, parents, rules, segments, sources, states, tree
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volume_rules import Operation

PAGE_MAX = 512
"""Segments in a page, those of a clone's parents included."""
WITNESS_CANDIDATES = 16
"""The witness is one of the pool's oldest copysets, which every new writer has to fence."""


def page(
    txn: Transaction, caller: Caller, request: ns.ListSegmentsRequest
) -> ns.ListSegmentsResponse:
    """The segments from ``request.first`` on. Refuses (kEpochTooOld) a writer that is fenced."""
    found = tree.find_open_to_reads(txn, request.fileName, caller)
    states.check(txn, found, Operation.LOCATE)
    info = found.info
    if request.HasField("epoch"):
        epochs.check(txn, info, request.epoch, exactly=True)
    response = ns.ListSegmentsResponse(statusCode=ns.kOK, end=request.first)
    if not request.limit:
        return response
    total = -(-info.length // info.segmentSize)
    places = [(info.id, 0), *parents.lineage(txn, info)]
    limit = max(1, min(request.limit, PAGE_MAX) // len(places))
    listed = [_list(txn, place, request.first, limit) for place in places]
    # A volume that fills its share may have more segments, so the page ends with its last one.
    end = min([total, *(some[-1].index + 1 for some in listed if len(some) == limit)])
    response.end = max(end, request.first)
    response.last = end == total
    if sum(segment.index < end for segment in listed[0]) < end - request.first:
        segments.check_complete(txn, info)
    in_page = (segment for some in listed for segment in some if segment.index < end)
    response.segments.extend(sorted(in_page, key=lambda segment: segment.index))
    _name_witness(txn, info, response)
    return response


def _list(txn: Transaction, place: parents.Place, first: int, limit: int) -> list[ns.ListedSegment]:
    file_id, snapshot = place
    if (source := sources.get(txn, file_id)) is not None:
        end = min(first + limit, -(-source.length // rules.SEGMENT_SIZE))
        records = [(index, _of_source(file_id, index)) for index in range(first, end)]
    else:
        after = segments.segment_key(file_id, (first - 1) * rules.SEGMENT_SIZE) if first else None
        records = [
            (segments.offset_of(key) // rules.SEGMENT_SIZE, parse(st.SegmentRecord, value))
            for key, value in txn.scan(Space.SEGMENTS, u64(file_id), after=after, limit=limit)
        ]
    listed = []
    for index, record in records:
        segment = ns.ListedSegment(
            index=index, logicalPoolID=record.logical_pool_id, firstChunk=record.first_chunk
        )
        if record.copysets:
            segment.copysets.extend(record.copysets)
            segment.chunks.extend(record.chunks)
        else:
            segment.firstCopyset, segment.spread = layout.rotation(record)
        if snapshot:
            segment.fileId, segment.snapshot = place
        listed.append(segment)
    return listed


def _of_source(source_id: int, index: int) -> st.SegmentRecord:
    return st.SegmentRecord(
        logical_pool_id=sources.POOL_ID,
        first_chunk=index * rules.CHUNKS_PER_SEGMENT,
        copysets=[source_id] * rules.CHUNKS_PER_SEGMENT,
    )


def _name_witness(txn: Transaction, info: ns.FileInfo, response: ns.ListSegmentsResponse) -> None:
    pool_id = tree.pool_of(txn, info)
    found = txn.scan(Space.COPYSETS, u32(pool_id), limit=WITNESS_CANDIDATES, skip_damaged=True)
    if keys := [key for key, value in found if not parse(st.CopysetRecord, value).given_up]:
        response.witnessPool = pool_id
        response.witnessCopyset = int.from_bytes(keys[info.id % len(keys)][4:], "big")
