# SPDX-License-Identifier: BSD-3-Clause
"""Queries the status of a cluster and decides whether it is healthy."""

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from gateway.base import loop
from gateway.base.session import Session
from gateway.daemon import installation
from gateway.errors import AccessError
from gateway.health import (
    advice,
    daemons,
    descriptions,
    devices,
    failed_units,
    faults,
    filesystems,
    outages,
    pairs,
    planned,
    reachability,
    repair,
    restores,
    scrub,
    second_network,
    single_paths,
    volumes,
)
from gateway.health.space import CRITICAL_FRACTION, describe_space, is_critical
from gateway.health.status import (
    Chunkserver,
    ClientSession,
    CopysetCounts,
    FileService,
    MetadataServer,
    Pool,
    Space,
    Status,
    Transport,
)
from gateway.proto import cluster_pb2 as cl
from gateway.proto import pools_pb2
from gateway.proto.daemons_pb2 import DaemonStatus, FileServiceStatus
from gateway.redundancy import tolerated_failures, two_replicas_warning
from gateway.rpc.endpoint import host_of
from gateway.security.identity import Identity
from gateway.units import format_size
lazy from gateway.client.link import identity_for
lazy from gateway.health import expiry

MISSED_SHOWN = 5
NEARLY_FULL_SHOWN = 3


def status(session: Session) -> Status:
    """Returns the health, capacity, servers and clients of the cluster, as this client sees it."""
    report = session.call(cl.ClusterStatusRequest(conditions=True))
    servers = loop.wait(session.client.servers())
    identity = identity_for(session.grpc_address, session.identity)
    mds = session.mds if session.given_mds or not session.mds_grpc else None
    unreachable = reachability.probe(report, mds, servers, identity)
    found = describe(report, session.grpc_address, servers, unreachable)
    running = daemons.describe(_daemons(session), report.sessions, installation.THIS.describe())
    security, exposure = _security(report, session.grpc_address)
    warnings = (
        *exposure,
        *certificate_warnings(report, identity),
        *found.warnings,
        *daemons.warnings(running),
    )
    return replace(found, daemons=running, warnings=warnings, security=security)


def _daemons(session: Session) -> Sequence[DaemonStatus]:
    """Only administrators, monitors and servers see them."""
    with contextlib.suppress(AccessError):
        return loop.wait(session.client.daemons())
    return []


def certificate_warnings(report: cl.ClusterStatusResponse, identity: Identity | None) -> list[str]:
    """The warnings of the status that concern certificates. `identity` is the caller's."""
    if not report.security.has_authority:  # the default identity may be of another cluster
        return []
    return expiry.warnings(report, identity)


def _security(report: cl.ClusterStatusResponse, address: str) -> tuple[str, list[str]]:
    """Status.security and its warnings."""
    told = report.security
    if told.open or not report.HasField("security"):
        addresses = [address, *(server.address for server in report.chunkservers)]
        addresses += [one.report.address for one in report.file_services if one.report.open]
        if not told.uses_tcp and all(a.startswith("unix:") for a in addresses if a):
            return "local", []
        return "open", [
            "the cluster is open: any process that reaches its TCP ports can read, change and "
            "delete every volume; secure it with `copygate cluster init`"
        ]
    warnings = []
    if "any" in told.allow_plain:
        warnings.append(
            "the cluster still accepts plain connections from anywhere; when every process has "
            "an identity, run `copygate cluster secure`"
        )
    elif told.allow_plain:
        warnings.append(f"the cluster accepts plain connections from {', '.join(told.allow_plain)}")
    if not told.has_authority:
        warnings.append(
            "the metadata has no certificate authority, so no user can connect over TLS; restore "
            "a backup, or run `copygate cluster init`"
        )
    elif told.uses_tcp and not told.has_identity:
        warnings.append("the leading MDS has no identity; run `copygate join` on its machine")
    return "mixed" if told.allow_plain else "secured", warnings


