# SPDX-License-Identifier: BSD-3-Clause
"""Which cluster this is, and which start of a chunkserver's folder may take part in it.

A cluster has a uuid, made with its store, that every folder of the cluster carries. Each start of a
chunkserver has a random id, and names the one before. So the starts of a disk are a chain whose end
is known here: a folder that continues it elsewhere is an old copy, or one of two that were the
same. It stays refused however often it is started. A folder that was copied while its chunkserver
ran continues the chain rightly; it is known by its log, which has less than was heard of before,
from itself or from the leaders to which it had acknowledged more, or by the other one, which lives.
"""

import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from gateway.mds.store import Space, Transaction, get_record, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.rpc.endpoint import written

KEY = b""

# gRPC's statuses, and what gateway/client/mds.py makes of them.
OUTDATED = "DATA_LOSS"
FOREIGN = "PERMISSION_DENIED"


class Replica(NamedTuple):
    """A member of a copyset."""

    pool: int
    copyset: int
    member_id: int


class Match(NamedTuple):
    """The leader's term, and the last entry that it knows the member to have."""

    term: int
    last_index: int


@dataclass(frozen=True, slots=True)
class Heard:
    """What was heard of chunkservers lately, by their ids."""

    living: frozenset[int] = frozenset()
    """Some process of them may be alive."""
    positions: Mapping[int, int] = field(default_factory=dict)
    """The highest positions of their logs."""
    matches: Mapping[Replica, Match] = field(default_factory=dict)
    """How much of their logs the leaders of now have been told is durable."""


def _record(txn: Transaction) -> st.ClusterRecord:
    record = get_record(txn, Space.CLUSTER, KEY, st.ClusterRecord)
    assert record is not None  # noqa: S101 - settle() comes first
    return record


def cluster_uuid(txn: Transaction) -> str:
    """The cluster's uuid."""
    return _record(txn).uuid


def settle(txn: Transaction) -> str:
    """Names the cluster if its store is new, or of a version that did not; returns its uuid."""
    if get_record(txn, Space.CLUSTER, KEY, st.ClusterRecord) is None:
        put_record(txn, Space.CLUSTER, KEY, st.ClusterRecord(uuid=str(uuid.uuid4())))
    return cluster_uuid(txn)


def put_again(txn: Transaction) -> None:
    """Writes what is there."""
    put_record(txn, Space.CLUSTER, KEY, _record(txn))


def check_cluster(
    txn: Transaction, request: cl.RegisterChunkserverRequest | cl.HeartbeatRequest
) -> None:
    """Refuses (FOREIGN) a folder of another cluster."""
    ours = cluster_uuid(txn)
    if request.cluster_uuid and request.cluster_uuid != ours:
        raise ClusterRefusalError(
            FOREIGN,
            f"the data directory belongs to cluster {request.cluster_uuid[:64]}, but this MDS "
            f"serves cluster {ours}",
        )


def check_stranger(request: cl.RegisterChunkserverRequest) -> None:
    """A disk that is not known here: refuses (FOREIGN) one that holds something."""
    if not request.has_replicas:
        return
    why = (
        "the metadata is older than the data directory"
        if request.cluster_uuid
        else "the data directory belongs to another MDS"
    )
    raise ClusterRefusalError(
        FOREIGN, f"the chunkserver holds replicas but is unknown to this MDS: {why}"
    )


