# SPDX-License-Identifier: BSD-3-Clause
"""The part of `Backups` that opens a target and gets data back from it."""

# ruff: noqa: PLC0415

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from gateway.api.backup_find import find
from gateway.api.backup_results import Restored, backup_info
from gateway.api.names import volume_path
from gateway.api.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.errors import InvalidArgumentError
from gateway.units import parse_size

if TYPE_CHECKING:
    import os
    from collections.abc import Callable
    from threading import Event

    from gateway.api.session import Session
    from gateway.backup.layout import Source
    from gateway.backup.repository import Backup, Repository
    from gateway.backup.target import Target

STREAMS = 8
STREAMS_MAX = 64


class Restoring:
    """The base class of `Backups`, which describes the arguments."""

    def __init__(
        self,
        session: Session,
        target: str,
        key_file: str | os.PathLike[str] | None = None,
        *,
        endpoint: str | None = None,
        region: str | None = None,
    ) -> None:
        self._session = session
        self._url = target
        self._key_file = None if key_file is None else Path(key_file)
        self._endpoint = endpoint
        self._region = region

    def restore(
        self,
        name: str,
        new: str,
        *,
        lazy: bool = False,
        listen: str | None = None,
        on_ready: Callable[[], None] | None = None,
        streams: int = STREAMS,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Restored:
        """Restores the backup `name` (see `get`) to the new volume `new`.

        The call returns when all data is restored. It calls `on_ready` as soon as the volume can be
        used. A failure or cancellation leaves no volume. Raises ExistsError if `new` exists.

        With `lazy`, the volume can be used from the start, and this call serves the missing data
        to clients. In a cluster of several machines, give an address for that as `listen`
        ("IP:PORT"). After a failure or cancellation the volume stays, and reads of missing data
        wait until the restore is run again.
        """
        from gateway.backup.hold import held

        monitor = Monitor(progress, cancel, notice)
        _check_restore(lazy, listen, streams, monitor)
        repository = self._repository()
        backup = find(repository, name)
        with held(repository, backup):
            return self._restore(
                repository, backup, new,
                lazy=lazy, listen=listen, on_ready=on_ready, streams=streams, monitor=monitor,
            )  # fmt: skip

    def restore_curvebs(
        self,
        snapshot: str,
        new: str,
        size: int | str,
        *,
        lazy: bool = False,
        listen: str | None = None,
        on_ready: Callable[[], None] | None = None,
        streams: int = STREAMS,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> Restored:
        """Like `restore`, for a snapshot ("VOLUME@NUMBER") that CurveBS stored in the target.

        `size` is the size of the original volume, which CurveBS does not store there.
        """
        from gateway.backup.curvebs import CurveSnapshot

        monitor = Monitor(progress, cancel, notice)
        _check_restore(lazy, listen, streams, monitor)
        source = CurveSnapshot(self._target(rooted=True), snapshot, parse_size(str(size)))
        return self._restore(
            source, source.backup(), new,
            lazy=lazy, listen=listen, on_ready=on_ready, streams=streams, monitor=monitor,
        )  # fmt: skip

    def _restore(
        self,
        source: Source,
        backup: Backup,
        new: str,
        *,
        lazy: bool,
        listen: str | None,
        on_ready: Callable[[], None] | None,
        streams: int,
        monitor: Monitor,
    ) -> Restored:
        if lazy:
            from gateway.api.restore_lazy import restore_lazily

            written = restore_lazily(
                self._session, source, backup, new,
                listen=listen, streams=streams, monitor=monitor, on_ready=on_ready,
            )  # fmt: skip
        else:
            from gateway.api.restore import restore_whole

            written = restore_whole(
                self._session, source, backup, new, streams=streams, monitor=monitor
            )
            if on_ready is not None:
                on_ready()
        return Restored(volume_path(new), backup_info(backup), written)

    def _target(self, *, create: bool = False, rooted: bool = False) -> Target:
        from gateway.backup.target import Target

        return Target(
            self._url, endpoint=self._endpoint, region=self._region, create=create, rooted=rooted
        )

    def _repository(self, *, create: bool = False) -> Repository:
        from gateway.backup.repository import Repository
        from gateway.backup.seal import read_key

        key = None if self._key_file is None else read_key(self._key_file)
        return Repository(self._target(create=create), key, create=create)


def check_start(streams: int, monitor: Monitor) -> None:
    """Raises an error if `streams` is out of range or the operation is already cancelled."""
    if not 1 <= streams <= STREAMS_MAX:
        raise InvalidArgumentError(f"streams must be between 1 and {STREAMS_MAX}, not {streams}")
    monitor.check()


def _check_restore(lazy: bool, listen: str | None, streams: int, monitor: Monitor) -> None:
    if listen and not lazy:
        raise InvalidArgumentError("only a lazy restore listens on an address")
    check_start(streams, monitor)
