# SPDX-License-Identifier: BSD-3-Clause
"""Copysets that lost replicas for good: a survivor goes on alone, and missing replicas are made.

Without a majority of its members a copyset stands still. If they are lost for good, an operator
says so (`force`): the most complete replica that is left becomes the only member, and what others
had acknowledged without it is gone. From then on, as for every copyset that has fewer replicas than
it should, new ones are made where there is room (gateway/mds/schedulers).

A copyset of which no replica is left is given up: IO to its chunks fails from then on.
"""

from dataclasses import dataclass, replace

from gateway.mds.copysets import changes, copysets, grants, pool
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.store import Space, Transaction, put_record, u32
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st


@dataclass(frozen=True, slots=True)
class Survivor:
    """The replica that goes on alone. ``missing`` entries of its log were reported by the last
    leader and are not there; None: no leader has reported since this server started."""

    member_id: int
    lost: tuple[int, ...]
    missing: int | None


def survivor(
    servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord, *, spare: int = 0
) -> Survivor | None:
    """Who would go on if those that are offline never came back; None: a majority is there, or
    nobody. ``spare`` of the online voters may have been removed without a report of it."""
    voters = copysets.voters_of(record)
    there = [i for i in voters if i in servers.reporting and not servers.records[i].disk_error]
    if len(there) - spare > (len(voters) - spare) // 2:
        return None
    key = (record.logical_pool_id, record.copyset_id)
    found = {i: r for i in there if (r := liveness.seen[i].report(key)) is not None}
    if not found:
        return None
    best = max(found, key=lambda i: (found[i].last_index, found[i].applied_index))
    leader = liveness.led.get(key)
    return Survivor(
        member_id=found[best].member_id,
        lost=tuple(i for i in voters if i not in there),
        missing=max(0, leader.last_index - found[best].last_index) if leader is not None else None,
    )


def _outdated_survivor(
    servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord
) -> Survivor | None:
    """The learner with the newest complete state, if there is one."""
    key, found = (record.logical_pool_id, record.copyset_id), []
    for member in record.members:
        i = copysets.chunkserver_of(member.member_id)
        is_online = i in servers.reporting and not servers.records[i].disk_error
        report = liveness.seen[i].report(key) if is_online else None
        if report is None or report.member_id != member.member_id:
            continue
        has_state = report.last_index > 0 or member.member_id in record.founders
        if has_state:
            found.append(report)
    if not found:
        return None
    best, leader = max(found, key=lambda r: (r.last_term, r.last_index)), liveness.led.get(key)
    missing = max(0, leader.last_index - best.last_index) if leader is not None else None
    return Survivor(best.member_id, tuple(copysets.voters_of(record)), missing)


def _unusable(
    servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord
) -> frozenset[int]:
    """The working chunkservers whose replica is half-copied or has stopped."""
    key = (record.logical_pool_id, record.copyset_id)
    return frozenset(
        i
        for i in servers.reporting.intersection(copysets.chunkservers_of(record))
        if (report := liveness.seen[i].report(key)) is not None
        and (report.incomplete or report.silent)
        and not servers.records[i].disk_error
    )


