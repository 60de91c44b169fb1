# SPDX-License-Identifier: BSD-3-Clause
"""Gathers what the mounts report, for commands and for the MDS."""

from collections.abc import Iterable

from gateway.fs.layout import CHUNK
from gateway.fs.service import ownership
from gateway.fs.service.sessions import Mount
from gateway.proto import fs_pb2 as pb
from gateway.proto.daemons_pb2 import FileServiceHealth, FileSystemHealth

SILENT_S = 10.0
"""A mount that works renews its lease within this time, also if it must find a new leader."""
FULL_BYTES = 1 << 20
"""The largest request of the kernel, which is refused if it does not fit as a whole."""
TEXT_BYTES = 400
LISTED_MAX = 5
"""A report has so many problems of a file system, and so many queues."""
REPORT_BYTES = 256 << 10
"""Beyond this size, a report only counts the failing mounts."""


def add(descriptions: Iterable[pb.Description], mounts: Iterable[Mount]) -> None:
    """Fills in the health of file systems. Their worst problems and queues come first."""
    by_name = {one.file_system.name: _of_cluster(one) for one in descriptions}
    writable = set()
    for mount in mounts:
        if mount.file_system in by_name:
            _add_mount(by_name[mount.file_system], mount)
            if not mount.record.read_only:
                writable.add(mount.file_system)
    for name, health in by_name.items():
        health.name = name
        for queue in health.queues:
            if queue.bytes and name not in writable:
                queue.stalled = True
        health.problems.sort(key=lambda one: (bool(one.mount), -one.duration_s))
        health.queues.sort(key=lambda one: (bool(one.mount), not one.full, -one.age_s))


def summary(descriptions: Iterable[pb.Description]) -> FileServiceHealth:
    """Has a bounded size, and omits the file systems about which there is nothing to report."""
    found, size = FileServiceHealth(), 0
    for health in sorted((one.health for one in descriptions), key=lambda one: not one.problems):
        if health != FileSystemHealth(name=health.name):
            found.file_systems.append(health)
            short = found.file_systems[-1]
            del short.problems[LISTED_MAX if size < REPORT_BYTES else 0 :]
            del short.queues[LISTED_MAX if size < REPORT_BYTES else 0 :]
            del short.incomplete_paths[LISTED_MAX if size < REPORT_BYTES else 0 :]
            size += short.ByteSize()
    return found


def _of_cluster(described: pb.Description) -> FileSystemHealth:
    """Fills in what the service knows without the mounts."""
    health, limit, totals = described.health, described.file_system.stage_bytes, described.totals
    for problem in health.problems:
        problem.cause = _line(problem.cause)
    if reason := ownership.refusal_of(described.file_system):
        health.problems.add(cause=reason, hint=ownership.hint_for(described.file_system))
    capacity = described.file_system.capacity
    if capacity - totals.linked.used < min(FULL_BYTES, capacity // 4) and capacity:
        health.full = True
    health.incomplete_paths[:] = [_line(path) for path in health.incomplete_paths]
    if limit or totals.staged:
        is_full = totals.staged > 0 and limit > 0 and limit - totals.staged - totals.trims < CHUNK
        health.queues.add(bytes=totals.staged, age_s=described.staged_age_s, full=is_full)
        health.stuck_slices = described.stuck_slices
    return health


def _add_mount(health: FileSystemHealth, mount: Mount) -> None:
    """The last report of a silent mount stays valid until its lease ends."""
    told, silent_s = mount.health or pb.MountHealth(), int(mount.silent_s)
    if silent_s >= SILENT_S:
        health.silent_mounts += 1
    elif mount.is_inherited:
        health.unchecked_mounts += 1
    elif mount.health is None:
        health.outdated_mounts += 1
    if told.HasField("problem"):
        health.failing_mounts += 1
        health.problems.add(
            mount=_line(mount.record.client) or "unknown",
            cause=_line(told.problem.cause),
            hint=_line(told.problem.hint),
            duration_s=told.problem.duration_s,
        )
    if told.queue.bytes or told.queue.full:
        health.queues.add(
            mount=_line(mount.record.client) or "unknown",
            bytes=told.queue.bytes,
            age_s=told.queue.age_s,
            full=told.queue.full,
        )


def _line(text: str | bytes) -> str:
    """Bounded, and without anything that a terminal would interpret."""
    text = text[:TEXT_BYTES] if isinstance(text, str) else ""  # invalid UTF-8 arrives as bytes
    if not text.isprintable():
        text = "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
    return text.encode()[:TEXT_BYTES].decode(errors="ignore")
