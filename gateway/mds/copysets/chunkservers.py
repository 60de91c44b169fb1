# SPDX-License-Identifier: BSD-3-Clause
"""Chunkservers: who is there, and what they are told."""

import uuid as uuids
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice

from gateway.mds.copysets import changes, copysets, identity, pool, reach, topology
from gateway.mds.copysets.changes import NO_PORT, pool_of
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.store import (
    Space,
    Transaction,
    get_record,
    get_u64,
    next_ids,
    parse,
    put_record,
    u32,
)
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.proto import topology_pb2 as topo
from gateway.rpc.endpoint import written

CHUNKSERVERS_MAX = 10_000
TEXT_MAX = 4096
STEP = 64
"""Chunkservers whose records one transaction changes."""


def scan(txn: Transaction) -> list[st.ChunkserverRecord]:
    return [parse(st.ChunkserverRecord, value) for _, value in txn.scan(Space.CHUNKSERVERS)]


def servers(
    txn: Transaction, reporting: frozenset[int] | Callable[[], frozenset[int]]
) -> changes.Servers:
    """All chunkservers; ``reporting`` are those that were heard of lately."""
    hear = reporting if callable(reporting) else lambda: reporting
    return changes.Servers(lambda: {record.id: record for record in scan(txn)}, hear)


def register(
    txn: Transaction,
    request: cl.RegisterChunkserverRequest,
    *,
    copysets_per_chunkserver: int,
    reporting: frozenset[int],
    now_us: int,
    heard: identity.Heard | None = None,
    tight: Collection[int] = (),
) -> int:
    """Adds a chunkserver, or takes a new address of one that is known by its disk's uuid; returns
    its id. Makes copysets for the ones that are short of them, as soon as the zones allow.

    Refuses (INVALID_ARGUMENT) a bad address; (ALREADY_EXISTS) a disk that is in use elsewhere, and
    an address that another chunkserver uses; and what identity.py refuses.
    """
    disk = _check_registration(request)
    identity.check_cluster(txn, request)
    known = [c for c in scan(txn) if c.uuid == disk or _is_nameless(c, request)]
    if known:
        record = known[0]
        heard = heard or identity.Heard(living=reporting)
        identity.admit(record, request, heard, alone=_is_alone(txn, record))
        _take_address(txn, request, disk, reporting)
    else:
        identity.check_stranger(request)
        _take_address(txn, request, disk, reporting)
        if get_u64(txn, Space.COUNTERS, b"chunkserver_id") > CHUNKSERVERS_MAX:
            raise ClusterRefusalError("RESOURCE_EXHAUSTED", "the cluster has too many chunkservers")
        record = st.ChunkserverRecord(id=next_ids(txn, "chunkserver_id")[0], uuid=disk)
        record.used_bytes = 0
        record.registered_us = now_us
        identity.admit(record, request, identity.Heard())
        lost = get_u64(txn, Space.CHUNKSERVER_UUIDS, request.replaces.encode())
        if lost:
            record.replaces = lost
    if known and (record.ip, record.port) != (request.ip, request.port):
        copysets.tell_everybody(txn)
    _note(txn, record, request, disk)
    # For one that returns, the heartbeat decides. It also counts the chunkservers that are down.
    if copysets_per_chunkserver and not known:
        make_copysets(
            txn, pool_of(record), reporting | {record.id}, copysets_per_chunkserver, tight
        )
    return int(record.id)


def _is_alone(txn: Transaction, record: st.ChunkserverRecord) -> bool:
    """Whether no other chunkserver has its data. That can also be so in a pool whose number of
    replicas has just been raised."""
    if pool.replicas(txn, pool_of(record)) == 1:
        return True
    held = (c for c in copysets.scan(txn, pool_of(record)) if record.id in copysets.voters_of(c))
    sole = (len(copysets.voters_of(c)) == 1 and not changes.outdated_of(txn, c) for c in held)
    return next(sole, False) and all(sole)


def readmit(txn: Transaction, request: cl.RegisterChunkserverRequest, now_us: int) -> int:
    """While the store is brought up to date: takes a chunkserver that it may not know, under the id
    that it had. Refuses (UNAVAILABLE) one that had none."""
    disk = _check_registration(request)
    identity.check_cluster(txn, request)
    everyone = scan(txn)
    record = next((c for c in everyone if c.uuid == disk or _is_nameless(c, request)), None)
    if record is None:
        if not request.chunkserver_id or request.chunkserver_id in {c.id for c in everyone}:
            raise ClusterRefusalError(
                "UNAVAILABLE",
                "metadata recovery is in progress; a new chunkserver must wait until it finishes",
            )
        record = st.ChunkserverRecord(id=request.chunkserver_id, used_bytes=0, registered_us=now_us)
    identity.admit(record, request, identity.Heard())
    copysets.tell_everybody(txn)
    _note(txn, record, request, disk)
    return int(record.id)


