# SPDX-License-Identifier: BSD-3-Clause
"""What operators ask for: replicas that move, leaders, chunkservers that are emptied.

Everything is checked here, and refused with a reason; changes.py carries it out. To ask again for
what is under way or done changes nothing. What concerns a whole chunkserver goes in steps
of limited size: whoever asked asks again until there is no more.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from gateway.mds.copysets import changes, copysets, grants, pool, recovery
from gateway.mds.copysets.destinations import Destinations
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.store import Space, Transaction, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

STEP = 24
"""Copysets whose change begins in one transaction, each of which changes up to four keys."""


class Progress(NamedTuple):
    """Copysets that are concerned, and whether there is more to ask for."""

    moving: int
    more: bool


def move(
    txn: Transaction,
    servers: changes.Servers,
    destinations: Destinations,
    request: cl.MoveReplicaRequest,
    now_us: int,
) -> cl.MoveReplicaResponse:
    """Begins to put one chunkserver's replica on another.

    Refuses (NOT_FOUND) an unknown copyset or chunkserver, (INVALID_ARGUMENT) what makes no sense,
    (FAILED_PRECONDITION) what cannot be now.
    """
    record = copysets.find(txn, request.logical_pool_id, request.copyset_id)
    source, target = request.source, request.target
    for chunkserver_id in (source, target):
        _check_known(servers, chunkserver_id)
    if source == target:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", "the source and the destination are the same chunkserver"
        )
    change = changes.get(txn, record)
    if change is not None:
        if changes.ends(change) == (target, source):
            return cl.MoveReplicaResponse(done=False)
        name = copysets.name(record)
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"copyset {name} is already being changed: {changes.tell(change)}; wait for the "
            f"change to finish, or cancel it: copygate copyset cancel {name}",
        )
    voters = copysets.voters_of(record)
    if target in voters and source not in (*voters, *changes.outdated_of(txn, record)):
        return cl.MoveReplicaResponse(done=True)
    _check_members(txn, record, source, target)
    _check_equal(servers, destinations, record, source)
    destinations.grant(record, source, target)
    changes.begin(txn, record, (target, source), st.ChangeRecord.ASKED, now_us)
    return cl.MoveReplicaResponse(done=False)


def _check_members(
    txn: Transaction, record: st.CopysetRecord, source: int, target: int | None
) -> None:
    what = f"copyset {copysets.name(record)}"
    voters = copysets.voters_of(record)
    if source not in (*voters, *changes.outdated_of(txn, record)):
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"chunkserver {source} has no replica of {what}; its members are {_listed(voters)}",
        )
    if target in copysets.chunkservers_of(record):
        raise ClusterRefusalError(
            "INVALID_ARGUMENT", f"chunkserver {target} already has a replica of {what}"
        )


def _check_equal(
    servers: changes.Servers, destinations: Destinations, record: st.CopysetRecord, source: int
) -> None:
    place = record.logical_pool_id, record.copyset_id
    has_disk = not servers.records[source].disk_error
    if has_disk and destinations.liveness.differs(source, place, destinations.now_ms):
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"the replicas of copyset {copysets.name(record)} differ, and chunkserver {source} may "
            "have the right one; resolve that first, see: copygate status",
        )


def _listed(chunkserver_ids: list[int]) -> str:
    return ", ".join(map(str, chunkserver_ids))


def cancel(txn: Transaction, pool_id: int, copyset_id: int) -> None:
    """Undoes a change: what was to be added goes again. Refuses (NOT_FOUND) if there is none,
    (FAILED_PRECONDITION) if the new member votes already."""
    record = copysets.find(txn, pool_id, copyset_id)
    change = changes.get(txn, record)
    if change is None:
        raise ClusterRefusalError(
            "NOT_FOUND", f"the members of copyset {copysets.name(record)} are not being changed"
        )
    if not changes.cancel(txn, record, change):
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"cannot cancel the move: the new replica of copyset {copysets.name(record)} is "
            "already a voting member",
        )


def check_transfer(
    txn: Transaction, servers: changes.Servers, request: cl.TransferLeaderRequest
) -> st.MemberRecord:
    """The member that is to lead. Refuses as move does."""
    record = copysets.find(txn, request.logical_pool_id, request.copyset_id)
    _check_known(servers, request.target)
    member = copysets.member_at(record, request.target)
    if member is None or member.learner:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"chunkserver {request.target} is not a voting member of copyset "
            f"{copysets.name(record)}; its members are {_listed(copysets.voters_of(record))}",
        )
    if request.target not in servers.reporting:
        raise ClusterRefusalError("FAILED_PRECONDITION", f"chunkserver {request.target} is offline")
    return member


def retire(
    txn: Transaction,
    servers: changes.Servers,
    destinations: Destinations,
    request: cl.RetireChunkserverRequest,
    now_us: int,
) -> Progress:
    """Begins to empty a chunkserver, a step at a time, if all of it can be. Refuses as move does,
    and if there is nowhere to go.

    A copyset whose majority is lost, all of it retired, goes on with the replica that is left if
    that cannot lack an acknowledged write; otherwise that is refused (see recovery.force).
    """
    source = request.chunkserver_id
    _check_known(servers, source)
    target = request.target if request.HasField("target") else None
    if target is not None:
        _check_known(servers, target)
        if target == source:
            raise ClusterRefusalError("INVALID_ARGUMENT", "a chunkserver cannot replace itself")
    record = servers.records[source]
    record.retiring = True
    _put_server(txn, record)
    held = [c for c in copysets.scan(txn) if source in copysets.chunkservers_of(c)]
    begin: list[Callable[[], None]] = []
    # The largest first: the small ones fit into the space that remains.
    for copyset in sorted(held, key=destinations.size, reverse=True):
        change = changes.get(txn, copyset)
        if change is not None and copysets.chunkserver_of(change.survivor) not in (0, source):
            continue  # the survivor goes on alone: the others are given up
        survivor = _survivor(txn, servers, destinations.liveness, copyset)
        if survivor is not None:
            if change is None or change.survivor != survivor.member_id:
                begin.append(partial(recovery.begin, txn, copyset, survivor, now_us))
            continue
        if change is not None:
            continue  # asked for before, or it has its turn after that (schedulers/recover.py)
        if len(copysets.voters_of(copyset)) > pool.replicas(txn, copyset.logical_pool_id):
            continue  # it has a replica too many, which the scheduler removes first
        if source not in (*copysets.voters_of(copyset), *changes.outdated_of(txn, copyset)):
            continue  # a stray, which goes when its leader reports
        # The balancer may have given a new disk some of these copysets already.
        destination = destinations.instead_of(copyset, source, target)
        _check_members(txn, copyset, source, destination)
        _check_equal(servers, destinations, copyset, source)
        ends = (destinations.grant(copyset, source, destination), source)
        begin.append(partial(changes.begin, txn, copyset, ends, st.ChangeRecord.LEAVING, now_us))
    for one in begin[:STEP]:
        one()
    return Progress(len(held), len(begin) > STEP)


def take_place(
    txn: Transaction,
    servers: changes.Servers,
    destinations: Destinations,
    chunkserver_id: int,
    now_us: int,
) -> Progress:
    """Begins to give a chunkserver the replicas of the one in whose place it came, a step at a
    time. Refuses as retire does."""
    record = servers.records[chunkserver_id]
    request = cl.RetireChunkserverRequest(chunkserver_id=record.replaces, target=chunkserver_id)
    progress = retire(txn, servers, destinations, request, now_us)
    if not progress.more:
        record.ClearField("replaces")
        _put_server(txn, record)
    return progress


def _survivor(
    txn: Transaction, servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord
) -> recovery.Survivor | None:
    """Who goes on alone in a copyset that lost its majority for good: chunkservers that were
    retired and whose place another disk has taken."""
    found = recovery.survivor(servers, liveness, record)
    if found is None or not all(
        servers.records[i].retiring and servers.records[i].port == changes.NO_PORT
        for i in found.lost
    ):
        return None
    of_pool, voters = pool.get(txn, record.logical_pool_id), len(copysets.voters_of(record))
    grant = grants.get(txn, copysets.key(record.logical_pool_id, record.copyset_id))
    is_free = grant is not None and (
        grant.state == grants.Grant.OPEN or grant.holder == found.member_id
    )
    if is_free and pool.gives_grants(of_pool):
        return None  # the survivor asks for the grant
    # A majority can have committed entries after the leader's last report.
    if found.missing != 0 or 2 * len(found.lost) > voters or not pool.may_force(of_pool, voters):
        name = copysets.name(record)
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"chunkservers {_listed(list(found.lost))} are lost, and with them the majority of "
            f"copyset {name}; the surviving replica may lack acknowledged writes. To continue "
            f"with it, run: copygate copyset force {name}",
        )
    return found


def keep(txn: Transaction, servers: changes.Servers, chunkserver_id: int) -> Progress:
    """Ends retire, a step at a time: what has not gone stays."""
    _check_known(servers, chunkserver_id)
    record = servers.records[chunkserver_id]
    record.retiring = False
    _put_server(txn, record)
    cancelled = 0
    for change in changes.scan(txn):
        if cancelled == STEP:
            return Progress(cancelled, more=True)
        if change.add and changes.ends(change)[1] == chunkserver_id:
            copyset = copysets.find(txn, change.logical_pool_id, change.copyset_id)
            cancelled += changes.cancel(txn, copyset, change)
    return Progress(cancelled, more=False)


def forget(txn: Transaction, servers: changes.Servers, chunkserver_id: int) -> None:
    """An empty chunkserver that is gone for good is not shown any more. Its id and its disk stay
    known: should it come back after all, what it holds is old."""
    _check_known(servers, chunkserver_id)
    record = servers.records[chunkserver_id]
    held = sum(chunkserver_id in copysets.chunkservers_of(c) for c in copysets.scan(txn))
    if held or chunkserver_id in servers.reporting:
        why = (
            f"still has {held} copysets; run: copygate retire {chunkserver_id}"
            if held
            else "is running; stop it first"
        )
        raise ClusterRefusalError(
            "FAILED_PRECONDITION", f"cannot forget chunkserver {chunkserver_id}: it {why}"
        )
    record.retiring = True
    record.forgotten = True
    _put_server(txn, record)


def _put_server(txn: Transaction, record: st.ChunkserverRecord) -> None:
    put_record(txn, Space.CHUNKSERVERS, u32(record.id), record)


def _check_known(servers: changes.Servers, chunkserver_id: int) -> None:
    if chunkserver_id not in servers.records:
        raise ClusterRefusalError("NOT_FOUND", f"there is no chunkserver {chunkserver_id}")
