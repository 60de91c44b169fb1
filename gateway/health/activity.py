# SPDX-License-Identifier: BSD-3-Clause
"""The recent IO of a cluster, and the load of each volume."""

from dataclasses import dataclass
from datetime import UTC, datetime

from gateway.base.session import Session
from gateway.errors import UnsupportedError
from gateway.proto.cluster_pb2 import ActivityReport, ClusterStatusRequest


@dataclass(frozen=True, slots=True)
class Sample:
    """The averages of the step that ends at `time`. Bandwidths are in bytes per second."""

    time: datetime
    read_iops: float
    write_iops: float
    read_bandwidth: float
    write_bandwidth: float
    read_latency_us: float | None
    """None without reads."""
    write_latency_us: float | None


@dataclass(frozen=True, slots=True)
class Activity:
    """Consecutive samples, oldest first. There are none from before the MDS began to lead."""

    step_s: int
    samples: tuple[Sample, ...]


@dataclass(frozen=True, slots=True)
class VolumeLoad:
    """The IO of all clients of a volume or snapshot. Bandwidths are in bytes per second."""

    volume: str
    iops: float
    read_iops: float
    write_iops: float
    bandwidth: int
    read_bandwidth: int
    write_bandwidth: int
    latency_us: float | None
    """The average. None without requests."""
    read_latency_us: float | None
    write_latency_us: float | None


def volume_load(session: Session) -> list[VolumeLoad]:
    """The open volumes within the caller's scope, by falling IOPS. Raises UnsupportedError."""
    response = session.call(ClusterStatusRequest(activity_only=True, load=True))
    if not response.activity.HasField("load"):
        raise UnsupportedError(
            "the metadata server does not record the load of volumes",
            hint="upgrade the metadata servers",
        )
    found = (_load(one.volume, one.per_second) for one in response.activity.load.volumes)
    return sorted(found, key=lambda one: (-one.iops, one.volume))


def _load(volume: str, rates: ActivityReport.Step) -> VolumeLoad:
    return VolumeLoad(
        volume=volume,
        iops=round(rates.reads + rates.writes, 2),
        read_iops=round(rates.reads, 2),
        write_iops=round(rates.writes, 2),
        bandwidth=round(rates.read_bytes + rates.write_bytes),
        read_bandwidth=round(rates.read_bytes),
        write_bandwidth=round(rates.write_bytes),
        latency_us=latency_us(rates.read_ns + rates.write_ns, rates.reads + rates.writes),
        read_latency_us=latency_us(rates.read_ns, rates.reads),
        write_latency_us=latency_us(rates.write_ns, rates.writes),
    )


def format_latency(microseconds: float | None) -> str:
    """Such as "250 µs" or "1.5 ms", or "-" without requests."""
    if microseconds is None:
        return "-"
    return f"{microseconds:.0f} µs" if microseconds < 1000 else f"{microseconds / 1000:,.1f} ms"


def recent_activity(session: Session) -> Activity:
    """Raises UnsupportedError if the MDS is CurveBS's or of an earlier release."""
    response = session.call(ClusterStatusRequest(activity_only=True))
    if not response.HasField("activity"):
        raise UnsupportedError(
            "the metadata server does not record IO activity", hint="upgrade the metadata servers"
        )
    report, step_s = response.activity, response.activity.step_s
    samples = tuple(
        Sample(
            time=datetime.fromtimestamp(report.end_s + index * step_s, UTC),
            read_iops=round(step.reads / step_s, 2),
            write_iops=round(step.writes / step_s, 2),
            read_bandwidth=round(step.read_bytes / step_s),
            write_bandwidth=round(step.write_bytes / step_s),
            read_latency_us=latency_us(step.read_ns, step.reads),
            write_latency_us=latency_us(step.write_ns, step.writes),
        )
        for index, step in enumerate(report.steps, 1 - len(report.steps))
    )
    return Activity(step_s, samples)


def latency_us(total_ns: float, requests: float) -> float | None:
    """The average latency. None without requests."""
    return round(total_ns / requests / 1000, 1) if requests else None
