# SPDX-License-Identifier: BSD-3-Clause
"""What a metadata server tells Prometheus.

What is counted as it happens (requests, commits) registers a metric of prometheus_client at
`MdsServer.page.registry`; what is known anyway is read when somebody asks, as `describe` does for
the cluster. Labels have few values: a series for each volume or copyset of a large cluster would
be more than Prometheus can hold.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from heapq import nlargest
from operator import itemgetter
from time import perf_counter

from google.protobuf.message import Message
from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.core import GaugeMetricFamily, Metric

from gateway.daemon.metrics import render
from gateway.health import expiry, health
from gateway.health.status import Pool, Status
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.service import Method, Peer, Reply

VOLUMES_SHOWN = 1000
BUCKETS_S = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 5)

_POOL_METRICS: tuple[tuple[str, str, Callable[[Pool], int]], ...] = (
    ("healthy", "1 if the pool is healthy or unused.", lambda p: p.state in {"healthy", "unused"}),
    ("replicas", "Configured number of replicas.", lambda p: p.replicas),
    ("missing_replicas", "Replicas that the copysets lack.", lambda p: p.missing_replicas),
    ("missing_zones", "Zones that still need a chunkserver.", lambda p: p.zones_missing),
    ("raw_bytes", "Total size of the disks.", lambda p: p.raw),
    ("usable_bytes", "Volume data that the empty disks would hold.", lambda p: p.usable),
    ("used_bytes", "Volume data that is stored, counting one replica.", lambda p: p.used),
    ("free_bytes", "Volume data that still fits.", lambda p: p.free),
)


def request_duration(registry: CollectorRegistry) -> Histogram:
    """For `timed`."""
    return Histogram(
        "copygate_mds_request_duration_seconds",
        "Time from receiving a request to sending the response.",
        ["method"],
        buckets=BUCKETS_S,
        registry=registry,
    )


def commit_duration(registry: CollectorRegistry) -> Histogram:
    """For the store."""
    return Histogram(
        "copygate_mds_commit_duration_seconds",
        "Time until a metadata change is durable on the server's disk or in etcd.",
        buckets=BUCKETS_S,
        registry=registry,
    )


def checksum_errors(registry: CollectorRegistry) -> Counter:
    """For the baidu_std server."""
    name = "copygate_mds_network_checksum_errors_total"
    return Counter(name, "Requests that arrived damaged.", registry=registry)


def timed(methods: Iterable[Method], duration: Histogram) -> list[Method]:
    """The same methods, and how long each takes. Those that wait for something are left out."""

    def wrap(method: Method) -> Method:
        handler = method.handler

        async def handle(request: Message, attachment: bytes, peer: Peer) -> Reply:
            began = perf_counter()
            try:
                return await handler(request, attachment, peer)
            finally:
                duration.labels(method.name).observe(perf_counter() - began)

        return replace(method, handler=handle)

    return [method if method.waits else wrap(method) for method in methods]


def leads(value: bool) -> str:
    """Whether this server leads, as text for Prometheus."""
    text = "1 if this metadata server is the leader and reports the cluster metrics."
    return render([GaugeMetricFamily("copygate_mds_leads", text, int(value))])


def describe(status: cl.ClusterStatusResponse, schedule: cl.ScheduleResponse) -> str:
    """The cluster's state, as text for Prometheus."""
    volumes, copysets = _volumes(status.sessions), _copysets(status.copysets)
    found = health.describe(status, "", {})
    return render(
        [
            *_health(found),
            *_disks(found),
            *_totals(status),
            *_certificates(status),
            volumes,
            copysets,
            *_chunkservers(status),
            *_schedulers(schedule),
        ]
    )


def _health(status: Status) -> list[Metric]:
    """The verdict of `copygate status`, and the pools."""
    found: list[Metric] = [
        GaugeMetricFamily(f"copygate_mds_{name}", text, value)
        for name, text, value in (
            ("healthy", "1 if `copygate status --check` would succeed.", int(status.healthy)),
            ("ready", "1 if `copygate status --ready` would succeed.", int(status.ready)),
            (
                "available",
                "0 if `copygate status` shows UNAVAILABLE or FULL.",
                int(status.state in {"healthy", "degraded"}),
            ),
            (
                "planned_work",
                "1 if planned work accounts for every fault of `copygate status`.",
                int(status.is_as_planned),
            ),
            (
                "file_service_available",
                "0 if a file metadata service has file systems and no leader.",
                int(not status.file_systems_wait),
            ),
            (
                "placement_faults",
                "Broken placement rules, stalled moves and failed schedulers.",
                len(status.placement_faults),
            ),
        )
    ]
    problems = GaugeMetricFamily(
        "copygate_mds_volume_problems", "Volumes that have each problem.", labels=["problem"]
    )
    if not (status.not_fit or status.volumes_unchecked):  # a 0 would claim more than is known
        for code, number in status.volume_problems.items():
            problems.add_metric([code], number)
    found.append(problems)
    for name, text, value_of in _POOL_METRICS:
        metric = GaugeMetricFamily(f"copygate_mds_pool_{name}", text, labels=["pool"])
        for pool in status.pools:
            metric.add_metric([pool.name], value_of(pool))
        found.append(metric)
    return found


