# SPDX-License-Identifier: BSD-3-Clause
"""One run of scheduled backups: backs up a selection of volumes, prunes, and writes metrics."""

import contextlib
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from pathlib import Path
lazy from datetime import datetime
lazy from threading import Event

from gateway import cancellation
from gateway.api.backup_restoring import STREAMS
from gateway.api.backups import Backups
from gateway.backup.operations.results import CreatedBackup
from gateway.errors import (
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.units import format_size, parse_period
lazy from gateway.backup.operations.metrics import MetricsFile
lazy from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
lazy from gateway.base.session import Session
lazy from gateway.health.condition import BACKUP
lazy from gateway.records import Volume
lazy from gateway.rpc.curvebs import RECYCLE_BIN
lazy from gateway.transfer.replication import FOLDER
lazy from gateway.volume_rules import is_file_system_data
lazy from gateway.volumes import namespace
lazy from gateway.volumes.jobs import JobLog, backup_target
lazy from gateway.volumes.names import MARK, volume_path
lazy from gateway.volumes.namespace import walk
lazy from gateway.volumes.retention import parse_keep

MAX_AGE = "36h"
_INTERVAL_S = 3600
"""The timer's interval is unknown here. This one is assumed to detect an ambiguous "m"."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupJob:
    """What a run does. The fields are the keys of the [backup] table of the configuration."""

    target: str
    volumes: Sequence[str] = ()
    groups: Sequence[Sequence[str]] = ()
    """The volumes of each group are backed up as of the same point in time."""
    all_volumes: bool = False
    """Also every other volume, except replicas, unfinished volumes and the recycle bin."""
    exclude: Sequence[str] = ()
    """Shell patterns of paths that `all_volumes` omits. A directory stands for all below it."""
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


@dataclass(frozen=True, slots=True)
class BackupFailure:
    """A step of a run that failed."""

    step: str
    """One of "backup", "list", "prune" and "metrics"."""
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

    @property
    def ok(self) -> bool:
        """Whether every step succeeded."""
        return not self.failures


@cancellation.operation
def run_backups(
    session: Session,
    job: BackupJob,
    *,
    progress: ProgressCallback | None = None,
    cancel: Event | None = None,
    notice: NoticeCallback | None = None,
) -> BackupRun:
    """Backs up the volumes of `job`, then applies its retention rules to their backups.

    A volume or group that fails does not stop the others: test `ok` in the result. Raises
    InvalidArgumentError for an invalid job, and UnavailableError if the cluster or the target is
    unreachable at the start.
    """
    return _Run(session, job, Monitor(progress, cancel, notice)).run()


def _named_groups(job: BackupJob) -> list[tuple[str, ...]]:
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


class _Run:
    def __init__(self, session: Session, job: BackupJob, monitor: Monitor) -> None:
        self._groups = _named_groups(job)
        job = replace(job, exclude=tuple(job.exclude))
        self._session, self._job, self._monitor = session, job, monitor
        if job.keep is not None:
            parse_keep(job.keep, _INTERVAL_S)
        if job.keep_last is not None and job.keep_last < 1:
            raise InvalidArgumentError(f"keep_last must be at least 1, not {job.keep_last}")
        max_age_s = parse_period(job.max_age if isinstance(job.max_age, str) else f"{job.max_age}s")
        path = None if job.metrics_file is None else Path(job.metrics_file)
        self._metrics = MetricsFile(path, job.target, max_age_s)
        self._log = JobLog(session, BACKUP, backup_target(job.target), max_age_s, monitor.notify)
        self._backups = Backups(
            session, job.target, job.key_file,
            endpoint=job.endpoint, region=job.region, no_encryption=job.no_encryption,
        )  # fmt: skip
        self._failures: list[BackupFailure] = []
        self._listed: dict[str, bytes] = {}
        """The UUID of each volume that only `all_volumes` has selected, by path."""

    def run(self) -> BackupRun:
        created: list[CreatedBackup] = []
        completed = False
        try:
            self._select()
            self._write_metrics()
            cluster_id = self._session.status().cluster_uuid
            self._log.announce(self._paths())
            try:
                self._read_last_backups(cluster_id)
            except UnavailableError as error:
                self._log.fail(self._paths(), error)
                raise
            for group in self._groups:
                self._write_metrics()  # before each step that may hang or be killed
                with self._step("backup", group):
                    created += (
                        self._back_up_listed(group[0])
                        if group[0] in self._listed
                        else self._back_up(group)
                    )
            self._write_metrics()
            deleted = self._prune(cluster_id)
            completed = True
        finally:
            self._metrics.failed = not completed or bool(self._failures)
            self._write_metrics()
        self._record_other_failure()
        return BackupRun(tuple(created), deleted, tuple(self._failures))

    @contextlib.contextmanager
    def _step(self, step: str, volumes: tuple[str, ...] = ()) -> Iterator[None]:
        """Records a failure and lets the run continue."""
        try:
            yield
        except (CopygateError, OSError) as error:
            unreachable = step == "list" and isinstance(error, UnavailableError)
            if unreachable or isinstance(error, OperationCancelledError):
                raise
            hint = error.hint if isinstance(error, CopygateError) else ""
            self._failures.append(BackupFailure(step, volumes, str(error), hint))

    def _record_other_failure(self) -> None:
        """A failed step that concerns all volumes is shown on those whose backup has succeeded."""
        failed = {path for failure in self._failures for path in failure.volumes}
        if other := next((one for one in self._failures if one.step != "backup"), None):
            error = CopygateError(f"the step '{other.step}' failed: {other.message}")
            self._log.fail(
                [path for path in self._metrics.last_backup if path not in failed], error
            )

    def _paths(self) -> list[str]:
        return [path for group in self._groups for path in group]

    def _select(self) -> None:
        """Completes the groups, and gives exactly the selected volumes a metric."""
        last, named = self._metrics.last_backup, set(self._paths())
        last.update(dict.fromkeys(named - last.keys(), 0.0))
        if self._job.all_volumes:
            self._listed = {p: uuid for p, uuid in self._all_volumes().items() if p not in named}
            self._groups += [(path,) for path in self._listed]
        self._metrics.last_backup = {path: last.get(path, 0.0) for path in self._paths()}
        if not self._groups:
            raise NotFoundError(
                "there are no volumes to back up", hint="check the owner and the exclude patterns"
            )

    def _volumes(self) -> dict[str, Volume]:
        return {
            path: item
            for path, item in walk(self._session, "/", recursive=True)
            if not item.is_folder and not path.startswith(f"/{RECYCLE_BIN}/")
        }

    def _is_excluded(self, path: str) -> bool:
        omitted = [FOLDER, *(volume_path(pattern).rstrip("/") for pattern in self._job.exclude)]
        return any(fnmatchcase(path, p) or fnmatchcase(path, f"{p}/*") for p in omitted)

    def _all_volumes(self) -> dict[str, bytes]:
        session, found = self._session, self._volumes()
        paths = [path for path, item in found.items() if not item.unfinished]
        for path, item in found.items():
            if item.unfinished and not self._is_excluded(path):
                self._monitor.notify(f"{path} is not backed up: unfinished {item.unfinished}")
        if (hidden := session.status().volumes - len(found)) > 0:
            self._monitor.notify(
                f"{hidden} volumes of other owners are not backed up: run as owner root"
            )
        # It is useless without the file system's metadata, and a snapshot would hold its space.
        for path in [path for path in paths if is_file_system_data(path, found[path].size)]:
            paths.remove(path)
            name = path.split("/")[2]
            self._monitor.notify(
                f"the file system {name} is not backed up: use `copygate fs backup`"
            )
        return {path: found[path].uuid for path in paths if not self._is_excluded(path)}

    def _read_last_backups(self, cluster_id: str) -> None:
        """Backups of another cluster, or of an earlier volume of the same name, do not count."""
        session, found = self._session, dict.fromkeys(self._paths(), 0.0)
        with self._step("list"):
            latest: dict[str, datetime] = {}
            with contextlib.suppress(NotFoundError):  # the first backup initializes the target
                latest = {b.volume: b.created for b in self._backups.list(cluster=cluster_id)}
            for path in found.keys() & latest.keys():
                volume = namespace.find(session, path)
                if volume is not None and latest[path] >= volume.created:
                    found[path] = latest[path].timestamp()
            self._metrics.last_backup = found

    def _back_up_listed(self, listed: str) -> Sequence[CreatedBackup]:
        """Follows a volume that was renamed since the listing, and skips one that was deleted."""
        uuid, last = self._listed[listed], self._metrics.last_backup
        path: str | None = listed
        while path is not None and not self._is_excluded(path):
            try:
                if self._is_at(path, uuid):
                    last.setdefault(path, 0.0)
                    return self._back_up((path,))
            except NotFoundError:
                if self._is_at(path, uuid):
                    raise
            paths = {item.uuid: path for path, item in self._volumes().items()}
            if not any(paths.get(other) == path for other in self._listed.values()):
                last.pop(path, None)
            path = paths.get(uuid)
        self._monitor.notify(f"{listed} is not backed up: it was deleted or renamed during the run")
        return ()

    def _is_at(self, path: str, uuid: bytes) -> bool:
        with contextlib.suppress(InvalidArgumentError):  # a directory has taken the name
            found = namespace.find(self._session, path)
            return found is not None and found.uuid == uuid
        return False

    def _back_up(self, group: tuple[str, ...]) -> Sequence[CreatedBackup]:
        job, monitor = self._job, self._monitor
        with self._log.attempt(group):
            created = self._backups.create_group(
                group, streams=job.streams, rate=job.rate,
                progress=monitor.progress, cancel=monitor.cancel, notice=monitor.notice,
            )  # fmt: skip
        for path, backup in zip(group, created, strict=True):
            self._metrics.last_backup[path] = backup.created.timestamp()
            monitor.notify(f"backup {backup.id} of {path}: {format_size(backup.added)} added")
        return created

    def _prune(self, cluster_id: str) -> tuple[str, ...]:
        """Includes the volumes that failed, because a full target needs the space."""
        job = self._job
        volumes = [path for path, when in self._metrics.last_backup.items() if when]
        if volumes and (job.keep or job.keep_last):
            with self._step("prune"):
                pruned = self._backups.prune(
                    keep=job.keep, keep_last=job.keep_last, volumes=volumes, cluster=cluster_id
                )
                for backup in pruned.backups:
                    self._monitor.notify(f"deleted backup {backup.id} of {backup.volume}")
                return pruned.deleted
        return ()

    def _write_metrics(self) -> None:
        if not any(failure.step == "metrics" for failure in self._failures):
            with self._step("metrics"):
                self._metrics.write()