def acquaint(
    txn: Transaction, reports: Sequence[cl.CopysetReport]
) -> Iterator[cl.CopysetAssignment]:
    """While the store is brought up to date: what a chunkserver holds, as it reports it, with the
    addresses of all others. Members that were just started find each other by them."""
    everyone = [
        cl.CopysetMember(
            member_id=c.id,
            chunkserver_id=c.id,
            address=address(c),
            learner=False,
            incarnation=c.incarnation,
        )
        for c in scan(txn)
    ]
    for report in reports:
        yield cl.CopysetAssignment(
            logical_pool_id=report.logical_pool_id,
            copyset_id=report.copyset_id,
            configuration_epoch=0,
            members=everyone,
            member_id=report.member_id,
            create=False,
        )
        everyone = []  # once is enough


def _is_nameless(record: st.ChunkserverRecord, request: cl.RegisterChunkserverRequest) -> bool:
    """Whether the record is of a chunkserver that was known by its id alone, and it is this one."""
    return not record.uuid and record.id == request.chunkserver_id


def _note(
    txn: Transaction,
    record: st.ChunkserverRecord,
    request: cl.RegisterChunkserverRequest,
    disk: str,
) -> None:
    record.ClearField("forgotten")
    record.uuid = disk
    record.ip = request.ip
    record.port = request.port
    record.data_directory = request.data_directory
    record.capacity_bytes = request.capacity_bytes
    record.knows_grants = True
    if request.zone:
        record.zone = request.zone
    if request.server:
        record.server = request.server
    topology.place(txn, record, request.pool)
    put_record(txn, Space.CHUNKSERVERS, u32(record.id), record)
    txn.put(Space.CHUNKSERVER_UUIDS, disk.encode(), u32(record.id))


def _take_address(
    txn: Transaction,
    request: cl.RegisterChunkserverRequest,
    disk: str,
    reporting: frozenset[int],
) -> None:
    """Frees the address for who registers from there: nobody can reach another one by it."""
    for other in scan(txn):
        if (other.ip, other.port) != (request.ip, request.port) or other.uuid == disk:
            continue
        if other.id in reporting:
            raise ClusterRefusalError(
                "ALREADY_EXISTS",
                f"{address(other)} is in use by chunkserver {other.id}, which has another disk",
            )
        other.port = NO_PORT
        put_record(txn, Space.CHUNKSERVERS, u32(other.id), other)
        copysets.tell_everybody(txn)


def make_copysets(
    txn: Transaction,
    pool_id: int,
    reporting: frozenset[int],
    wanted: int,
    tight: Collection[int] = (),
) -> int:
    """Makes the copysets that the chunkservers of a pool which are there are short of, some at a
    time: their next heartbeats make more. Returns how many.

    With several replicas one in the zone of a lost chunkserver gets none: it is the one to put into
    the other's place, whose copysets it then has. Disks that are ``tight`` get none either, except
    for the first copysets of the pool.
    """
    everyone = servers(txn, reporting)
    takers = {
        i: zone for i, zone in everyone.takers().items() if pool_of(everyone.records[i]) == pool_id
    }
    served: list[int] = []
    if not all(record.members for record in copysets.scan(txn, pool_id)):
        return 0  # a damaged record was made anew, and its copyset's leader has not reported yet
    if pool.replicas(txn, pool_id) > 1:
        missing = copysets.held(txn, pool_id) - takers.keys()
        lost = {everyone.zone(i) for i in missing if not everyone.records[i].retiring}
        served = [i for i, zone in takers.items() if zone in lost]
    if txn.count(Space.COPYSETS, u32(pool_id)):
        takers = {i: zone for i, zone in takers.items() if i not in tight}
    return copysets.create(txn, pool_id, takers, pool.get(txn, pool_id).copysets or wanted, served)


def _check_registration(request: cl.RegisterChunkserverRequest) -> str:
    try:
        disk = str(uuids.UUID(request.uuid))
    except ValueError as error:
        raise ClusterRefusalError("INVALID_ARGUMENT", "the disk UUID is invalid") from error
    if max(map(len, (request.data_directory, request.zone, request.server))) > TEXT_MAX:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", "the data directory path, zone or server name is too long"
        )
    reach.check_address(request.ip, request.port)
    return disk