def _disks(status: Status) -> list[Metric]:
    labels = ["chunkserver", "machine", "mount_point", "device", "model", "serial"]
    verdicts = GaugeMetricFamily(
        "copygate_mds_disk_health",
        "1 for the SMART verdict of each physical disk: good, worn, failing or unknown.",
        labels=[*labels, "health"],
    )
    wear = GaugeMetricFamily(
        "copygate_mds_disk_wear_ratio", "Used part of an SSD's rated endurance.", labels=labels
    )
    for server in (one for one in status.chunkservers if one.needed and one.address):
        for one in server.devices:
            values = [str(server.id), server.server, server.mount_point or "", one.name]
            values += [one.model or "", one.serial or ""]
            verdicts.add_metric([*values, one.health], 1)
            if one.wear_percent is not None:
                wear.add_metric(values, one.wear_percent / 100)
    return [verdicts, wear]


def _totals(status: cl.ClusterStatusResponse) -> list[Metric]:
    opened, damaged = {s.volume for s in status.sessions}, status.damaged_records
    missed = len(status.missed_schedules)
    values = (
        ("volumes", "Volumes outside the recycle bin.", status.volumes),
        (
            "allocated_bytes",
            "Bytes allocated to all volumes, counting one replica.",
            status.allocated_bytes,
        ),
        ("open_volumes", "Volumes that at least one client has open.", len(opened)),
        ("sessions", "Open sessions on all volumes.", len(status.sessions)),
        ("replicas", "Number of replicas in the default pool.", status.replicas),
        ("fit", "1 if the metadata store is up to date and in service.", int(not status.not_fit)),
        ("damaged_records", "Damaged records in the metadata store.", len(damaged)),
        ("missed_schedules", "Volumes whose scheduled snapshot cannot be taken.", missed),
        ("full", "1 if the metadata store is out of space.", int(bool(status.metadata_full))),
    )
    return [GaugeMetricFamily(f"copygate_mds_{name}", text, value) for name, text, value in values]


def _certificates(status: cl.ClusterStatusResponse) -> list[Metric]:
    """Without an authority, the timestamps have no series."""
    told = status.certificates
    values = (
        (
            "certificates_overdue",
            "Certificates in use that were not renewed in time.",
            told.overdue,
        ),
        (
            "authority_overdue",
            "1 if the certificate authority has to be renewed.",
            int(expiry.is_authority_ending(told)),
        ),
        (
            "certificate_expiry_timestamp_seconds",
            "When the first of the certificates in use expires.",
            told.first_expiry_s or None,
        ),
        (
            "authority_expiry_timestamp_seconds",
            "When the certificate authority expires.",
            told.authority.expires_s or None,
        ),
    )
    return [GaugeMetricFamily(f"copygate_mds_{name}", text, value) for name, text, value in values]


def _volumes(sessions: Iterable[cl.SessionStatus]) -> Metric:
    metric = GaugeMetricFamily(
        "copygate_mds_volume_allocated_bytes",
        f"Bytes allocated to each of the {VOLUMES_SHOWN} largest open volumes, counting one "
        "replica.",
        labels=["volume"],
    )
    sizes = {session.volume: session.allocated_bytes for session in sessions}
    for volume, size in nlargest(VOLUMES_SHOWN, sizes.items(), key=itemgetter(1)):
        metric.add_metric([volume], size)
    return metric


def _copysets(counted: cl.CopysetSummary) -> Metric:
    metric = GaugeMetricFamily(
        "copygate_mds_copysets",
        "Copysets by state. Unavailable copysets serve no IO.",
        labels=["state"],
    )
    healthy = counted.copysets - counted.leaderless - counted.degraded
    for state, number in (
        ("healthy", healthy),
        ("degraded", counted.degraded),
        ("unavailable", counted.leaderless),
    ):
        metric.add_metric([state], number)
    return metric


def _chunkservers(status: cl.ClusterStatusResponse) -> list[Metric]:
    states = GaugeMetricFamily(
        "copygate_mds_chunkservers", "Chunkservers by state.", labels=["state"]
    )
    counted = dict.fromkeys(("online", "unstable", "offline", "failed", "retiring"), 0)
    for server in status.chunkservers:
        counted[_state(server)] += 1
    for state, number in counted.items():
        states.add_metric([state], number)
    capacity = GaugeMetricFamily(
        "copygate_mds_capacity_bytes",
        "Total size of all chunkserver disks.",
        sum(server.capacity_bytes for server in status.chunkservers),
    )
    used = GaugeMetricFamily(
        "copygate_mds_used_bytes",
        "Bytes used on all chunkserver disks, counting all replicas.",
        sum(server.used_bytes for server in status.chunkservers),
    )
    return [states, capacity, used]


def _state(server: cl.ChunkserverStatus) -> str:
    if server.disk_error:
        return "failed"
    if server.retiring:
        return "retiring"
    return cl.ChunkserverStatus.State.Name(server.state).lower()


def _schedulers(schedule: cl.ScheduleResponse) -> list[Metric]:
    changing = GaugeMetricFamily(
        "copygate_mds_changing_copysets",
        "Copysets in which a replica is being created, moved or removed, by reason.",
        labels=["reason"],
    )
    for reason, number in schedule.changing.items():
        changing.add_metric([reason], number)
    uneven = GaugeMetricFamily(
        "copygate_mds_imbalance",
        "Largest deviation of a chunkserver in the pool from its fair load, as a fraction.",
        labels=["pool"],
    )
    for pool in schedule.pools:
        uneven.add_metric([pool.name], pool.imbalance)
    paused = GaugeMetricFamily(
        "copygate_mds_moves_paused",
        "1 if automatic creation and movement of replicas is paused.",
        schedule.paused,
    )
    return [changing, uneven, paused]
