# SPDX-License-Identifier: BSD-3-Clause
"""Queries the status of a cluster and decides whether it is healthy."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from gateway.api import advice, restore_state, scrub
from gateway.api.session import Session
from gateway.api.status import (
    Chunkserver,
    ClientSession,
    CopysetCounts,
    EtcdMember,
    MetadataServer,
    Space,
    Status,
)
from gateway.chunkserver.reports import describe_space
from gateway.proto import cluster_pb2 as cl
from gateway.units import format_size

__all__ = ["MISSED_SHOWN", "Status", "describe", "status"]

MISSED_SHOWN = 5


def status(session: Session) -> Status:
    """Returns the health, capacity, servers and clients of the cluster."""
    cluster = session.cluster
    return describe(cluster.status(), session.grpc_address, cluster.servers())


def describe(
    report: cl.ClusterStatusResponse, address: str, servers_seen: Mapping[str, str]
) -> Status:
    """Converts the report of the MDS at `address`. `servers_seen` is from MdsClient.servers()."""
    servers = tuple(map(_chunkserver, report.chunkservers))
    counts = report.copysets
    restores = restore_state.waiting(report)
    resume = ("; ".join(restore_state.describe(restore)) for restore in restores)
    found = Status(
        healthy=False,
        metadata_full=report.metadata_full or None,
        warnings=(*_nearly_full(servers), *_missed(report.missed_schedules), *resume),
        not_fit=report.not_fit or None,
        cluster=report.cluster_uuid or None,
        mds_grpc=address,
        metadata_servers=tuple(_metadata_server(*server) for server in servers_seen.items()),
        etcd=tuple(EtcdMember(member.address, member.problem or None) for member in report.etcd),
        version=report.version,
        volumes=report.volumes,
        allocated=report.allocated_bytes,
        replicas=report.replicas,
        zones_missing=report.zones_missing,
        copysets=CopysetCounts(
            count=counts.copysets,
            leaderless=counts.leaderless,
            without_majority=counts.without_majority,
            degraded=counts.degraded,
            changing=counts.changing,
            full=counts.full,
        ),
        damaged_records=tuple(report.damaged_records),
        chunkservers=servers,
        sessions=tuple(map(_session, report.sessions)),
        waiting_restores=restores,
    )
    if _healthy(found):
        return replace(found, healthy=True)
    state = advice.severity(found)
    since_s = {"unavailable": counts.unavailable_since_s, "degraded": counts.degraded_since_s}
    since = scrub.iso_time(since_s.get(state, 0))
    return replace(found, state=state, since=since, next=tuple(advice.steps(found)))


def _healthy(found: Status) -> bool:
    needed = [server for server in found.chunkservers if server.needed]
    faults = (
        found.not_fit,
        found.metadata_full,
        found.damaged_records,
        found.zones_missing,
        found.copysets.leaderless,
        found.copysets.degraded,
        list(advice.keepers_away(found)),
    )
    return bool(needed) and all(map(_sound, needed)) and not any(faults)


def _sound(server: Chunkserver) -> bool:
    bad_blocks = server.scrub and server.scrub.bad_blocks
    full = server.space and server.space.shortage
    return server.online and not (server.disk_error or bad_blocks or full)


def _chunkserver(server: cl.ChunkserverStatus) -> Chunkserver:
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
        server=server.server or server.address.rpartition(":")[0],
        retiring=server.retiring,
        lagging=server.lagging,
        disk_error=server.disk_error or None,
        refused=server.refused or None,
        scrub=scrub.describe(server.scrub) if server.HasField("scrub") else None,
        space=_space(server.space) if server.HasField("space") else None,
        last_heartbeat_ms_ago=(
            server.last_heartbeat_ms_ago if server.HasField("last_heartbeat_ms_ago") else None
        ),
    )


def _space(space: cl.SpaceReport) -> Space:
    shortage = cl.SpaceReport.Shortage.Name(space.shortage).lower()
    return Space(
        shortage=None if shortage == "none" else shortage,
        nearly_full=space.nearly_full,
        room=space.room_bytes,
        free_inodes=space.free_inodes if space.total_inodes else None,
        state=describe_space(space),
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
    )


def _metadata_server(address: str, state: str) -> MetadataServer:
    if state in {"leads", "follows"}:
        return MetadataServer(address, state, problem=None)
    return MetadataServer(address, "away", problem=state)


def _nearly_full(servers: Iterable[Chunkserver]) -> list[str]:
    return [
        f"the disk of chunkserver {s.id} is nearly full: {format_size(s.space.room)} left"
        for s in servers
        if s.needed and s.space and s.space.nearly_full and not s.space.shortage
    ]


def _missed(schedules: Sequence[cl.MissedSchedule]) -> list[str]:
    found = [
        f"volume {missed.volume} missed a scheduled snapshot: {missed.reason}"
        for missed in schedules[:MISSED_SHOWN]
    ]
    more = len(schedules) - len(found)
    return [*found, f"{more} more volumes missed a scheduled snapshot"] if more else found
