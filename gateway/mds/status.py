# SPDX-License-Identifier: BSD-3-Clause
"""The cluster as operators see it."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import islice

from gateway.errors import NoSpaceError
from gateway.mds.copysets import (
    changes,
    chunkservers,
    copysets,
    grants,
    identity,
    placement,
    pool,
    pool_report,
    repair,
)
from gateway.mds.copysets.lag import Lags
from gateway.mds.copysets.liveness import Leader, Liveness, State
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.doors.context import Context
from gateway.mds.store import Space, Transaction, get_record
from gateway.mds.volumes import parents, provisioned, segments, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import pools_pb2
from gateway.proto import store_pb2 as st

CLONES_LISTED = 20
"""Clones and snapshots of clones that a status lists for each bad block."""
_POLL_MS, _FIRST_REPORTS_MS = 200, 4000


@dataclass(frozen=True, slots=True)
class _View:
    """What the description of a copyset is made from."""

    servers: changes.Servers
    pools: Mapping[int, st.PoolRecord]
    online: frozenset[int]
    awaited: frozenset[int]
    stopped: Mapping[tuple[int, int], list[int]]
    leaders: Mapping[tuple[int, int], Leader]
    lags: Lags
    starting: bool
    """Nobody is known to be offline yet."""
    waiting: frozenset[tuple[int, int]]


def _awaited(servers: changes.Servers, liveness: Liveness, now_ms: int) -> frozenset[int]:
    """The chunkservers that count towards a majority, including those that only just fell silent.
    A copyset without a majority is one that an operator may force."""
    return frozenset(
        i
        for i in (liveness.reporting(now_ms) | servers.reporting).intersection(servers.records)
        if servers.records[i].port != changes.NO_PORT and not servers.records[i].disk_error
    )


def _stopped(liveness: Liveness) -> dict[tuple[int, int], list[int]]:
    """By copyset: the chunkservers whose replica has stopped, because its log lost an entry."""
    found = defaultdict(list)
    for i, presence in list(liveness.seen.items()):
        for place in presence.silent:
            found[place].append(i)
    return found


def _view(txn: Transaction, liveness: Liveness, now_ms: int) -> _View:
    servers = chunkservers.servers(txn, liveness.responding(now_ms))
    return _View(
        servers,
        {p.logical_pool_id: p for p in pool.scan(txn)},
        servers.reporting,
        _awaited(servers, liveness, now_ms),
        _stopped(liveness),
        liveness.leaders(now_ms, servers.reporting),
        liveness.lags,
        starting=liveness.unknown_ms(now_ms) > 0,
        waiting=liveness.waiting(now_ms),
    )


def describe(
    txn: Transaction, request: cl.ListCopysetsRequest, liveness: Liveness, now_ms: int
) -> cl.ListCopysetsResponse:
    """The copysets that the request names."""
    view = _view(txn, liveness, now_ms)
    response = cl.ListCopysetsResponse()
    records = copysets.scan(txn)
    if request.changing:
        keys = [key for key, _ in txn.scan(Space.CHANGES)]
        found = (get_record(txn, Space.COPYSETS, key, st.CopysetRecord) for key in keys)
        records = filter(None, found)
    for record in records:
        key = (record.logical_pool_id, record.copyset_id)
        if request.HasField("copyset_id") and key != (
            request.logical_pool_id,
            request.copyset_id,
        ):
            continue
        if request.HasField(
            "chunkserver_id"
        ) and request.chunkserver_id not in copysets.chunkservers_of(record):
            continue
        described = _copyset(txn, view, record)
        if leader := view.leaders.get(key):
            seen_ms = liveness.seen[leader.chunkserver_id].seen_ms
            described.reported_ms_ago = max(0, now_ms - seen_ms)
        response.copysets.append(described)
    return response


def _copyset(txn: Transaction, view: _View, record: st.CopysetRecord) -> cl.CopysetStatus:
    leader = view.leaders.get((record.logical_pool_id, record.copyset_id))
    report = leader.report if leader is not None else None
    members = [_member(view, record, m, report) for m in record.members]
    described = cl.CopysetStatus(
        logical_pool_id=record.logical_pool_id,
        copyset_id=record.copyset_id,
        state=_state(members, view, view.pools[record.logical_pool_id].replicas, report),
        configuration_epoch=record.configuration_epoch,
        members=members,
    )
    if (record.logical_pool_id, record.copyset_id) in view.waiting:
        described.state = cl.CopysetStatus.DEGRADED
    if report is not None:
        voters = [m for m in members if not m.learner]
        online = [m.chunkserver_id for m in voters if m.online]
        place = (record.logical_pool_id, record.copyset_id)
        if _is_blocked(view.lags, place, online, copysets.majority(voters)):
            described.state, described.blocked = cl.CopysetStatus.LEADERLESS, True
        described.term = report.term
        described.last_index = report.last_index
        described.applied_index = report.applied_index
    change = changes.get(txn, record)
    if change is not None:
        target = view.servers.records.get(changes.ends(change)[0])
        made = changes.is_made(target, record, change)
        stage, _ = changes.next_step(change, report, made=made, may_copy=True)
        described.change.CopyFrom(
            cl.ChangeStatus(
                add=copysets.chunkserver_of(change.add),
                remove=copysets.chunkserver_of(change.remove),
                stage=stage or cl.ChangeStatus.REMOVING,
                asked_s=change.asked_us // 1_000_000,
                reason=cl.ChangeStatus.Reason.ValueType(change.reason),
            )
        )
    if (of_pool := view.pools[record.logical_pool_id]).has_grants:
        _add_grant(txn, of_pool, described)
    return described


def _add_grant(txn: Transaction, of_pool: st.PoolRecord, described: cl.CopysetStatus) -> None:
    """Agrees with CopysetTable.without_open_grant."""
    grant = grants.get(txn, copysets.key(described.logical_pool_id, described.copyset_id))
    state = "MISSING" if grant is None else grants.Grant.State.Name(grant.state)
    described.grant = cl.CopysetStatus.Grant.Value(state if of_pool.continues_alone else "CLOSED")
    if grant is not None and grant.holder:
        described.holder = copysets.chunkserver_of(grant.holder)
    is_sound = state == "OPEN" or (state == "CLOSED" and described.HasField("change"))
    is_pair = of_pool.continues_alone and sum(not m.learner for m in described.members) == 2
    if is_pair and not is_sound and described.state == cl.CopysetStatus.HEALTHY:
        described.state = cl.CopysetStatus.DEGRADED


def _member(
    view: _View,
    record: st.CopysetRecord,
    member: st.MemberRecord,
    report: cl.CopysetReport | None,
) -> cl.MemberStatus:
    chunkserver_id = copysets.chunkserver_of(member.member_id)
    server = view.servers.records[chunkserver_id]
    described = cl.MemberStatus(
        member_id=member.member_id,
        chunkserver_id=chunkserver_id,
        address=chunkservers.address(server),
        zone=changes.zone_of(server),
        learner=member.learner,
        online=chunkserver_id in view.online and not server.disk_error,
        leader=report is not None and report.member_id == member.member_id,
        copying=False,
        lagging=chunkserver_id in view.stopped.get((record.logical_pool_id, record.copyset_id), ()),
    )
    if report is None or described.leader:
        return described
    for progress in report.progress:
        if progress.member_id == member.member_id:
            described.behind = max(0, report.last_index - progress.match_index)
            described.copying = progress.copying
            if progress.HasField("heard_ms_ago"):
                described.heard_ms_ago = progress.heard_ms_ago
    lags = view.lags.of((record.logical_pool_id, record.copyset_id))
    described.lagging |= any(lag.is_late and lag.chunkserver == chunkserver_id for lag in lags)
    return described


def _is_blocked(lags: Lags, place: tuple[int, int], online: Collection[int], majority: int) -> bool:
    """Whether enough voters are online, but too few of them acknowledge the leader's entries."""
    halted = sum(lag.is_halted and lag.chunkserver in online for lag in lags.of(place))
    return len(online) - halted < majority <= len(online)