def admit(
    record: st.ChunkserverRecord,
    request: cl.RegisterChunkserverRequest,
    heard: Heard,
    *,
    alone: bool = False,
) -> None:
    """Notes a start of a known disk; ``alone``: nobody else has its replicas.

    Refuses (OUTDATED) an old or a doubled folder, and (ALREADY_EXISTS) one whose other process may
    be alive.
    """
    if request.HasField("start_id") and request.start_id == record.start_id:
        return  # it registers again
    if request.HasField("start_id") and record.HasField("start_id"):
        why = _outdated(record, request, heard)
        if why is not None and not alone:
            raise ClusterRefusalError(OUTDATED, why)
        if why is not None and not request.keeps:
            raise ClusterRefusalError(
                OUTDATED,
                f"{why}. No other replica exists; to continue with this data, run: "
                f"copygate rejoin {request.data_directory} --keep-data",
            )
    if _elsewhere(record, request) and record.id in heard.living:
        raise ClusterRefusalError(
            "ALREADY_EXISTS",
            f"the disk {record.uuid} is in use by chunkserver {record.id} at "
            f"{written(record.ip, record.port)}, {record.data_directory}; this data directory is a "
            "copy (if it was moved, it is admitted a few seconds after the last heartbeat from "
            "the old location)",
        )
    if not request.HasField("start_id"):
        return  # of an earlier version
    record.incarnation = max(record.incarnation, request.incarnation) + 1
    record.start_id = request.start_id
    record.place = request.place
    record.log_position = request.log_position


def _elsewhere(record: st.ChunkserverRecord, request: cl.RegisterChunkserverRequest) -> bool:
    """Whether the process that had the disk last could be alive beside this one."""
    if record.place and request.place:
        return bool(record.place != request.place)
    return record.data_directory not in {"", request.data_directory}


def _outdated(
    record: st.ChunkserverRecord, request: cl.RegisterChunkserverRequest, heard: Heard
) -> str | None:
    """What shows that the folder lacks something."""
    if request.incarnation > record.incarnation:
        return None  # this store is of a backup, and has not heard of the last starts
    if record.start_id not in request.previous_start_ids:
        return (
            f"chunkserver {record.id} has since been started elsewhere: this data directory is an "
            "outdated copy, restored from a backup or copied from another location (its last start "
            f"is number {request.incarnation}; the latest is {record.incarnation})"
        )
    known = max(record.log_position, heard.positions.get(record.id, 0))
    if request.log_position < known:
        return (
            f"the log of chunkserver {record.id} ends at {request.log_position} but had reached "
            f"{known}: the data directory is outdated, or its disk has lost data"
        )
    return _lacking(record, request.replicas, heard.matches)


def _lacking(
    record: st.ChunkserverRecord,
    replicas: Iterable[cl.ReplicaState],
    matches: Mapping[Replica, Match],
) -> str | None:
    """A replica that lacks what it had acknowledged to its leader.

    Within a term of the leader a member's log never becomes shorter. In a later one it may have
    been cut: what an earlier leader says does not count. Nor does a log that is half copied.
    """
    for replica in replicas:
        key = Replica(replica.logical_pool_id, replica.copyset_id, replica.member_id)
        match = matches.get(key)
        if match is None or replica.incomplete or match.term < replica.term:
            continue
        if match.last_index > replica.last_index:
            return (
                f"the log of copyset {key.pool}-{key.copyset} on chunkserver {record.id} ends at "
                f"entry {replica.last_index}, but it had acknowledged entry {match.last_index}: "
                "the data directory is outdated, or its disk has lost data"
            )
    return None


def check_heartbeat(record: st.ChunkserverRecord, request: cl.HeartbeatRequest) -> None:
    """Refuses (OUTDATED) a process whose disk has been started elsewhere since, and (NOT_FOUND)
    one whose start is not known here: it has to register again."""
    if not request.HasField("start_id") or request.start_id == record.start_id:
        return
    if not record.HasField("start_id") or request.incarnation > record.incarnation:
        raise ClusterRefusalError(
            "NOT_FOUND", f"this start of chunkserver {record.id} is not known; it must register"
        )
    raise ClusterRefusalError(
        OUTDATED,
        f"chunkserver {record.id} has since been started at {written(record.ip, record.port)}, "
        f"{record.data_directory}: this data directory is an outdated copy",
    )


def note_positions(txn: Transaction, positions: Mapping[int, int]) -> None:
    """Keeps how far chunkservers' logs have come, for those that come back with less."""
    for chunkserver_id, position in positions.items():
        key = u32(chunkserver_id)
        record = get_record(txn, Space.CHUNKSERVERS, key, st.ChunkserverRecord)
        if record is not None and record.log_position < position:
            record.log_position = position
            put_record(txn, Space.CHUNKSERVERS, key, record)