def assignments(
    txn: Transaction, chunkserver_id: int, places: Collection[bytes]
) -> list[cl.CopysetAssignment]:
    """Of the copysets with these keys those that a chunkserver holds or has to make."""
    if not places:
        return []
    found = (get_record(txn, Space.COPYSETS, place, st.CopysetRecord) for place in places)
    records = {c.id: c for c in scan(txn)}
    addresses = {i: address(c) for i, c in records.items()}
    assigned = copysets.assignments(filter(None, found), records[chunkserver_id], addresses)
    for assignment in assigned:
        for member in assignment.members:
            member.incarnation = records[member.chunkserver_id].incarnation
    return assigned


def known(txn: Transaction, chunkserver_id: int, disk: str | None) -> st.ChunkserverRecord:
    """The record of a chunkserver that reports. Refuses (NOT_FOUND) an unknown one, and
    (FAILED_PRECONDITION) an id that belongs to another disk."""
    key = u32(chunkserver_id)
    record = get_record(txn, Space.CHUNKSERVERS, key, st.ChunkserverRecord)
    if record is None or not record.ip:
        raise ClusterRefusalError(
            "NOT_FOUND", f"there is no chunkserver {chunkserver_id}; it must register first"
        )
    if disk is not None and record.uuid != disk:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"chunkserver {chunkserver_id} has the disk {record.uuid}, not {disk[:64]}",
        )
    return record


def reporter(txn: Transaction, request: cl.HeartbeatRequest) -> st.ChunkserverRecord:
    """As known(); refuses those of other clusters and outdated processes, too (identity.py)."""
    identity.check_cluster(txn, request)
    record = known(txn, request.chunkserver_id, request.uuid)
    identity.check_heartbeat(record, request)
    return record


def choose_scrub(
    txn: Transaction,
    request: cl.StartScrubRequest,
    liveness: Liveness,
    *,
    now_ms: int,
    now_us: int,
) -> cl.StartScrubResponse:
    """Which chunkservers are to make a pass of the scrub, and the request's number. That is the
    time, so that numbers grow even if this store is lost.

    Refuses (NOT_FOUND) an unknown chunkserver, (FAILED_PRECONDITION) one that is offline or does
    not scrub, and if there is none that does.
    """
    records = {record.id: record for record in scan(txn)}
    refusals = {
        i: refusal
        for i, record in records.items()
        if (refusal := _why_not_scrub(liveness, record, now_ms)) is not None
    }
    for chunkserver_id in request.chunkserver_ids:
        if chunkserver_id not in records:
            raise ClusterRefusalError("NOT_FOUND", f"there is no chunkserver {chunkserver_id}")
        if chunkserver_id in refusals:
            raise ClusterRefusalError("FAILED_PRECONDITION", refusals[chunkserver_id])
    wanted = set(request.chunkserver_ids) or records.keys() - refusals.keys()
    if not wanted:
        why = "; ".join(refusals.values()) or "there is no chunkserver"
        raise ClusterRefusalError("FAILED_PRECONDITION", f"nothing can be scrubbed: {why}")
    number = max(now_us, *(record.scrub_request + 1 for record in records.values()))
    return cl.StartScrubResponse(request=number, chunkserver_ids=sorted(wanted))


def in_steps(ids: Iterable[int]) -> Iterator[list[int]]:
    """As many at a time as one transaction may change the records of."""
    rest = iter(ids)
    while some := list(islice(rest, STEP)):
        yield some


def ask_scrub(txn: Transaction, ids: Iterable[int], number: int) -> None:
    """Asks them for the pass; they learn of it in their next heartbeat."""
    for chunkserver_id in ids:
        record = known(txn, chunkserver_id, None)
        record.scrub_request = max(record.scrub_request, number)
        put_record(txn, Space.CHUNKSERVERS, u32(chunkserver_id), record)


def _why_not_scrub(liveness: Liveness, record: st.ChunkserverRecord, now_ms: int) -> str | None:
    if record.port == NO_PORT:
        return f"chunkserver {record.id} was replaced by another disk"
    if not liveness.is_reporting(record.id, now_ms):
        return f"chunkserver {record.id} is offline"
    scrub = liveness.seen[record.id].scrub
    if scrub is None or scrub.rate == 0:
        return f"the scrub is disabled on chunkserver {record.id} (--scrub-rate)"
    return None


def address(record: st.ChunkserverRecord) -> str:
    """Where it is, "ip:port" or "unix:/path"; empty if it has lost its address to another."""
    return written(record.ip, record.port) if record.port != NO_PORT else ""


def location(record: st.ChunkserverRecord) -> topo.ChunkServerLocation:
    return topo.ChunkServerLocation(
        chunkServerID=record.id, hostIp=record.ip, port=record.port, externalIp=record.ip
    )