def _state(
    members: list[cl.MemberStatus], view: _View, replicas: int, report: cl.CopysetReport | None
) -> cl.CopysetStatus.State.ValueType:
    voters = [m for m in members if not m.learner]
    majority = copysets.majority(voters)
    if not view.starting and sum(m.chunkserver_id in view.awaited for m in voters) < majority:
        return cl.CopysetStatus.NO_MAJORITY
    if report is None or sum(m.online for m in voters) < majority:
        return cl.CopysetStatus.LEADERLESS
    if len(voters) < replicas or any(not m.online or m.lagging for m in voters):
        return cl.CopysetStatus.DEGRADED
    return cl.CopysetStatus.HEALTHY


@dataclass(slots=True)
class _Counts:
    """What the summary of all copysets says, and of each chunkserver's."""

    summary: cl.CopysetSummary
    leading: Mapping[int, int]
    lagging: Counter[int]
    pools: Mapping[int, Counter[str]]
    """The numbers of the summary, by pool."""
    repair: cl.RepairStatus


def _count(
    servers: changes.Servers, liveness: Liveness, now_ms: int, table: CopysetTable
) -> _Counts:
    """As _copyset judges them, for all. Most are well: only those are looked at of which a member
    or the leader may not be."""
    leads = liveness.leads(now_ms, servers.reporting)
    presences = {i: liveness.seen[i] for i in leads}
    full = {i for i, presence in list(liveness.seen.items()) if not presence.has_room}
    records, reporting = servers.records, servers.reporting
    away = {i for i, server in records.items() if i not in reporting or server.disk_error}
    late = {
        copysets.key(*place): members
        for i, presence in presences.items()
        for place, members in presence.late.items()
        if place in leads[i]
    }
    for place, stopped in _stopped(liveness).items():
        key = copysets.key(*place)
        late[key] = list({*late.get(key, ()), *stopped})
    led = sum(map(len, leads.values()))
    leaderless = () if led == len(table) else table.without(set().union(*leads.values()))
    lagging: Counter[int] = Counter()
    pools: defaultdict[int, Counter[str]] = defaultdict(Counter)
    orphans = frozenset(leaderless)
    awaited = _awaited(servers, liveness, now_ms) if away else reporting
    ungranted = frozenset(table.without_open_grant())
    waiting = liveness.waiting(now_ms)
    doubtful = list(table.doubtful(away | full, (*orphans, *late, *ungranted)))
    for key, copyset in doubtful:
        numbers = pools[copysets.place(key)[0]]
        behind = late.get(key, ())
        lagging.update(i for i in behind if i in copyset.chunkservers)
        voters = copyset.voters
        majority = copysets.majority(voters)
        online = [i for i in voters if i not in away]
        there = len(online)
        # One full disk is enough if another member is away.
        able = online if there >= majority else voters
        numbers["full"] += sum(i not in full for i in able) < majority
        if there and copysets.place(key) in waiting:
            numbers["degraded"] += 1
        elif there < majority or key in orphans:
            numbers["leaderless"] += 1
            numbers["without_majority"] += sum(i in awaited for i in voters) < majority
        elif behind and _is_blocked(liveness.lags, copysets.place(key), online, majority):
            numbers.update(("leaderless", "blocked"))
        elif (
            there < len(voters)
            or len(voters) < table.replicas(key)
            or any(i in behind for i in voters)
            or key in ungranted
        ):
            numbers["degraded"] += 1
    names = ("copysets", "leaderless", "without_majority", "degraded", "full", "blocked")
    total = sum(pools.values(), Counter(copysets=len(table)))
    summary = cl.CopysetSummary(changing=0, **{name: total[name] for name in names})
    leading = {i: len(places) for i, places in leads.items()}
    with_leader = (one for one in doubtful if one[0] not in orphans)
    repairs = repair.report(table, liveness, now_ms, with_leader, away)
    return _Counts(summary, leading, lagging, pools, repairs)


