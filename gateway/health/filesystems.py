# SPDX-License-Identifier: BSD-3-Clause
"""The health of shared file systems, as their metadata service reports it. Pure."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from gateway.proto import daemons_pb2 as pb
from gateway.units import format_period, format_size
from gateway.volumes.attributes import FS_DEFAULT

QUEUE_OLD_S = 300
ETCD_WARNING = 7 / 8
"""The share of the limit from which `status` warns."""
ETCD_HINT = "delete files, or raise etcd's --quota-backend-bytes"
SHOWN = 10
DAMAGED, UNCHECKED = "has damaged files", "needs a deep check"
"""The causes that begin with these are about files, and not about access to the store."""

Finding = tuple[str, str]
"""What is wrong, and a hint."""


@dataclass(frozen=True, slots=True)
class StoreProblem:
    """Why a mount cannot use the volume, bucket or directory that has the data."""

    mount: str | None
    """None if it concerns all mounts."""
    cause: str
    hint: str | None
    duration_s: int


@dataclass(frozen=True, slots=True)
class WriteQueue:
    """Written data that waits for its upload."""

    mount: str | None
    """The mount that has it on its local disk. None if it is staged in the cluster."""
    bytes: int
    age_s: int
    """Of the oldest data."""
    full: bool
    stalled: bool = False
    """There is no writable mount to upload it, or to report that the store refuses it."""

    @property
    def state(self) -> str:
        if self.stalled and not self.full:
            return "stalled"
        return "full" if self.full else "old" if self.age_s >= QUEUE_OLD_S else "ok"


@dataclass(frozen=True, slots=True)
class FileSystemHealth:
    """In the status of a cluster, `problems` and `queues` may have only the worst ones."""

    name: str
    failing_mounts: int
    problems: tuple[StoreProblem, ...]
    queues: tuple[WriteQueue, ...]
    stuck_slices: int
    """Staged slices that cannot be uploaded."""
    unchecked_mounts: int
    """They have not reported since the service began to lead, a few seconds ago."""
    silent_mounts: int
    """They have stopped renewing their leases."""
    outdated_mounts: int
    """They are of an earlier version, which reports no errors."""
    full: bool = False
    """It has reached its capacity, or has less than 1 MiB of it left."""
    incomplete_files: int = 0
    """They lack data that a mount had accepted and could not store."""
    incomplete_paths: tuple[str, ...] = ()
    """Of some of those files."""


@dataclass(frozen=True, slots=True)
class EtcdSpace:
    """The etcd that has the metadata of the file systems."""

    used: int
    quota: int
    full: bool
    """File systems cannot grow."""
    problem: str | None
    """Why `used` or `quota` is a guess."""
    limit: int = 0
    """File systems can grow until `used` reaches it."""


def health_of(told: pb.FileSystemHealth) -> FileSystemHealth:
    return FileSystemHealth(
        name=told.name,
        failing_mounts=told.failing_mounts,
        problems=tuple(
            StoreProblem(one.mount or None, one.cause, one.hint or None, one.duration_s)
            for one in told.problems
        ),
        queues=tuple(
            WriteQueue(one.mount or None, one.bytes, one.age_s, one.full, one.stalled)
            for one in told.queues
        ),
        stuck_slices=told.stuck_slices,
        unchecked_mounts=told.unchecked_mounts,
        silent_mounts=told.silent_mounts,
        outdated_mounts=told.outdated_mounts,
        full=told.full,
        incomplete_files=told.incomplete_files,
        incomplete_paths=tuple(told.incomplete_paths),
    )


def etcd_of(told: pb.EtcdSpace) -> EtcdSpace | None:
    return (
        EtcdSpace(told.used, told.quota, told.full, told.problem or None, told.limit)
        if told.quota
        else None
    )


def faults(system: FileSystemHealth) -> Iterator[Finding]:
    name, details = f"file system {system.name}", f"see: copygate fs info {system.name}"
    for problem in system.problems:
        subject = f"the mount {problem.mount} of {name}" if problem.mount else name
        since = f" for {format_period(problem.duration_s)}" if problem.duration_s else ""
        what = f"{subject} has been unable to use its data store{since}: {problem.cause}"
        if not problem.mount and problem.cause.startswith((DAMAGED, UNCHECKED)):
            what = f"{name} {problem.cause}"
        yield what, problem.hint or "check the data store, and the log of the mount"
    if (others := system.failing_mounts - sum(bool(one.mount) for one in system.problems)) > 0:
        more = "more " * bool(system.problems)
        yield f"{others} {more}mounts of {name} cannot use its data store", details
    if system.stuck_slices:
        what = f"{system.stuck_slices} staged slices of {name} cannot be uploaded"
        check, empty = (
            f"`copygate fs check {system.name}`",
            f"`copygate fs trash empty {system.name}`",
        )
        yield what, f"run {check}, replace or delete the files that it names, and run {empty}"
    if system.unchecked_mounts:
        what = f"{system.unchecked_mounts} mounts of {name} have not yet reported to a new leader"
        yield what, "repeat the command"


def warnings(system: FileSystemHealth) -> Iterator[Finding]:
    name = f"file system {system.name}"
    if system.full:
        command = f"copygate fs set {system.name} --capacity SIZE"
        yield f"{name} is full", f"delete files, or run `{command}`"
    if count := system.incomplete_files:
        paths = [*system.incomplete_paths, *["..."] * (count > len(system.incomplete_paths))]
        what = f"{count} files of {name} lack data that could not be stored: {', '.join(paths)}"
        yield what, "write them again, delete them, or replace each with a copy of itself"
    for queue in (one for one in system.queues if one.state != "ok"):
        place, hint = f"at the mount {queue.mount}", "check the data store, and the network to it"
        if queue.mount is None:
            place, hint = "in the cluster", f"{hint}; uploads need a writable mount"
        waiting = f"{format_size(queue.bytes)} have waited for up to {format_period(queue.age_s)}"
        yield f"the write queue of {name} {place} is {queue.state}: {waiting}", hint
    if system.silent_mounts:
        what = f"{system.silent_mounts} mounts of {name} have stopped renewing their leases"
        yield what, "check their processes, and their network"
    if system.outdated_mounts:
        what = f"{system.outdated_mounts} mounts of {name} are too old to report errors"
        yield what, "upgrade them, and mount again"


def service_title(name: str) -> str:
    return "the file metadata service" + f" {name}" * (name != FS_DEFAULT)


def of_service(name: str, names: Collection[str]) -> str:
    """Follows "file systems" in a message, if the cluster has other services than the default."""
    return f" of the service {name}" if set(names) - {FS_DEFAULT} else ""


def etcd_faults(space: EtcdSpace | None, whose: str = "") -> Iterator[Finding]:
    if space is not None and space.full:
        yield f"file systems{whose} cannot grow: their etcd {_usage(space)}", ETCD_HINT


def all_warnings(systems: Iterable[FileSystemHealth]) -> list[str]:
    """At most SHOWN of them are about single file systems."""
    found = ["; ".join(warning) for system in systems for warning in warnings(system)]
    if len(found) > SHOWN:
        found[SHOWN:] = [f"file systems have {len(found) - SHOWN} more warnings"]
    return found


def etcd_warnings(space: EtcdSpace | None, whose: str = "") -> Iterator[str]:
    subject = f"the etcd of the file systems{whose}"
    if space is not None and space.problem:
        yield f"{subject} may fill up: {space.problem}"
    if space is not None and not space.full and space.used >= ETCD_WARNING * space.limit:
        limit = f"they cannot grow beyond {space.limit / space.quota:.0%}"
        yield f"{subject} {_usage(space)}, and {limit}; {ETCD_HINT}"


def _usage(space: EtcdSpace) -> str:
    return f"uses {space.used / space.quota:.0%} of its quota of {format_size(space.quota)}"
