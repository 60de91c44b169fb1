# SPDX-License-Identifier: BSD-3-Clause
"""The zones, capacity and replica count of each pool, from the table in memory."""

from collections import Counter, defaultdict
from collections.abc import Container, Iterable

from gateway.health.space import is_critical
from gateway.mds.copysets import changes, copysets, pool, survey
from gateway.mds.copysets.grants import Grant
from gateway.mds.copysets.liveness import Liveness, State
from gateway.mds.copysets.table import Copyset, CopysetTable
from gateway.proto import pools_pb2
from gateway.proto import store_pb2 as st
from gateway.redundancy import usable_bytes


def reports(
    table: CopysetTable, liveness: Liveness, now_ms: int
) -> dict[int, pools_pb2.PoolReport]:
    """The reports by pool ID, without the state of copysets and without volumes."""
    found = {
        pool_id: pools_pb2.PoolReport(
            name=pool.name_of(record),
            id=pool_id,
            replicas=record.replicas,
            min_replicas=pool.min_replicas(record),
            copysets=len(table.voters[pool_id]),
        )
        for pool_id, record in sorted(table.pools.items())
    }
    changing = (*table.misplaced, *table.with_learners, *table.pending.changes)
    for key, copyset in table.doubtful((), changing):
        report = found[copysets.place(key)[0]]
        unvoting = report.replicas - len(copyset.voters)
        missing = unvoting - len(table.outdated(key))
        report.misplaced += key in table.misplaced
        report.surplus_replicas += max(0, _members_to_be(table, key, copyset) - report.replicas)
        # Only a pair whose minimum is 1 is complete with an outdated replica.
        is_pair = (report.replicas, report.min_replicas) == (2, 1)
        report.missing_replicas += max(0, missing if is_pair else unvoting)
        if missing > 0:
            report.missing_bytes += _bytes_to_copy(table, liveness, key, missing)
    for key in table.without_open_grant():
        found[copysets.place(key)[0]].needing_both += table.grants.state(key) != Grant.HELD
    staying = defaultdict(list)
    for record in table.servers.values():
        if stays(record, liveness, now_ms):
            staying[changes.pool_of(record)].append(record)
    for pool_id, report in found.items():
        if table.pools[pool_id].has_grants and report.replicas > 1:
            report.sole_copies.extend(sole_copies(table, pool_id, liveness.responding(now_ms)))
        _add_space(report, staying[pool_id], liveness, now_ms)
        lost = (liveness.led.get(place) for place in table.given_up if place[0] == pool_id)
        lost_bytes = sum(last.stored_bytes for last in lost if last is not None)
        report.used_bytes = max(0, liveness.stored.get(pool_id, 0) - lost_bytes)
    return found


def sole_copies(
    table: CopysetTable, pool_id: int, responding: Container[int]
) -> list[pools_pb2.SoleCopy]:
    """A grant's holder counts from the moment at which it may have continued alone."""
    found: dict[tuple[str, bool], pools_pb2.SoleCopy] = {}
    for key, voters in table.voters[pool_id].items():
        grant, outdated = table.grants.records.get(key) or Grant(), table.outdated(key)
        holder = voters[0] if len(voters) == 1 else copysets.chunkserver_of(grant.holder)
        if holder not in table.servers or not (grant.holder or outdated):
            continue
        server = table.servers[holder]
        machine, online = changes.server_of(server), holder in responding and not server.disk_error
        one = found.setdefault(
            (machine, online), pools_pb2.SoleCopy(machine=machine, online=online)
        )
        one.copysets += 1
        if since_s := max(grant.outdated_s.values(), default=0):
            one.since_s = min(since_s, one.since_s or since_s)
        others = (table.servers[i] for i in {*voters, *outdated} - {holder} if i in table.servers)
        one.outdated[:] = sorted({*one.outdated, *map(changes.server_of, others)})
    return [found[group] for group in sorted(found)]


def _members_to_be(table: CopysetTable, key: bytes, copyset: Copyset) -> int:
    """Counts a replica that is still being added, and a replica that moves only once."""
    change = table.pending.changes.get(key)
    target, source = changes.ends(change) if change is not None else (0, 0)
    members = copyset.chunkservers
    return len({*members, target} - {source}) if target else len(members)


def _bytes_to_copy(table: CopysetTable, liveness: Liveness, key: bytes, missing: int) -> int:
    change, size = table.pending.changes.get(key), survey.size_of(liveness, key)
    target = changes.ends(change)[0] if change is not None else 0
    first = survey.still_to_copy(liveness, target, key) if target else size
    return first + (missing - 1) * size


def stays(record: st.ChunkserverRecord, liveness: Liveness, now_ms: int) -> bool:
    """Whether the pool can count on a chunkserver. One that is only unstable may be back soon."""
    gone = record.forgotten or record.retiring or record.disk_error
    replaced = record.port == changes.NO_PORT
    return not (gone or replaced) and liveness.state(record.id, now_ms) is not State.OFFLINE


def _add_space(
    report: pools_pb2.PoolReport,
    servers: Iterable[st.ChunkserverRecord],
    liveness: Liveness,
    now_ms: int,
) -> None:
    """The only place that decides how much a pool can take."""
    capacity: Counter[str] = Counter()
    room: Counter[str] = Counter()
    scarce: Counter[str] = Counter()
    silence_ms = min(liveness.timeout_ms, liveness.leader_timeout_ms)
    responding = liveness.responding(now_ms)
    report.free_known = True
    running = set()
    for record in servers:
        zone, presence = changes.zone_of(record), liveness.seen.get(record.id)
        report.chunkservers += 1
        capacity[zone] += presence.capacity_bytes if presence else record.capacity_bytes
        report.raw_used_bytes += presence.used_bytes if presence else record.used_bytes
        if record.id in responding:
            running.add(zone)
        if presence is None:
            report.free_known &= now_ms - liveness.started_ms >= silence_ms
        elif presence.has_room and record.id in responding:
            room[zone] += presence.room_bytes
            if is_critical(presence.room_bytes, presence.capacity_bytes):
                scarce[zone] += presence.room_bytes
    report.zones = len(capacity)
    report.raw_bytes = capacity.total()
    is_alone = len(running) == 1 and (report.min_replicas == 1 or report.sole_copies)
    needed = 1 if is_alone else report.replicas // 2 + 1
    report.usable_bytes = _fits(report, capacity, needed)
    # A full disk keeps regaining a little room, which must not limit the other disks.
    report.free_bytes = max(_fits(report, +room, needed), _fits(report, room - scarce, needed))


def _fits(report: pools_pb2.PoolReport, zones: Counter[str], needed: int) -> int:
    """Existing copysets accept writes without the zones that are full or down, while the `needed`
    number is left."""
    writable = report.copysets and len(zones) >= needed
    replicas = min(report.replicas, len(zones)) if writable else report.replicas
    return usable_bytes(zones.values(), replicas)