class Since:
    """When copysets ceased to be well."""

    def __init__(self) -> None:
        self._unavailable_s = self._degraded_s = 0

    def note(self, counted: cl.CopysetSummary, now_s: int) -> None:
        """Takes in how they are, and adds since when."""
        worse = counted.leaderless > 0
        self._unavailable_s = (self._unavailable_s or now_s) if worse else 0
        self._degraded_s = (self._degraded_s or now_s) if worse or counted.degraded else 0
        counted.unavailable_since_s = self._unavailable_s
        counted.degraded_since_s = self._degraded_s


def summary(
    txn: Transaction, liveness: Liveness, now_ms: int, table: CopysetTable
) -> cl.CopysetSummary:
    """How the copysets are."""
    servers = chunkservers.servers(txn, liveness.responding(now_ms))
    return _count(servers, liveness, now_ms, table).summary


async def await_first_reports(context: Context) -> None:
    """After a failover, a copyset would seem to be down until its chunkservers have reported."""
    liveness = context.liveness
    left_ms = liveness.started_ms + _FIRST_REPORTS_MS - context.now_ms()
    for _ in range(0, left_ms if context.config.etcd else 0, _POLL_MS):
        counted = await context.store.run(
            lambda txn: summary(txn, liveness, context.now_ms(), context.table)
        )
        if not (counted.leaderless or counted.degraded):
            return
        await asyncio.sleep(_POLL_MS / 1000)


