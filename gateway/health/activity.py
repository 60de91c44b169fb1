# SPDX-License-Identifier: BSD-3-Clause
"""The recent IO of all clients of a cluster."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime

from gateway.base.session import Session
from gateway.errors import UnsupportedError
from gateway.proto.cluster_pb2 import ClusterStatusRequest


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
