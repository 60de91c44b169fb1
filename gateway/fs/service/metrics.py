# SPDX-License-Identifier: BSD-3-Clause
"""The Prometheus metrics of the service."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client import CollectorRegistry, Histogram
from prometheus_client.core import GaugeMetricFamily

from gateway.daemon.metrics import render
from gateway.fs.report import FileSystemInfo, info_of
from gateway.proto import fs_pb2 as pb

_BUCKETS = (0.0005, 0.002, 0.01, 0.05, 0.25, 1, 5)


def request_duration(registry: CollectorRegistry) -> Histogram:
    return Histogram(
        "copygate_fs_request_duration_seconds",
        "Time that the file metadata service took for a request.",
        ["operation"],
        buckets=_BUCKETS,
        registry=registry,
    )


def describe(descriptions: Iterable[pb.Description] | None) -> str:
    """None: this server does not lead."""
    leads = GaugeMetricFamily(
        "copygate_fs_leader",
        "1 if this file metadata service leads.",
        int(descriptions is not None),
    )
    found: list[FileSystemInfo] = [info_of(one) for one in descriptions or ()]
    space = GaugeMetricFamily(
        "copygate_fs_bytes", "Data of a file system, by kind.", labels=["filesystem", "kind"]
    )
    for info in found:
        for kind in ("live", "trashed", "reclaimable"):
            space.add_metric([info.name, kind], getattr(info, f"{kind}_bytes"))
    families = [leads, space]
    for name, text, values in (
        ("files", "Files and directories that have a name.", [info.files for info in found]),
        ("mounts", "Mounts that have a lease.", [len(info.mounts) for info in found]),
        ("capacity_bytes", "The capacity; 0: no limit.", [info.capacity or 0 for info in found]),
    ):
        families.append(GaugeMetricFamily(f"copygate_fs_{name}", text, labels=["filesystem"]))
        for info, value in zip(found, values, strict=True):
            families[-1].add_metric([info.name], value)
    return render(families)