def status(
    txn: Transaction,
    liveness: Liveness,
    now_ms: int,
    table: CopysetTable,
    used: provisioned.UsedPools,
) -> cl.ClusterStatusResponse:
    """The whole cluster; sessions and version are added by the caller."""
    volumes, allocated = tree.totals(txn)
    servers = changes.Servers(
        lambda: dict(sorted(table.servers.items())), lambda: liveness.responding(now_ms)
    )
    replicas = pool.replicas(txn)
    counts, held = _count(servers, liveness, now_ms, table), table.held()
    counts.summary.changing = txn.count(Space.CHANGES)
    names = {p.logical_pool_id: pool.name_of(p) for p in pool.scan(txn)}
    zones = {
        zone
        for i, zone in servers.takers().items()
        if changes.pool_of(servers.records[i]) == pool.POOL_ID
    }
    response = cl.ClusterStatusResponse(
        volumes=volumes,
        allocated_bytes=allocated,
        version="",
        replicas=replicas,
        copysets=counts.summary,
        repair=counts.repair,
        zones_missing=0 if counts.summary.copysets else placement.missing_zones(zones, replicas),
        pools=_pools(txn, pool_report.reports(table, liveness, now_ms), counts, used),
        cluster_uuid=identity.cluster_uuid(txn),
    )
    try:
        txn.require_space()
    except NoSpaceError as error:
        response.metadata_full = str(error)
    for record in servers.records.values():
        if record.forgotten:
            continue
        presence = liveness.seen.get(record.id)
        state = liveness.state(record.id, now_ms)
        if record.id in servers.reporting:
            state = State.ONLINE
        elif state is State.ONLINE:
            state = State.UNSTABLE
        line = response.chunkservers.add(
            id=record.id,
            address=chunkservers.address(record),
            data_directory=record.data_directory,
            online=record.id in servers.reporting,
            capacity_bytes=presence.capacity_bytes if presence else record.capacity_bytes,
            used_bytes=presence.used_bytes if presence else record.used_bytes,
            copysets=len(held.get(record.id, ())),
            leaders=counts.leading.get(record.id, 0),
            zone=changes.zone_of(record),
            server=changes.server_of(record),
            pool=names.get(changes.pool_of(record)),
            retiring=record.retiring,
            lagging=counts.lagging[record.id],
            uuid=record.uuid,
            state=_standing(record, bool(held.get(record.id)), state),
        )
        if record.disk_error:
            line.disk_error = record.disk_error
        refusal = liveness.refusal(record.uuid, now_ms)
        if refusal is not None and not record.retiring:
            line.refused = refusal
        if presence is not None:
            line.last_heartbeat_ms_ago = max(0, now_ms - presence.seen_ms)
            if presence.scrub is not None:
                line.scrub.CopyFrom(presence.scrub)
            if presence.space is not None:
                line.space.CopyFrom(presence.space)
            if presence.transport is not None and line.online:
                line.transport.CopyFrom(presence.transport)
            line.metrics = presence.metrics
            line.unreachable = presence.unreachable
            line.slow = presence.disk_pace == cl.PACE_SLOW
    return response