def force(
    txn: Transaction,
    servers: changes.Servers,
    liveness: Liveness,
    request: cl.ForceCopysetRequest,
    now_us: int,
) -> cl.ForceCopysetResponse:
    """Lets the survivor of a copyset go on alone; with ``request.look`` only tells who that is.

    Gives the copyset up if no replica is left. Refuses (NOT_FOUND) an unknown copyset,
    (FAILED_PRECONDITION) one that has a majority or whose replicas may return.
    """
    record = copysets.find(txn, request.logical_pool_id, request.copyset_id)
    name = copysets.name(record)
    voters = copysets.voters_of(record)
    has_grants = pool.get(txn, record.logical_pool_id).has_grants
    # With grants the other replicas are dismissed at once, so the survivor has to be usable.
    unusable = _unusable(servers, liveness, record) if has_grants else frozenset()
    usable = servers.reporting - unusable
    servers = replace(servers, hear=lambda: usable)
    has_voter = any(i in servers.reporting and not servers.records[i].disk_error for i in voters)
    found = _outdated_survivor(servers, liveness, record) if has_grants and not has_voter else None
    if not has_voter and found is None:
        _check_survivor(request, name, 0)
        _check_lost(servers, liveness, record, confirmed=request.give_up)
        if not request.look:
            copysets.give_up(txn, record)
            for i in set(voters) - unusable:
                servers.records[i].retiring = True
                put_record(txn, Space.CHUNKSERVERS, u32(i), servers.records[i])
        return cl.ForceCopysetResponse(survivor=0, lost=voters)
    spare = _maybe_removed(txn, servers, liveness, record)
    found = found or survivor(servers, liveness, record, spare=spare)
    if found is None:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"copyset {name} has a majority of its members and does not need to be forced",
        )
    _check_survivor(request, name, copysets.chunkserver_of(found.member_id))
    grant = grants.get(txn, copysets.key(record.logical_pool_id, record.copyset_id))
    if not request.look:
        begin(txn, record, found, now_us)
        if has_grants:
            _dismiss_others(txn, liveness, record, found.member_id)
    return cl.ForceCopysetResponse(
        survivor=copysets.chunkserver_of(found.member_id),
        lost=found.lost,
        missing=found.missing,
        outdated_s=grant.outdated_s.get(found.member_id) if grant is not None else None,
    )


def _dismiss_others(
    txn: Transaction, liveness: Liveness, record: st.CopysetRecord, member_id: int
) -> None:
    """A lost member that returns could commit alone, so the decision must not wait for a report."""
    place = (record.logical_pool_id, record.copyset_id)
    report = liveness.seen[copysets.chunkserver_of(member_id)].report(place)
    assert report is not None  # noqa: S101 - the survivor was chosen by it
    copysets.keep_only(txn, record, member_id)
    grants.Slot(txn, copysets.key(*place)).force(member_id, report.term)


def _check_survivor(request: cl.ForceCopysetRequest, name: str, chunkserver: int) -> None:
    if request.HasField("if_survivor") and request.if_survivor != chunkserver:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"another replica of copyset {name} would survive now; run the command again",
        )


def _check_lost(
    servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord, *, confirmed: bool
) -> None:
    """Refuses to give up a copyset whose chunkservers may only be switched off."""
    key, name = (record.logical_pool_id, record.copyset_id), copysets.name(record)
    voters = (servers.records[i] for i in copysets.voters_of(record))
    if not confirmed and not all(s.retiring and s.port == changes.NO_PORT for s in voters):
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"no usable replica of copyset {name} is online: start a chunkserver that has one, or "
            "use --give-up if all of them are permanently lost",
        )
    if record.members:
        return
    # A metadata recovery found only its ID, so every known chunkserver has to deny having it.
    own = [i for i, s in servers.records.items() if changes.pool_of(s) == key[0] and not s.retiring]
    if doubtful := [i for i in own if i not in servers.reporting or liveness.seen[i].report(key)]:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"the members of copyset {name} are unknown, and chunkserver {doubtful[0]} may have a "
            "replica; start its other chunkservers, or retire the lost ones",
        )


def _maybe_removed(
    txn: Transaction, servers: changes.Servers, liveness: Liveness, record: st.CopysetRecord
) -> bool:
    """Whether a removal may have cost the copyset its leader. A removal takes effect when it is
    logged, and the record follows only when it is committed."""
    change, key = changes.get(txn, record), (record.logical_pool_id, record.copyset_id)
    if change is None or not change.remove:
        return False
    there = servers.reporting.intersection(copysets.voters_of(record))
    return not any((report := liveness.seen[i].report(key)) and report.leader for i in there)


def begin(txn: Transaction, record: st.CopysetRecord, found: Survivor, now_us: int) -> None:
    """The survivor is told in the answers to its heartbeats. Takes the place of any other change,
    which cannot go on."""
    before = changes.get(txn, record)
    if before is not None and any(m.member_id == before.add and m.pending for m in record.members):
        copysets.drop_member(txn, record, before.add)
    changes.put(
        txn,
        st.ChangeRecord(
            logical_pool_id=record.logical_pool_id,
            copyset_id=record.copyset_id,
            add=0,
            remove=0,
            survivor=found.member_id,
            asked_us=now_us,
        ),
    )
