# SPDX-License-Identifier: BSD-3-Clause
"""The pages of the backups in the configured target."""

import contextlib
from dataclasses import replace

from fastapi import APIRouter, Request, Response

from gateway.api.volumes import VolumeInfo
from gateway.backup.operations.results import BackupInfo
from gateway.errors import AccessError, InvalidArgumentError, NotFoundError
from gateway.health import health
from gateway.health.condition import BACKUP, VolumeProblem
from gateway.web import api_backups
from gateway.web.jobs import Job
from gateway.web.pages import pool_names
from gateway.web.render import render
from gateway.web.routes import Selected
from gateway.web.site import User

router = APIRouter()


def _jobs(user: User) -> list[Job]:
    """Copies, so that a job is not shown as done beside a list that lacks its result."""
    found = user.site.jobs.of(user.login)
    return [replace(job) for job in found if job.operation in ("backup", "restore")][:5]


@router.get("/backups")
def backups(request: Request, user: User, selection: Selected) -> Response:
    jobs, oldest_first = _jobs(user), replace(selection, sort=selection.sort or "created")
    try:
        page = api_backups.list_last_backups(user, oldest_first)
    except NotFoundError as error:  # there is no target, or no backup has initialized it
        return render(request, "backups", page=None, missing=error, problems=_problems(user, []))
    problems = _problems(user, page.items)
    return render(request, "backups", page=page, jobs=jobs, problems=problems)


def _problems(user: User, rows: list[api_backups.LastBackup]) -> list[VolumeProblem]:
    """The late and failed backups that have no row, such as those of file systems."""
    shown = {row.volume for row in rows}
    others = (
        one for one in health.status(user.session).volume_conditions if one.volume not in shown
    )
    return [p for one in others for p in one.condition.problems if p.code.startswith(BACKUP)]


@router.get("/backups/history")
def history(request: Request, user: User, selection: Selected, volume_uuid: str = "") -> Response:
    jobs = _jobs(user)
    try:
        page = api_backups.list_backup_history(user, selection, volume_uuid)
    except NotFoundError as error:
        return render(request, "backups", page=None, missing=error, problems=_problems(user, []))
    return render(
        request,
        "backup-history",
        page=page,
        jobs=jobs,
        pools=pool_names(user),
        cluster_uuid=user.session.status().cluster_uuid,
        present=_present(user, page.items),
    )


def _present(user: User, found: list[BackupInfo]) -> dict[str, VolumeInfo]:
    """The volumes that now have the names in the backups, by path."""
    present = {}
    for path in {backup.volume for backup in found}:
        with contextlib.suppress(AccessError, InvalidArgumentError, NotFoundError):
            present[path] = user.cluster.volumes.get(path)
    return present
