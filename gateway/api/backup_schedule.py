# SPDX-License-Identifier: BSD-3-Clause
"""What a run of scheduled backups is to do, and its outcome."""

import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from gateway.api.backup_restoring import STREAMS
from gateway.backup.operations.results import CreatedBackup
from gateway.errors import InvalidArgumentError
lazy from gateway.volumes.names import MARK, volume_path

MAX_AGE = "36h"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupJob:
    """What a run does. The fields are the keys of the [backup] table of the configuration."""

    target: str
    volumes: Sequence[str] = ()
    groups: Sequence[Sequence[str]] = ()
    """The volumes of each group are backed up as of the same point in time."""
    all_volumes: bool = False
    """Also all other volumes and the file systems, of every owner. It omits replicas, the recycle
    bin, and what is still being imported, restored or copied."""
    exclude: Sequence[str] = ()
    """Shell patterns of paths that `all_volumes` omits. A directory stands for all below it.
    The path of a file system is /filesystems/NAME."""
    key_file: str | os.PathLike[str] | None = None
    endpoint: str | None = None
    region: str | None = None
    keep: str | None = None
    keep_last: int | None = None
    streams: int = STREAMS
    rate: int | str = 0
    metrics_file: str | os.PathLike[str] | None = None
    max_age: int | str = MAX_AGE
    """The age at which a backup is reported as late: seconds, or text such as "36h"."""
    no_encryption: bool = False
    """Allows a new S3 target without `key_file`."""
    new_target: bool = False
    """Allows a target that lacks the cluster's earlier backups. The table has no such key."""


@dataclass(frozen=True, slots=True)
class BackupFailure:
    """A step of a run that failed."""

    step: str
    """One of "select", "backup", "list", "prune" and "metrics"."""
    volumes: tuple[str, ...]
    message: str
    hint: str


@dataclass(frozen=True, slots=True)
class BackupRun:
    """The outcome of a run."""

    created: tuple[CreatedBackup, ...]
    deleted: tuple[str, ...]
    """The IDs of the backups that the retention rules no longer keep."""
    failures: tuple[BackupFailure, ...]
    file_systems: dict[str, str] = field(default_factory=dict, hash=False)
    """The ID of each file system's new backup, by its name."""

    @property
    def ok(self) -> bool:
        """Whether every step succeeded."""
        return not self.failures


def named_groups(job: BackupJob) -> list[tuple[str, ...]]:
    """Checks the selection. Returns the groups, and each other named volume as a group of one."""
    if any(isinstance(names, str) for names in (job.volumes, job.exclude, *job.groups)):
        raise InvalidArgumentError("volumes, exclude and each group must be lists of names")
    groups = [tuple(map(volume_path, group)) for group in job.groups]
    members = Counter(path for group in groups for path in group)
    if any(len(group) < 2 for group in groups):
        raise InvalidArgumentError(
            "a group needs at least two volumes", hint='write it as groups = [["db", "log"]]'
        )
    if repeated := [path for path, count in members.items() if count > 1]:
        raise InvalidArgumentError(
            f"{repeated[0]} is named more than once in the groups", hint="merge those groups"
        )
    if job.exclude and not job.all_volumes:
        raise InvalidArgumentError("exclude applies only together with all_volumes")
    paths = dict.fromkeys(map(volume_path, job.volumes))
    if snapshots := [path for path in (*paths, *members) if MARK in path]:
        raise InvalidArgumentError(f"{snapshots[0]} is a snapshot", hint="name its volume instead")
    if not (groups or paths or job.all_volumes):
        raise InvalidArgumentError(
            "no volumes are selected for backup",
            hint="set volumes, groups or all_volumes in the [backup] table of the configuration",
        )
    return groups + [(path,) for path in paths if path not in members]
