# SPDX-License-Identifier: BSD-3-Clause
"""Backups of volumes in a directory or an S3 bucket.

Each operation has a module of its own. They are imported on first use, because the libraries for
object stores and encryption are large.
"""

# ruff: noqa: PLC0415

from __future__ import annotations

import time
from dataclasses import asdict
from typing import TYPE_CHECKING

from gateway.api.backup_find import find
from gateway.api.backup_restoring import STREAMS, STREAMS_MAX, Restoring, check_start
from gateway.api.backup_results import (
    BackupInfo,
    CreatedBackup,
    Pruned,
    Verification,
    backup_info,
)
from gateway.api.names import volume_path
from gateway.api.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.api.retention import parse_keep
from gateway.errors import InvalidArgumentError
from gateway.units import format_size, parse_period, parse_size

if TYPE_CHECKING:
    from threading import Event

__all__ = ["DAY_S", "RATE_MIN", "STREAMS", "STREAMS_MAX", "Backups"]

DAY_S = 86_400
RATE_MIN = 64 << 10
"""With less an interrupted backup could not be told from a slow one."""


class Backups(Restoring):
    """The backups in `target`: a directory or s3://BUCKET/PREFIX.

    `key_file` holds the encryption key as 64 hexadecimal digits. S3 credentials come from the
    AWS_ variables, which `endpoint` and `region` override. Only `create` and the restores contact
    the cluster. `streams` is the number of objects that are copied concurrently, and progress is
    reported in percent.
    """

    def create(
        self,
        volume: str,
        *,
        streams: int = STREAMS,
        rate: int | str = 0,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> CreatedBackup:
        """Backs up a volume, which can stay in use, or a snapshot ("vol1@monday").

        The first backup initializes the target, and later ones read only the changes. `rate` limits
        the bytes read per second. After a failure or cancellation, the next call resumes the same
        backup. Raises BusyError if another backup of the volume to this target is in progress.
        """
        from gateway.api.backup_create import create

        began, monitor = time.monotonic(), Monitor(progress, cancel, notice)
        limit = parse_size(str(rate))
        if 0 < limit < RATE_MIN:
            raise InvalidArgumentError(
                f"--rate must be at least {format_size(RATE_MIN)} per second"
            )
        check_start(streams, monitor)
        self._session.cluster.get(volume)  # before a target is made for nothing
        repository = self._repository(create=True)
        if repository.is_new:  # the directory may be where a file system should be mounted
            monitor.notify(f"{self._url} contains no backups: initialized as a new target")
        path = volume_path(volume)
        backup, resumed = create(
            self._session, repository, path, streams=streams, rate=limit, monitor=monitor
        )
        seconds = round(time.monotonic() - began, 3)
        return CreatedBackup(**asdict(backup_info(backup)), resumed=resumed, seconds=seconds)

    def get(self, name: str) -> BackupInfo:
        """Returns the backup with this ID, or the latest backup of the volume with this name.

        Raises NotFoundError, or InvalidArgumentError if several volumes share the name.
        """
        return backup_info(find(self._repository(), name))

    def list(self) -> tuple[BackupInfo, ...]:
        """Returns the complete backups, oldest first. Raises NotFoundError if it is no target."""
        return tuple(map(backup_info, self._repository().backups()))

    def verify(
        self,
        name: str | None = None,
        *,
        deep: bool = False,
        streams: int = STREAMS,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
    ) -> Verification:
        """Checks that the objects of one backup (see `get`), or of all, exist and have their size.

        `deep` also reads all data and compares the checksums. Damage does not raise an error: test
        `ok` in the result.
        """
        from gateway.api.backup_verify import verify

        monitor = Monitor(progress, cancel)
        check_start(streams, monitor)
        return verify(self._repository(), name, deep=deep, streams=streams, monitor=monitor)

    def prune(self, *ids: str, keep: str | None = None, give_up: int | str = DAY_S) -> Pruned:
        """Deletes the backups `ids`, those that `keep` does not retain, and unreferenced objects.

        `keep="24h,7d"` retains each volume's last backup of each of 24 hours and 7 days.
        Interrupted backups that are older than `give_up` (seconds, or text such as "12h") are
        discarded. Raises NotFoundError, and deletes nothing, if an ID is unknown.
        """
        from gateway.api.backup_prune import prune

        rules = parse_keep(keep) if keep else []
        give_up_s = parse_period(give_up if isinstance(give_up, str) else f"{give_up}s")
        return prune(self._repository(), ids, rules, give_up_s)

    def check(self) -> Pruned:
        """Returns what `prune()` without arguments would delete, and changes nothing."""
        from gateway.api.backup_prune import check

        return check(self._repository(), DAY_S)
