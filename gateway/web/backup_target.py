# SPDX-License-Identifier: BSD-3-Clause
"""The backup target of the server's configuration. A request can name no other."""

import logging
import os
from datetime import datetime

from gateway.api.backup_schedule import BackupJob
from gateway.api.backups import Backups
from gateway.api.volumes import VolumeInfo
from gateway.base.session import Session
from gateway.health.condition import BACKUP, ScheduledJob
from gateway.library.connection import Connection
from gateway.volumes.jobs import JobLog, backup_target
from gateway.web.cached import Cached

log = logging.getLogger("gateway.web")


class BackupTarget:
    """`backups` has the server's own session, and is only listed."""

    def __init__(self, job: BackupJob, backups: Backups) -> None:
        self.job = job
        self.latest = Cached(backups.latest)
        self.all = Cached(backups.list)

    def open(self, cluster: Connection) -> Backups:
        job = self.job
        return cluster.backups(
            job.target, key_file=job.key_file,
            endpoint=job.endpoint, region=job.region, no_encryption=job.no_encryption,
        )  # fmt: skip

    def record_failure(self, session: Session, path: str, error: Exception) -> None:
        """For a backup that fails before the library, which records its own failures, has begun."""
        JobLog(session, BACKUP, backup_target(self.job.target), None, log.warning).fail(
            [path], error
        )

    def expire(self) -> None:
        self.latest.expire()
        self.all.expire()

    def command_values(self) -> dict[str, str | bool]:
        """For the equivalent commands."""
        job = self.job
        return {
            "target": job.target,
            "key_file": os.fspath(job.key_file or ""),
            "no_encryption": job.no_encryption,
            "endpoint": job.endpoint or "",
            "region": job.region or "",
            "rate": str(job.rate or ""),
        }


def backup_jobs(volume: VolumeInfo) -> list[ScheduledJob]:
    return [job for job in volume.condition.jobs if job.kind == BACKUP] if volume.condition else []


def backup_error(volume: VolumeInfo) -> str | None:
    """Why the last attempt to back the volume up has failed."""
    return next((job.error for job in backup_jobs(volume) if job.error), None)


def last_backups(target: BackupTarget | None, volumes: list[VolumeInfo]) -> dict[str, datetime]:
    """By path. The target overrules the record of a job, whose backup it may have lost."""
    latest = target.latest.peek() if target else None
    listed = backup_target(target.job.target) if target and latest is not None else None
    found = {}
    for volume in volumes:
        times = [job.last_success for job in backup_jobs(volume) if job.target != listed]
        if latest and (backup := latest.get(volume.uuid or "")):
            times.append(backup.created)
        if newest := max(filter(None, times), default=None):
            found[volume.path] = newest
    return found
