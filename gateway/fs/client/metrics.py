# SPDX-License-Identifier: BSD-3-Clause
"""The Prometheus metrics of a mount."""

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from gateway.daemon.metrics import render
from gateway.fs.client.mount import Mount
lazy from gateway.fs.client.dispatch import Counters

_PREFIX = "copygate_fs_mount_"


async def describe(mount: Mount, counters: Counters) -> str:
    requests = CounterMetricFamily(f"{_PREFIX}requests", "FUSE requests.", labels=["operation"])
    for operation, count in counters.requests.items():
        requests.add_metric([operation], count)
    storage, disk = mount.storage, mount.storage.disk
    families: list[Metric] = [requests]
    for name, text, value in (
        ("io_errors", "Requests that failed with EIO.", counters.io_errors),
        ("read_bytes", "Bytes that the kernel has read.", counters.read_bytes),
        ("written_bytes", "Bytes that the kernel has written.", counters.written_bytes),
        ("compactions", "Chunks that this mount has compacted.", mount.housekeeping.compactions),
        ("cache_hits", "Reads that the disk cache has served.", storage.cache_hits),
        ("cache_misses", "Downloads of data that the disk cache lacked.", storage.cache_misses),
    ):
        families.append(CounterMetricFamily(_PREFIX + name, text, value))
    for name, text, value in (
        ("lease", "1 while the mount has its lease.", mount.session.has_lease),
        ("open_files", "Files that are open.", len(mount.files.open)),
        ("unwritten_bytes", "Writes that are not committed yet.", mount.files.shared.held),
        ("cache_bytes", "Size of the disk cache.", disk.cache.size if disk else 0),
        ("queued_bytes", "Writes that wait for the data store.", storage.queued_bytes),
        ("queued_disk_bytes", "Those of them on the local disk.", disk.queued_bytes if disk else 0),
        ("queued_age_seconds", "How long the oldest has waited.", int(storage.backlog.age_s)),
    ):
        families.append(GaugeMetricFamily(_PREFIX + name, text, value))
    return render(families)
