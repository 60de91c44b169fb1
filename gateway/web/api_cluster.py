# SPDX-License-Identifier: BSD-3-Clause
"""The API of the cluster as a whole: health, disks, file systems, backups, users and jobs."""

import itertools
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal

from fastapi import APIRouter

from gateway.api import problems
from gateway.api.backup_schedule import is_file_system_data
from gateway.api.copysets import Copyset, Copysets
from gateway.api.logins import Login
from gateway.api.users import UserInfo
from gateway.api.volumes import VolumeInfo
from gateway.backup.operations.results import BackupInfo
from gateway.errors import NotFoundError
from gateway.fs.registry import DIRECTORY
from gateway.fs.report import FileSystemInfo
from gateway.health.activity import Activity
from gateway.health.condition import BACKUP, Condition, ScheduledJob, is_late
from gateway.health.status import Chunkserver, Pool, Status
from gateway.library.filesystems import FileSystems
from gateway.web.jobs import Job
from gateway.web.routes import PAGE_MAX, Page, Selected, route
from gateway.web.site import User

router = APIRouter(tags=["Cluster"])


@dataclass(frozen=True)
class LastBackup:
    """A volume and its latest backup. `created` is the time of the state in that backup."""

    volume: str
    state: Literal["current", "late", "none"]
    created: datetime | None = None
    backup: BackupInfo | None = None
    error: str | None = None
    """Why the volume's scheduled backup has failed."""
    condition: Condition | None = None


@route(router, "GET /login")
def get_login(user: User) -> Login:
    """The caller's user, roles and scope."""
    return user.login


@route(router, "GET /status")
def get_status(user: User) -> Status:
    """As `copygate status`."""
    return user.cluster.status()


@route(router, "GET /problems")
def get_problems(user: User) -> problems.Report:
    """As `copygate cluster check`."""
    return problems.check(user.session)


@route(router, "GET /activity")
def get_activity(user: User) -> Activity:
    """The IO of all clients in the last ten minutes."""
    return user.cluster.activity()


@route(router, "GET /pools")
def list_pools(user: User, selection: Selected) -> Page[Pool]:
    """As `copygate pool list`."""
    return selection.page(user.cluster.pools.list())


@route(router, "GET /chunkservers")
def list_chunkservers(user: User, selection: Selected) -> Page[Chunkserver]:
    """The chunkservers of `copygate status`."""
    return selection.page(user.cluster.status().chunkservers)


@route(router, "GET /replica-moves")
def list_replica_moves(user: User, selection: Selected) -> Page[Copyset]:
    """The copysets of which a replica is being moved or rebuilt."""
    return selection.page(Copysets(user.session).list(changing=True))


@route(router, "GET /filesystems")
def list_filesystems(user: User, selection: Selected) -> Page[FileSystemInfo]:
    """As `copygate fs list`."""
    # The file metadata service knows only the web server, so the scope is applied here.
    with user.site.slow_request():
        found = FileSystems(user.site.session).list()
    return selection.page(one for one in found if user.login.may_see(f"{DIRECTORY}/{one.name}"))


@route(router, "GET /backups")
def list_last_backups(user: User, selection: Selected) -> Page[LastBackup]:
    """Each volume's latest backup in the target of the server's configuration."""
    with user.site.slow_request():
        latest, now = user.site.latest_backups(), datetime.now(UTC)

    def describe(volume: VolumeInfo) -> LastBackup:
        jobs = _backup_jobs(volume)
        error = next((job.error for job in jobs if job.error), None)
        if (backup := latest.get(volume.uuid or "")) is None:
            return LastBackup(volume.path, "none", error=error, condition=volume.condition)
        # The target can have lost a backup that the job has recorded.
        is_old = is_late(
            (now - backup.created).total_seconds(), user.site.settings.backup_max_age_s
        )
        is_old |= any(job.state == "late" for job in jobs)
        state: Literal["current", "late"] = "late" if is_old else "current"
        return LastBackup(volume.path, state, backup.created, backup, error, volume.condition)

    rows: list[LastBackup] = []
    for offset in itertools.count(0, PAGE_MAX):
        volumes, total = user.cluster.volumes.search(offset=offset, limit=PAGE_MAX)
        rows += (
            describe(volume)
            for volume in volumes
            if _backup_jobs(volume)
            or not (
                volume.link or volume.unfinished or is_file_system_data(volume.path, volume.size)
            )
        )
        if offset + PAGE_MAX >= total:
            break
    return selection.page(rows)


def _backup_jobs(volume: VolumeInfo) -> list[ScheduledJob]:
    return [job for job in volume.condition.jobs if job.kind == BACKUP] if volume.condition else []


@route(router, "GET /users")
def list_users(user: User, selection: Selected) -> Page[UserInfo]:
    """As `copygate user list`."""
    return selection.page(user.cluster.users.list())


@route(router, "GET /jobs")
def list_jobs(user: User, selection: Selected) -> Page[Job]:
    """The caller's recent jobs on this server, or everyone's for an administrator."""
    return selection.page(user.site.jobs.of(user.login))


@route(router, "GET /jobs/{job_id}")
def get_job(user: User, job_id: str) -> Job:
    """A job's progress, result or error."""
    for job in user.site.jobs.of(user.login):
        if job.id == job_id:
            return job
    raise NotFoundError(
        "this web server does not know the job",
        hint="if the server was restarted, the job may be incomplete; start it again",
    )


@route(router, "DELETE /jobs/{job_id}", 202)
def cancel_job(user: User, job_id: str) -> Job:
    """Asks a job to stop. Its state changes when it has."""
    job = get_job(user, job_id)
    job.cancel.set()
    return job
