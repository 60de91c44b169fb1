# SPDX-License-Identifier: BSD-3-Clause
"""Writes a backup, or completes an interrupted one."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator

from gateway.api import backup_plan
from gateway.api.names import MARK
from gateway.api.progress import Monitor
from gateway.api.session import Session
from gateway.api.timeouts import STORE_TIMEOUT
from gateway.backup.repository import Backup, Plan, Repository
from gateway.backup.target import UnansweredError
from gateway.backup.write import Writer
from gateway.errors import BusyError, CopygateError

_lock = threading.Lock()
_running: set[tuple[str, str]] = set()
"""The target's ID and the volume's UUID of each backup that this process is writing."""


def create(
    session: Session,
    repository: Repository,
    path: str,
    *,
    streams: int,
    rate: int,
    monitor: Monitor,
) -> tuple[Backup, bool]:
    """Backs up "/volume" or "/volume@snapshot". Also returns whether the backup was resumed."""
    cluster = session.cluster
    volume = path.rpartition(MARK)[0] or path
    with _only_thread(repository, volume, cluster.get(volume).uuid.hex()):
        plan, resumed = backup_plan.begin(cluster, repository, path)
        with _released_on_error(repository, plan):
            if resumed:
                monitor.notify(f"resuming interrupted backup {plan.id}")
            backup = _write(session, repository, plan, streams=streams, rate=rate, monitor=monitor)
        if plan.taken:
            backup_plan.delete_older(cluster, repository, plan)
    return backup, resumed


def _write(
    session: Session,
    repository: Repository,
    plan: Plan,
    *,
    streams: int,
    rate: int,
    monitor: Monitor,
) -> Backup:
    with (
        session.core() as core,
        core.open_volume(plan.snapshot, read_only=True, io_timeout=float(STORE_TIMEOUT)) as opened,
    ):
        changed = backup_plan.changes(session.cluster, repository, plan, opened)
        writer = Writer(repository, plan, opened, streams=streams, rate=rate, sleep=monitor.sleep)
        return writer.run(changed, lambda done: monitor.report("backup", done, 100, "percent"))


@contextlib.contextmanager
def _only_thread(repository: Repository, volume: str, uuid: str) -> Iterator[None]:
    """A plan identifies its writer by process ID, so it excludes only other processes."""
    key = repository.id, uuid
    with _lock:
        if key in _running:
            raise BusyError(
                "another backup of the volume is in progress",
                context={"volume": volume, "pid": os.getpid()},
                hint="wait until that backup has finished",
            )
        _running.add(key)
    try:
        yield
    finally:
        with _lock:
            _running.remove(key)


@contextlib.contextmanager
def _released_on_error(repository: Repository, plan: Plan) -> Iterator[None]:
    """The caller's process outlives a failed backup, so others would think that it still writes."""
    try:
        yield
    except UnansweredError:  # another request would delay the error by minutes
        raise
    except Exception:
        with contextlib.suppress(CopygateError, OSError):
            repository.release(plan)
        raise
