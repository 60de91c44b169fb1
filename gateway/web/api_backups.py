# SPDX-License-Identifier: BSD-3-Clause
"""The API of the backups in the configured target."""

import itertools
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal

from fastapi import APIRouter

from gateway.api.volumes import VolumeInfo
from gateway.backup.operations.results import BackupInfo, CreatedBackup
from gateway.errors import AccessError, CopygateError, InvalidArgumentError, NotFoundError
from gateway.health.condition import Condition, is_late
from gateway.library.connection import Connection
from gateway.transfer.restore import begun_backup, check_restore
from gateway.volume_rules import is_file_system_data
from gateway.volumes import restore_state
from gateway.volumes.names import volume_path
from gateway.web.backup_target import BackupTarget, backup_error, backup_jobs
from gateway.web.jobs import Job
from gateway.web.routes import PAGE_MAX, Body, Page, SeenId, Selected, Selection, route
from gateway.web.site import User

router = APIRouter(tags=["Backups"])
ID_SEARCH_MIN = 5


class NewBackup(Body):
    """`initialize` allows a target that has no backups, or has lost the earlier ones."""

    volume: str
    initialize: bool = False


class Restore(Body):
    """`backup` is a backup's ID, and `name` that of the new volume. With `in_place`, the volume
    exists and gets the backup's content."""

    backup: str
    name: str
    pool: str | None = None
    in_place: bool = False
    take_over: bool = False


@dataclass(frozen=True)
class LastBackup:
    """A volume and its latest backup. `created` is the time of the state in that backup."""

    volume: str
    state: Literal["current", "late", "none"]
    created: datetime | None = None
    backup: BackupInfo | None = None
    error: str | None = None
    """Why the volume's last backup attempt has failed."""
    condition: Condition | None = None
    volume_id: int = field(kw_only=True)

    @property
    def verdict(self) -> str:
        """The state on the page."""
        return "failed" if self.error else self.state if self.backup else "no backup"


def _target(user: User) -> BackupTarget:
    if user.site.backups is None:
        raise NotFoundError(
            "the web server knows no backup target",
            hint="set target in the [backup] table of its configuration",
        )
    return user.site.backups


def _lent_target(user: User) -> BackupTarget:
    """The server's credentials for the target reach the data of all volumes."""
    if not user.has_all_volumes:
        raise AccessError("using the backup target needs the role admin or gateway")
    return _target(user)


@route(router, "GET /backups")
def list_last_backups(user: User, selection: Selected) -> Page[LastBackup]:
    """Each volume's latest backup in the target of the server's configuration."""
    with user.site.slow_request():
        latest, now = _target(user).latest.get(), datetime.now(UTC)

    def describe(volume: VolumeInfo) -> LastBackup:
        jobs, error = backup_jobs(volume), backup_error(volume)
        if (backup := latest.get(volume.uuid or "")) is None:
            return LastBackup(
                volume.path, "none", error=error, condition=volume.condition, volume_id=volume.id
            )
        # The target can have lost a backup that the job has recorded.
        is_old = is_late(
            (now - backup.created).total_seconds(), user.site.settings.backup_max_age_s
        )
        is_old |= any(job.state == "late" for job in jobs)
        state: Literal["current", "late"] = "late" if is_old else "current"
        return LastBackup(
            volume.path, state, backup.created, backup, error, volume.condition, volume_id=volume.id
        )

    rows: list[LastBackup] = []
    for offset in itertools.count(0, PAGE_MAX):
        volumes, total = user.cluster.volumes.search(offset=offset, limit=PAGE_MAX)
        rows += (
            describe(volume)
            for volume in volumes
            if backup_jobs(volume)
            or not (
                volume.link or volume.unfinished or is_file_system_data(volume.path, volume.size)
            )
        )
        if offset + PAGE_MAX >= total:
            break
    return selection.page(
        rows, shown=lambda row: (row.volume, row.verdict, _searched_id(row.backup, selection))
    )


def _searched_id(backup: BackupInfo | None, selection: Selection) -> str | None:
    """A short name, such as "db", also occurs among the random digits of IDs."""
    return backup.id if backup and len(selection.search.strip()) >= ID_SEARCH_MIN else None


@route(router, "GET /backup-history")
def list_backup_history(user: User, selection: Selected, volume_uuid: str = "") -> Page[BackupInfo]:
    """As `copygate backup list`, newest first. It includes deleted volumes and other clusters.
    `volume_uuid` selects the backups of one volume, also under its former names."""
    with user.site.slow_request():
        found = _lent_target(user).all.get()
    own = user.session.status().cluster_uuid if selection.search else ""

    def shown(one: BackupInfo) -> tuple[str | None, ...]:
        foreign_host = one.host if one.cluster not in ("", own) else None
        return one.volume, foreign_host, _searched_id(one, selection)

    chosen = (one for one in reversed(found) if volume_uuid in ("", one.volume_uuid))
    return selection.page(chosen, shown=shown)


@route(router, "POST /backups", 202)
def create_backup(user: User, body: NewBackup, if_id: SeenId = None) -> Job:
    """Starts `copygate backup create` to the configured target."""
    target, path = _lent_target(user), user.cluster.volumes.get(body.volume).path
    user.check_id(path, if_id)
    if not body.initialize:
        with user.site.slow_request():
            try:
                target.open(user.cluster).list()
            except CopygateError as error:
                target.record_failure(user.session, path, error)
                if isinstance(error, NotFoundError):  # the directory may be an empty mount point
                    error.hint = (
                        "check that it is mounted, or confirm that this is its first backup"
                    )
                raise

    def back_up(cluster: Connection, **monitor: Any) -> CreatedBackup:
        job = target.job
        try:
            return target.open(cluster).create(
                path, new_target=body.initialize, streams=job.streams, rate=job.rate, **monitor
            )
        finally:
            target.expire()

    return user.site.jobs.start(user.session, "backup", path, back_up)


@route(router, "POST /restore", 202)
def restore_backup(user: User, body: Restore, if_id: SeenId = None) -> Job:
    """Starts `copygate backup restore`. Repeat it to resume after a failure. A cancelled restore in
    place leaves a mix of both states."""
    target, path = _lent_target(user), volume_path(body.name)
    if body.in_place:
        volume = check_restore(user.session, path, take_over=body.take_over, if_id=if_id)
        if_id, resumes = volume.id, begun_backup(volume) == body.backup != ""
    else:
        resumes = restore_state.unfinished(user.session, path) is not None
    options = body.model_dump(exclude={"backup", "name"})
    if not resumes:
        with user.site.slow_request():
            if target.open(user.cluster).get(body.backup).id != body.backup:
                raise InvalidArgumentError(f"'{body.backup}' is not the ID of a backup")
    return user.site.jobs.start(
        user.session,
        "restore",
        path,
        lambda cluster, **monitor: target.open(cluster).restore(
            body.backup, path, if_id=if_id, streams=target.job.streams, **options, **monitor
        ),
    )