def _pools(
    txn: Transaction,
    reports: Mapping[int, pools_pb2.PoolReport],
    counts: _Counts,
    used_pools: provisioned.UsedPools,
) -> list[pools_pb2.PoolReport]:
    for pool_id, report in reports.items():
        numbers = counts.pools.get(pool_id, Counter())
        report.leaderless, report.degraded = numbers["leaderless"], numbers["degraded"]
        report.full = numbers["full"]
    empty = [report for report in reports.values() if not (report.chunkservers or report.copysets)]
    used = used_pools.names(txn) if empty else set()
    for report in empty:
        report.unused = report.name not in used
    return list(reports.values())


def _standing(
    record: st.ChunkserverRecord, holds: bool, state: State
) -> cl.ChunkserverStatus.State.ValueType:
    if record.disk_error or (record.retiring and not holds):
        return cl.ChunkserverStatus.RETIRED
    return cl.ChunkserverStatus.State.Value(state.name)


def locate_bad_blocks(txn: Transaction, response: cl.ClusterStatusResponse) -> None:
    """Says of bad blocks and differing chunks in which volume they are and where in it."""
    bad = [(line.scrub, b) for line in response.chunkservers for b in line.scrub.bad]
    differing = [chunk for line in response.chunkservers for chunk in line.scrub.differing]
    if not bad and not differing:
        return
    wanted = {b.chunk_id for _, b in bad} | {chunk.chunk_id for chunk in differing}
    volumes = tree.by_id(txn, {b.file_id for _, b in bad} | {c.file_id for c in differing})
    places: dict[int, int] = {}
    for file_id, (_, info) in volumes.items():
        if not info.stripeUnit:  # the blocks of a striped chunk lie all over its segment
            places |= segments.chunk_offsets(txn, file_id, wanted)
    for chunk in differing:
        if chunk.file_id in volumes:
            chunk.volume = volumes[chunk.file_id][0]
        if chunk.chunk_id in places:
            chunk.volume_offset = places[chunk.chunk_id] + chunk.offset
    for scrub, b in bad:
        if b.HasField("offset") and b.chunk_id in places:
            b.volume_offset = places[b.chunk_id] + b.offset
        if b.file_id in volumes:
            b.volume, info = volumes[b.file_id]
            holders = [
                snapshot
                for snapshot in tree.taken(txn, info)
                if b.shown_first <= snapshot.number < b.shown_end and not snapshot.deleting
            ]
            b.snapshots.extend(snapshot.name for snapshot in holders)
            clones = (c for s in holders for c in parents.descendants(txn, (info.id, s.number)))
            for clone in islice(clones, CLONES_LISTED):
                _add_inherited(txn, scrub, b, clone)


def _add_inherited(
    txn: Transaction, scrub: cl.ScrubReport, bad: cl.BadBlock, clone: parents.Place
) -> None:
    """Lists the block again for a clone or its snapshot: with a path, but with no file ID."""
    file_id, number = clone
    for path, info in tree.by_id(txn, [file_id]).values():
        names = [s.name for s in tree.taken(txn, info) if s.number == number and not s.deleting]
        if names or not number:
            entry = scrub.bad.add()
            entry.CopyFrom(bad)
            entry.file_id, entry.volume, entry.snapshots[:] = 0, path, names
            entry.shown_first, entry.shown_end = number, number + 1 if number else 0