def describe(
    report: cl.ClusterStatusResponse,
    address: str,
    servers_seen: Mapping[str, str],
    unreachable: reachability.Unreachable | None = None,
) -> Status:
    """Converts the report of the MDS at `address`. `servers_seen` is from MdsClient.servers().

    Without `unreachable`, the chunkservers' checks of their own addresses take its place.
    """
    servers = tuple(_chunkserver(server, unreachable) for server in report.chunkservers)
    links_only = _serves_only_links(report)
    pools = () if links_only else _pools(report, servers)
    counts = report.copysets
    file_services = tuple(map(_file_service, report.file_services))
    interrupted = restores.waiting(report)
    conditions = volumes.with_problems(report.conditions)
    found = Status(
        healthy=False,
        metadata_full=report.metadata_full or None,
        warnings=(
            *_pool_warnings(pools),
            *_disk_warnings(servers),
            *(f"{one.what}; {one.hint}" for one in devices.problems(servers)),
            *descriptions.warnings(report.descriptions),
            *(f"{one.what}; {one.hint}" for one in failed_units.problems(report)),
            *_missed(report.missed_schedules),
            *map("; ".join, restores.warnings(interrupted, conditions)),
        ),
        not_fit=report.not_fit or None,
        cluster=report.cluster_uuid or None,
        mds_grpc=address,
        metadata_servers=tuple(_metadata_server(*server) for server in servers_seen.items()),
        etcd=pairs.etcd_members(report, servers),
        version=report.version,
        volumes=report.volumes,
        allocated=report.allocated_bytes,
        replicas=report.replicas,
        zones_missing=0 if links_only else report.zones_missing,
        copysets=CopysetCounts(
            count=counts.copysets,
            leaderless=counts.leaderless,
            without_majority=counts.without_majority,
            degraded=counts.degraded,
            changing=counts.changing,
            full=counts.full,
            blocked=counts.blocked,
        ),
        repair=repair.describe(report.repair),
        damaged_records=tuple(report.damaged_records),
        chunkservers=servers,
        sessions=tuple(map(_session, report.sessions)),
        waiting_restores=interrupted,
        pools=pools,
        file_services=file_services,
        placement_faults=tuple(report.placement_faults),
        mds_unreachable=unreachable.mds if unreachable else None,
        links_only=links_only,
        planned=tuple(map(planned.describe, report.planned_stops)),
        volume_conditions=conditions,
        volume_problems=volumes.count(report.conditions, conditions),
        volumes_unchecked=report.conditions.incomplete,
        single_path_exports=single_paths.describe(report.conditions),
        second_network=second_network.describe(report.second_network),
    )
    found = replace(found, warnings=(*found.warnings, *_file_service_warnings(found)))
    found = _with_file_systems(found, report.file_services)
    problems = faults.find(found)
    found = replace(
        found,
        ready=not faults.of_cluster(found),
        faults=tuple(fault.what for fault in problems),
        expected_faults=tuple(one.what for one in problems if faults.is_expected(found, one)),
        warnings=(*found.warnings, *map("; ".join, volumes.warnings(found))),
    )
    if not found.faults:
        return replace(found, healthy=True)
    state = advice.severity(found)
    since_s = {"unavailable": counts.unavailable_since_s, "degraded": counts.degraded_since_s}
    since = scrub.iso_time(since_s.get(state, 0))
    return replace(found, state=state, since=since, next=tuple(advice.steps(found)))


def _serves_only_links(report: cl.ClusterStatusResponse) -> bool:
    has_store = report.chunkservers or not all(pool.unused for pool in report.pools)
    return report.serves_links and not has_store


def describe_pools(report: cl.ClusterStatusResponse) -> tuple[Pool, ...]:
    """Converts the pools of a report. A fault of a chunkserver or replica degrades its pool."""
    return _pools(report, [*map(_chunkserver, report.chunkservers)])


def _pools(report: cl.ClusterStatusResponse, servers: Sequence[Chunkserver]) -> tuple[Pool, ...]:
    return tuple(
        _pool(pool, [s for s in servers if s.needed and s.pool == pool.name])
        for pool in report.pools
    )


def _pool(report: pools_pb2.PoolReport, servers: Sequence[Chunkserver]) -> Pool:
    return Pool(
        name=report.name,
        id=report.id,
        state=_pool_state(report, servers),
        replicas=report.replicas,
        tolerated_failures=tolerated_failures(report.replicas, report.min_replicas),
        chunkservers=report.chunkservers,
        zones=report.zones,
        copysets=report.copysets,
        missing_replicas=report.missing_replicas,
        missing_bytes=report.missing_bytes,
        surplus_replicas=report.surplus_replicas,
        raw=report.raw_bytes,
        raw_used=report.raw_used_bytes,
        usable=report.usable_bytes,
        used=report.used_bytes,
        free=report.free_bytes,
        min_replicas=report.min_replicas or report.replicas // 2 + 1,
        sole_copies=pairs.sole_copies(report),
        needing_both=report.needing_both,
    )


