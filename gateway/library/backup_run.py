# SPDX-License-Identifier: BSD-3-Clause
"""One run of scheduled backups: backs up volumes and file systems, prunes, and writes metrics."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from threading import Event

from gateway import cancellation
from gateway.api.backup_schedule import BackupFailure, BackupJob, BackupRun, named_groups
from gateway.api.backups import Backups
from gateway.backup.operations.metrics import MetricsFile
from gateway.backup.operations.results import CreatedBackup
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.errors import (
    AccessError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.health.condition import BACKUP
from gateway.library.backup_selection import FileSystem, Selection
from gateway.records import Volume
from gateway.units import format_size, parse_period, parse_size
from gateway.volumes import namespace
from gateway.volumes.jobs import JobLog, backup_target
from gateway.volumes.retention import parse_keep
lazy from gateway.backup.fs_format import Address
lazy from gateway.fs import backup as fs_backup
lazy from gateway.fs import manage
lazy from gateway.proto import fs_pb2 as pb

_INTERVAL_S = 3600
"""The timer's interval is unknown here. This one is assumed to detect an ambiguous "m"."""


@cancellation.operation
def run_backups(
    session: Session,
    job: BackupJob,
    *,
    progress: ProgressCallback | None = None,
    cancel: Event | None = None,
    notice: NoticeCallback | None = None,
) -> BackupRun:
    """Backs up what `job` selects, then applies its retention rules to those backups.

    A volume, group or file system that fails does not stop the others: test `ok` in the result.
    Raises InvalidArgumentError for an invalid job, and UnavailableError if the cluster or the
    target is unreachable at the start.
    """
    return _Run(session, job, Monitor(progress, cancel, notice)).run()


