# SPDX-License-Identifier: BSD-3-Clause
"""Backups as parents: a volume that is being restored is a clone of one.

Clients find what the volume lacks as they find it in a snapshot. Its segments are in a pool that
has no chunkservers, in one copyset, whose only member is the process that restores the volume.
"""

from gateway.mds.store import Space, Transaction, get_record, put_record, u64
from gateway.mds.store.refusal import RefusalError
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.proto import topology_pb2 as topo
from gateway.rpc.endpoint import written

POOL_ID = 0xFFFF_FFFF
NUMBER = 1
"""A source has one snapshot."""
ADDRESS_MAX = 64
NAME_MAX = 1024


def _key(source_id: int) -> bytes:
    return u64(source_id) + u64(NUMBER)


def put(txn: Transaction, source_id: int, source: st.SourceRecord) -> None:
    """Where the source is from now on. Refuses (kParaError) an address that clients cannot use."""
    if (
        not 1 <= source.port <= 0xFFFF
        or len(source.ip) > ADDRESS_MAX
        or len(source.name) > NAME_MAX
    ):
        raise RefusalError(
            ns.kParaError,
            f"{written(source.ip, source.port)} is not a valid restore source address",
        )
    record = st.ParentRecord(file_id=0, snapshot=0, source=source)
    put_record(txn, Space.PARENTS, _key(source_id), record)


def get(txn: Transaction, source_id: int) -> st.SourceRecord | None:
    record = get_record(txn, Space.PARENTS, _key(source_id), st.ParentRecord)
    return record.source if record is not None and record.HasField("source") else None


def forget(txn: Transaction, file_id: int) -> None:
    """Nobody needs it any more. Harmless if that is no source."""
    if get(txn, file_id) is not None:
        txn.delete(Space.PARENTS, _key(file_id))


def segment(
    txn: Transaction, info: ns.FileInfo, source_id: int, offset: int
) -> ns.PageFileSegment | None:
    """What the source has at an offset of the volume ``info``."""
    source = get(txn, source_id)
    if source is None or offset >= source.length:
        return None
    first, count = offset // info.chunkSize, info.segmentSize // info.chunkSize
    return ns.PageFileSegment(
        logicalPoolID=POOL_ID,
        startOffset=offset,
        segmentSize=info.segmentSize,
        chunkSize=info.chunkSize,
        chunks=[
            ns.PageFileChunkInfo(chunkID=chunk, copysetID=source_id)
            for chunk in range(first, first + count)
        ],
    )


def locate(txn: Transaction, source_id: int) -> list[topo.ChunkServerLocation]:
    """The only member of a source's copyset."""
    source = get(txn, source_id)
    if source is None:
        return []
    where = topo.ChunkServerLocation(
        chunkServerID=0, hostIp=source.ip, port=source.port, externalIp=source.ip
    )
    return [where]