def _pool_state(report: pools_pb2.PoolReport, servers: Sequence[Chunkserver]) -> str:
    if report.unused:
        return "unused"
    if report.leaderless or not report.copysets or faults.cuts_off(servers):
        return "unavailable"
    if report.full:
        return "full"
    lacking = report.degraded or report.missing_replicas or report.zones < report.replicas
    faulty = any(
        not s.online or s.unreachable or s.self_check or any(faults.of_disk(s)) for s in servers
    )
    return "degraded" if lacking or faulty or report.misplaced else "healthy"


def _chunkserver(
    server: cl.ChunkserverStatus, unreachable: reachability.Unreachable | None = None
) -> Chunkserver:
    self_check = (server.online and server.unreachable) or None
    return Chunkserver(
        id=server.id,
        address=server.address,
        data=server.data_directory,
        online=server.online,
        state=cl.ChunkserverStatus.State.Name(server.state).lower(),
        capacity=server.capacity_bytes,
        used=server.used_bytes,
        copysets=server.copysets,
        leaders=server.leaders,
        pool=server.pool or None,
        zone=server.zone,
        server=server.server or host_of(server.address),
        retiring=server.retiring,
        lagging=server.lagging,
        disk_error=server.disk_error or None,
        refused=server.refused or None,
        scrub=scrub.describe(server.scrub) if server.HasField("scrub") else None,
        space=_space(server.space, server.capacity_bytes) if server.HasField("space") else None,
        last_heartbeat_ms_ago=(
            server.last_heartbeat_ms_ago if server.HasField("last_heartbeat_ms_ago") else None
        ),
        unreachable=unreachable.chunkservers.get(server.id) if unreachable else self_check,
        self_check=self_check,
        transport=_transport(server),
        mount_point=server.disk.mount_point or None,
        devices=devices.describe(server.disk),
        given_up=server.given_up or None,
        slow=server.slow,
    )


def _transport(process: cl.ChunkserverStatus | cl.SessionStatus) -> Transport | None:
    if not process.HasField("transport"):
        return None
    told = process.transport
    return Transport(told.rdma, told.tcp, told.reason or None, told.detail or None)


def _space(space: cl.SpaceReport, capacity: int) -> Space:
    shortage = cl.SpaceReport.Shortage.Name(space.shortage).lower()
    critical = (
        is_critical(space.room_bytes, capacity)
        or space.free_inodes < CRITICAL_FRACTION * space.total_inodes
    )
    return Space(
        shortage=None if shortage == "none" else shortage,
        nearly_full=space.nearly_full,
        room=space.room_bytes,
        free_inodes=space.free_inodes if space.total_inodes else None,
        state=describe_space(space) or ("nearly full" if critical else ""),
        critical=critical,
    )


def _session(session: cl.SessionStatus) -> ClientSession:
    return ClientSession(
        volume=session.volume,
        session=session.session_id,
        client=session.client,
        host=session.process.host or None,
        program=session.process.program or None,
        pid=session.process.pid or None,
        writes=session.writes,
        opened=scrub.iso_time(session.opened_s),
        expires_in_ms=session.expires_in_ms,
        transport=_transport(session),
    )


def _metadata_server(address: str, state: str) -> MetadataServer:
    if state in {"leads", "follows"}:
        return MetadataServer(address, state, problem=None)
    return MetadataServer(address, "away", problem=state)


def _file_service(service: FileServiceStatus) -> FileService:
    report = service.report
    state = "unknown" if service.unknown else "offline"
    if service.online:
        state = "leads" if report.leads else "standby"
    is_counted = state == "leads" and report.HasField("mounts")
    return FileService(
        address=report.address,
        host=report.installation.host or None,
        data=report.data or None,
        state=state,
        problem=report.problem or None,
        open=report.open,
        needed=service.needed,
        file_systems=report.file_systems if is_counted else None,
        mounts=report.mounts if is_counted else None,
        name=report.name,
        etcd=filesystems.etcd_of(report.health.etcd) if state == "leads" else None,
    )


