# SPDX-License-Identifier: BSD-3-Clause
"""The Prometheus metrics of the service."""

from collections.abc import Iterable, Iterator, Sequence

from prometheus_client import CollectorRegistry, Histogram
from prometheus_client.core import GaugeMetricFamily

from gateway.daemon.metrics import render
from gateway.fs.report import FileSystemInfo, info_of
from gateway.health.filesystems import FileSystemHealth
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import EtcdSpace

_BUCKETS = (0.0005, 0.002, 0.01, 0.05, 0.25, 1, 5)


def request_duration(registry: CollectorRegistry) -> Histogram:
    return Histogram(
        "copygate_fs_request_duration_seconds",
        "Time that the file metadata service took for a request.",
        ["operation"],
        buckets=_BUCKETS,
        registry=registry,
    )


def describe(descriptions: Iterable[pb.Description] | None, etcd: EtcdSpace | None = None) -> str:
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
    if etcd is not None:
        for name, text, value in (
            ("used_bytes", "Space in use in the service's etcd, with its history.", etcd.used),
            ("quota_bytes", "The quota of the service's etcd.", etcd.quota),
            ("limit_bytes", "The space in use at which file systems stop growing.", etcd.limit),
            ("full", "1 if file systems cannot grow, because etcd is nearly full.", etcd.full),
        ):
            families.append(GaugeMetricFamily(f"copygate_fs_etcd_{name}", text, value))
    return render([*families, *_health([info.health for info in found if info.health])])


def _health(systems: Sequence[FileSystemHealth]) -> Iterator[GaugeMetricFamily]:
    problems = (
        ((system.name, one.mount or "", one.cause), one.duration_s)
        for system in systems
        for one in system.problems
    )
    text = "Time for which a mount has been unable to use its data store."
    yield _gauge("store_problem_seconds", text, ("mount", "cause"), problems)
    for name, text in (
        ("failing_mounts", "Mounts that cannot use their data store."),
        ("silent_mounts", "Mounts that have stopped renewing their leases."),
        ("stuck_slices", "Staged slices that cannot be uploaded."),
    ):
        yield _gauge(name, text, (), (((one.name,), getattr(one, name)) for one in systems))
    queues = [((system.name, one.mount or ""), one) for system in systems for one in system.queues]
    for name, field, text in (
        ("queue_bytes", "bytes", "Written data that waits for its upload."),
        ("queue_age_seconds", "age_s", "Age of the oldest data that waits for its upload."),
        ("queue_full", "full", "1 if the queue takes no more data."),
    ):
        yield _gauge(name, text, ("mount",), ((key, getattr(one, field)) for key, one in queues))


def _gauge(
    name: str, text: str, labels: Sequence[str], samples: Iterable[tuple[tuple[str, ...], int]]
) -> GaugeMetricFamily:
    """A dead mount and its successor have the same labels; the higher value counts."""
    family = GaugeMetricFamily(f"copygate_fs_{name}", text, labels=["filesystem", *labels])
    for values, value in dict(sorted(samples)).items():
        family.add_metric(values, value)
    return family
