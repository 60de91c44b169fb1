# SPDX-License-Identifier: BSD-3-Clause
"""Prepares a chunkserver's data directory, which the cluster refuses, to join it again.

Both operations lose data. They hold the directory's lock and pass a warning to ``confirm``, if it
is given. Unless that returns True, they change nothing and raise OperationCancelledError.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from gateway import cancellation
from gateway.api.copysets import describe
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.chunkserver import rejoin as directory
from gateway.chunkserver.identity import Identity
from gateway.daemon.folder import exclusive
from gateway.errors import BusyError, InvalidArgumentError, OperationCancelledError
from gateway.proto.cluster_pb2 import ChunkserverStatus

# `copygate up` starts a chunkserver that was refused again and again: its lock is free in between.
LOCK_PATIENCE_S = 30.0
# Whoever reports within this time is alive.
SILENCE_MS = 4000
POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class Rejoined:
    """A data directory on which the chunkserver can be started again."""

    folder: str
    kept: bool
    replaces: str | None
    """The UUID of the disk whose replicas the emptied directory will receive."""


@cancellation.operation
def empty(
    session: Session,
    folder: str | os.PathLike[str],
    *,
    data_is_lost: bool = False,
    confirm: Callable[[str], bool] | None = None,
    cancel: threading.Event | None = None,
) -> Rejoined:
    """Deletes the data of a stopped chunkserver, which then copies its replicas again.

    Raises InvalidArgumentError if the cluster may need the data, unless `data_is_lost` is set.
    Raises BusyError if the chunkserver is running.
    """
    path, monitor = Path(folder).resolve(), Monitor(cancel=cancel)
    with _held(path, monitor):
        assess = partial(_assess, session, path, monitor, data_is_lost=data_is_lost)
        disk, is_known, lives = shown = assess()
        warning = f"Everything in {path} will be deleted and copied again from the other replicas."
        if lives:
            warning += "\nA copy of this directory is in use, so it will join as a new chunkserver."
        _confirm(confirm, warning, monitor, is_same=lambda: assess() == shown)
        replaces = disk if is_known and not lives else None
        directory.empty(path, replaces=replaces)
    return Rejoined(str(path), kept=False, replaces=replaces)


@cancellation.operation
def keep_data(
    folder: str | os.PathLike[str],
    *,
    confirm: Callable[[str], bool] | None = None,
    cancel: threading.Event | None = None,
) -> Rejoined:
    """Lets a cluster with one replica continue with outdated data. All later writes are lost."""
    path, monitor = Path(folder).resolve(), Monitor(cancel=cancel)
    with _held(path, monitor):
        disk = directory.disk_of(path)  # refuses any other directory
        warning = (
            f"If no other replica exists, the cluster will continue with the data in {path}. "
            "All writes that are newer than this data will be lost."
        )
        _confirm(confirm, warning, monitor, is_same=lambda: directory.disk_of(path) == disk)
        Identity(path).keep()
    return Rejoined(str(path), kept=True, replaces=None)


def _assess(
    session: Session, path: Path, monitor: Monitor, *, data_is_lost: bool
) -> tuple[str, bool, bool]:
    """Returns the disk's UUID, whether the cluster knows it, and whether a copy of it is in use."""
    disk = directory.disk_of(path)
    found = _find(session, disk)
    lives = found is not None and _lives(session, disk, monitor)
    if found is not None and found.copysets and not lives and not data_is_lost:
        _check_others(session, path, found.id)
    return disk, found is not None, lives


def _confirm(
    confirm: Callable[[str], bool] | None,
    warning: str,
    monitor: Monitor,
    *,
    is_same: Callable[[], bool],
) -> None:
    """The answer can take long, so `is_same` repeats the checks afterwards."""
    if confirm is not None and not confirm(warning):
        raise OperationCancelledError("the operation was not confirmed")
    if confirm is not None and not is_same():
        raise BusyError(
            "the directory or its chunkserver has changed since the warning",
            hint="run the command again",
        )
    monitor.check()


@contextlib.contextmanager
def _held(folder: Path, monitor: Monitor) -> Iterator[None]:
    deadline = time.monotonic() + LOCK_PATIENCE_S
    with contextlib.ExitStack() as stack:
        while True:
            try:
                stack.enter_context(exclusive(folder, "the chunkserver's data directory", "FOLDER"))
                break
            except BusyError:
                if time.monotonic() > deadline:
                    raise
            monitor.sleep(POLL_S)
        yield


def _find(session: Session, disk: str) -> ChunkserverStatus | None:
    return next((s for s in session.status().chunkservers if s.uuid == disk), None)


def _lives(session: Session, disk: str, monitor: Monitor) -> bool:
    """Whether another process than that of this folder, which is stopped, reports as the disk."""
    while True:
        found = _find(session, disk)
        if found is None or not found.HasField("last_heartbeat_ms_ago"):
            return False
        before = found.last_heartbeat_ms_ago
        if before > SILENCE_MS:
            return False
        monitor.sleep(POLL_S)
        found = _find(session, disk)
        if found is not None and found.last_heartbeat_ms_ago < before:
            return True


def _check_others(session: Session, folder: Path, chunkserver: int) -> None:
    """Refuses while a copyset may need what is in the folder."""
    if session.status().replicas == 1:
        raise InvalidArgumentError(
            "the cluster has only one replica, so no other chunkserver has this data",
            context={"folder": folder},
            hint="use --keep-data to continue with this data, or --data-is-lost to delete it",
        )
    stuck = [
        found.copyset
        for found in map(
            describe, session.run(lambda mds: mds.list_copysets(chunkserver_id=chunkserver))
        )
        if found.state in {"no majority", "leaderless"}
    ]
    if stuck:
        raise InvalidArgumentError(
            f"{len(stuck)} copysets of chunkserver {chunkserver} have no leader and may need "
            "the data in this directory",
            context={"copysets": ", ".join(stuck[:8])},
            hint="start the other chunkservers first, or use --data-is-lost",
        )