def _with_file_systems(found: Status, services: Sequence[FileServiceStatus]) -> Status:
    """Just after a failover the former leader can still be listed; the registered one counts."""
    systems: list[filesystems.FileSystemHealth] = []
    warnings: list[str] = []
    spaces, is_unchecked = [], False
    names = sorted({one.report.name for one in services})
    for name in names:
        members = [one for one in services if one.report.name == name]
        leaders = [one for one in members if one.online and one.report.leads]
        leader = max(leaders, key=lambda one: one.needed, default=FileServiceStatus())
        told, is_needed = leader.report.health, any(one.needed for one in members)
        systems += map(filesystems.health_of, told.file_systems)
        spaces.append(filesystems.etcd_of(told.etcd))
        warnings += filesystems.etcd_warnings(spaces[-1], filesystems.of_service(name, names))
        is_unheard = any(one.unknown for one in members)
        is_unchecked |= is_needed and (told.unchecked or is_unheard)
    return replace(
        found,
        file_systems=tuple(systems),
        file_systems_unchecked=is_unchecked,
        file_systems_etcd=max(
            filter(None, spaces), key=lambda one: (one.full, one.used / one.quota), default=None
        ),
        warnings=(*found.warnings, *filesystems.all_warnings(systems), *warnings),
    )


def _file_service_warnings(status: Status) -> Iterator[str]:
    services, of_dead_machines = status.file_services, outages.services_of(outages.find(status))
    led = {service.name for service in services if service.state == "leads"}
    needed = {service.name for service in services if service.needed}
    for service in (one for one in services if one.address not in of_dead_machines):
        name = f"{filesystems.service_title(service.name)} at {service.address}"
        if service.state == "offline" and service.name in led:
            yield f"{name} is offline: {service.problem or 'it cannot take over'}"
        elif service.state == "offline" and service.name not in needed:
            yield f"{name} is offline: {service.problem or 'it has no file systems'}"
        elif service.open and service.state != "offline":
            yield (
                f"{name} is open: any process that reaches it can list, change and delete every "
                "file; restart it with an identity"
            )


def _pool_warnings(pools: Iterable[Pool]) -> Iterator[str]:
    for pool in pools:
        if pool.state == "unused":
            yield f"pool {pool.name} has no chunkserver; a volume created in it cannot be written"
        warning = two_replicas_warning(pool.name, pool.replicas, pool.min_replicas)
        if warning and not pool.sole_copies:  # these take writes whatever the minimum
            yield warning


def _disk_warnings(servers: Iterable[Chunkserver]) -> Iterator[str]:
    needed = [server for server in servers if server.needed]
    rooms = {
        s.id: s.space.room for s in needed if s.space and s.space.nearly_full and not s.is_full
    }
    if len(rooms) > NEARLY_FULL_SHOWN:  # balancing fills the disks of a pool together
        least = format_size(min(rooms.values()))
        yield (
            f"{len(rooms)} disks are nearly full, the fullest with {least} left; see: copygate "
            "disk list"
        )
    else:
        for number, room in rooms.items():
            yield f"the disk of chunkserver {number} is nearly full: {format_size(room)} left"
    for server in needed:
        if server.scrub and server.scrub.omitted_chunks:
            yield (
                f"the last scrub of chunkserver {server.id} omitted {server.scrub.omitted_chunks} "
                f"chunks; run: copygate scrub --wait {server.id}"
            )
        if server.scrub and server.scrub.replaced_chunks:
            yield (
                f"chunkserver {server.id} replaced {server.scrub.replaced_chunks} chunks that "
                "differed from the majority, and may have served them before; its log names them"
            )
        if server.refused and server.online:
            yield f"the MDS refused a second start of chunkserver {server.id}: {server.refused}"


def _missed(schedules: Sequence[cl.MissedSchedule]) -> list[str]:
    found = [
        f"volume {missed.volume} missed a scheduled snapshot: {missed.reason}"
        for missed in schedules[:MISSED_SHOWN]
    ]
    more = len(schedules) - len(found)
    return [*found, f"{more} more volumes missed a scheduled snapshot"] if more else found