class _Run:
    def __init__(self, session: Session, job: BackupJob, monitor: Monitor) -> None:
        self._groups = named_groups(job)
        self._session, self._job, self._monitor = session, job, monitor
        self._rules = () if job.keep is None else parse_keep(job.keep, _INTERVAL_S)
        if job.keep_last is not None and job.keep_last < 1:
            raise InvalidArgumentError(f"keep_last must be at least 1, not {job.keep_last}")
        max_age_s = parse_period(job.max_age if isinstance(job.max_age, str) else f"{job.max_age}s")
        path = None if job.metrics_file is None else Path(job.metrics_file)
        self._metrics = MetricsFile(path, job.target, max_age_s)
        self._log = JobLog(session, BACKUP, backup_target(job.target), max_age_s, monitor.notify)
        self._selection = Selection(session, job.exclude)
        self._failures: list[BackupFailure] = []
        self._listed: dict[str, Volume] = {}
        """The volumes that only `all_volumes` has selected, by path."""
        self._file_systems: list[FileSystem] = []
        self._latest: dict[str, fs_backup.Backup] = {}
        """Of each file system, by path."""
        self._created: list[CreatedBackup] = []
        self._saved: dict[str, str] = {}
        self._deleted: list[str] = []

    def run(self) -> BackupRun:
        completed = False
        try:
            self._select()
            self._write_metrics()
            cluster_id = self._session.status().cluster_uuid
            self._log.announce(self._paths())
            try:
                self._read_last_backups(cluster_id)
            except UnavailableError as error:
                self._log.fail(self._metrics.last_backup, error)
                raise
            for group in self._groups:
                with self._backup_step(group):
                    if group[0] in self._listed:
                        self._back_up_listed(group[0])
                    else:
                        self._back_up(group, self._owner_of(group[0]))
            for system in self._file_systems:
                with self._backup_step((system.path,)):
                    self._back_up_file_system(system)
            self._write_metrics()
            if self._rules or self._job.keep_last:
                self._prune(cluster_id)
            completed = True
        finally:
            self._metrics.failed = not completed or bool(self._failures)
            self._write_metrics()
        self._record_other_failure()
        return BackupRun(
            tuple(self._created), tuple(self._deleted), tuple(self._failures), self._saved
        )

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

    @contextlib.contextmanager
    def _backup_step(self, paths: tuple[str, ...]) -> Iterator[None]:
        """A backup records its own result, but not that it was refused before it began."""
        self._write_metrics()  # before each step that may hang or be killed
        with self._step("backup", paths):
            try:
                yield
            except (CopygateError, OSError) as error:
                if isinstance(error, AccessError) and error.context.get("code") == "kOwnerAuthFail":
                    error.hint = 'for every owner, set owner = "root" and root_password_file'
                    error.hint += " in [client]"
                self._log.announce(paths)
                self._log.fail(paths, error)
                raise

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

    def _owner_of(self, path: str) -> Session:
        found = self._selection.volumes.get(path)
        return self._session.as_owner(found.owner) if found else self._session

    def _backups(self, session: Session) -> Backups:
        job = self._job
        return Backups(
            session, job.target, job.key_file,
            endpoint=job.endpoint, region=job.region, no_encryption=job.no_encryption,
        )  # fmt: skip

    def _select(self) -> None:
        """Completes the groups, and gives a metric to exactly what is selected."""
        last, named, selection = self._metrics.last_backup, set(self._paths()), self._selection
        last.update(dict.fromkeys(named - last.keys(), 0.0))
        if self._job.all_volumes:
            if hidden := selection.read_all():
                text = f"{hidden} volumes are not backed up, because the MDS does not list them"
                hint = "upgrade every MDS, and look for damaged records in `copygate status`"
                self._failures.append(BackupFailure("select", (), text, hint))
            found = selection.selected(self._monitor.notify)
            self._listed = {path: one for path, one in found.items() if path not in named}
            self._groups += [(path,) for path in self._listed]
            self._file_systems = selection.file_systems()
        paths = [*self._paths(), *(one.path for one in self._file_systems)]
        self._metrics.last_backup = {path: last.get(path, 0.0) for path in paths}
        if not paths and not self._failures:
            raise NotFoundError(
                "there are no volumes to back up", hint="check the exclude patterns"
            )

    def _read_last_backups(self, cluster_id: str) -> None:
        """Backups of another cluster, or of an earlier volume of the same name, do not count."""
        found = dict.fromkeys(self._paths(), 0.0)
        with self._step("list"):
            latest: dict[str, datetime] = {}
            with contextlib.suppress(NotFoundError):  # the first backup initializes the target
                backups = self._backups(self._session).list(cluster=cluster_id)
                latest = {backup.volume: backup.created for backup in backups}
            for path in found.keys() & latest.keys():
                volume = self._selection.volumes.get(path) or namespace.find(self._session, path)
                if volume is not None and latest[path] >= volume.created:
                    found[path] = latest[path].timestamp()
            self._metrics.last_backup |= found

    def _back_up_listed(self, listed: str) -> None:
        """Follows a volume that was renamed since the listing, and skips one that was deleted."""
        selection, last = self._selection, self._metrics.last_backup
        uuid, session = (
            self._listed[listed].uuid,
            self._session.as_owner(self._listed[listed].owner),
        )
        path: str | None = listed
        while path is not None and not selection.is_excluded(path):
            try:
                if _is_at(session, path, uuid):
                    last.setdefault(path, 0.0)
                    if path != listed:
                        self._log.announce([path])
                    self._back_up((path,), session)
                    return
            except NotFoundError:
                if _is_at(session, path, uuid):
                    raise
            selection.read()
            paths = {item.uuid: path for path, item in selection.volumes.items()}
            if not any(paths.get(other.uuid) == path for other in self._listed.values()):
                last.pop(path, None)
            path = paths.get(uuid)
        self._monitor.notify(f"{listed} is not backed up: it was deleted or renamed during the run")

    def _back_up(self, group: Sequence[str], session: Session) -> None:
        job, monitor = self._job, self._monitor
        created = self._backups(session).create_group(
            group, new_target=job.new_target, streams=job.streams, rate=job.rate,
            progress=monitor.progress, cancel=monitor.cancel, notice=monitor.notice,
        )  # fmt: skip
        self._job = replace(job, new_target=False)
        self._created += created
        for path, backup in zip(group, created, strict=True):
            self._metrics.last_backup[path] = backup.created.timestamp()
            monitor.notify(f"backup {backup.id} of {path}: {format_size(backup.added)} added")

    def _fs_backups(self, session: Session) -> fs_backup.Backups:
        job = self._job
        key_file = None if job.key_file is None else Path(job.key_file)
        return fs_backup.Backups(
            session, job.target, key_file, endpoint=job.endpoint, region=job.region
        )

    def _back_up_file_system(self, system: FileSystem) -> None:
        job, session = self._job, self._session.as_owner(system.owner)
        if (uuid := _uuid_if_usable(session, system)) is None:
            del self._metrics.last_backup[system.path]
            self._monitor.notify(f"{system.path} is not backed up: it is unfinished or deleted")
            return
        self._log.announce([system.path])
        backups = self._fs_backups(session)
        try:
            made = backups.create(
                system.name, self._monitor, rate=parse_size(str(job.rate)),
                new_target=job.new_target, no_encryption=job.no_encryption,
            )  # fmt: skip
        except CopygateError:
            with contextlib.suppress(CopygateError):  # a full target needs the pruning
                for one in backups.list(system.name):
                    if uuid.startswith(Address(system.name, one.id).origin):
                        self._latest[system.path] = one
            raise
        self._job = replace(job, new_target=False)
        self._latest[system.path], self._saved[system.name] = made, made.id
        self._metrics.last_backup[system.path] = made.created.timestamp()
        self._monitor.notify(f"backup {made.id} of the file system {system.name}")
        if made.damaged:
            raise made.damage_error()

    def _prune(self, cluster_id: str) -> None:
        """Includes what has failed, because a full target needs the space."""
        job, notify = self._job, self._monitor.notify
        systems = {one.path for one in self._file_systems}
        volumes = [p for p, when in self._metrics.last_backup.items() if when and p not in systems]
        if volumes:
            with self._step("prune"):
                pruned = self._backups(self._session).prune(
                    keep=job.keep, keep_last=job.keep_last, volumes=volumes, cluster=cluster_id
                )
                for backup in pruned.backups:
                    notify(f"deleted backup {backup.id} of {backup.volume}")
                self._deleted += pruned.deleted
        for latest in self._latest.values():
            with self._step("prune"):
                backups = self._fs_backups(self._session)
                for one in backups.prune(latest, job.keep_last or 0, self._rules):
                    notify(f"deleted backup {one.id} of the file system {one.file_system}")
                    self._deleted.append(one.id)

    def _write_metrics(self) -> None:
        if not any(failure.step == "metrics" for failure in self._failures):
            with self._step("metrics"):
                self._metrics.write()


def _is_at(session: Session, path: str, uuid: bytes) -> bool:
    with contextlib.suppress(InvalidArgumentError):  # a directory has taken the name
        found = namespace.find(session, path)
        return found is not None and found.uuid == uuid
    return False


def _uuid_if_usable(session: Session, system: FileSystem) -> str | None:
    """None: the file system is being created, restored or deleted, or has left only a directory."""
    try:
        with manage.open_link(session, system.name) as link:
            found = link.describe().file_system
    except NotFoundError as error:
        if system.has_volume and _has_entries(session, system.path):
            error.hint = f"if the file system is lost, exclude {system.path} or delete its volumes"
            raise
        return None
    is_usable = found.state not in (pb.FileSystem.CREATING, pb.FileSystem.DELETING)
    return found.uuid if is_usable else None


def _has_entries(session: Session, directory: str) -> bool:
    with contextlib.suppress(NotFoundError):
        return any(namespace.walk(session, directory))
    return False
