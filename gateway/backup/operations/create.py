# SPDX-License-Identifier: BSD-3-Clause
"""Writes backups, and completes interrupted ones."""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace

from gateway.backup import placement
from gateway.backup.detached import detached
from gateway.backup.history import next_origin
from gateway.backup.operations import plan as backup_plan
from gateway.backup.operations import volume_pools
from gateway.backup.operations.results import CreatedBackup, backup_info
from gateway.backup.records import Backup, Plan
from gateway.backup.repository import Repository
from gateway.backup.store import UnansweredError
from gateway.backup.write import Writer, kept_alive
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import BusyError, CopygateError
from gateway.volumes import namespace
from gateway.volumes.names import MARK, torn_warning

_lock = threading.Lock()
_running: set[tuple[str, str]] = set()
"""The target's ID and the volume's UUID of each backup that this process is writing."""


@dataclass(frozen=True, slots=True)
class Job:
    """Writes backups to one target with the same options."""

    session: Session
    repository: Repository
    streams: int
    rate: int
    full: bool
    monitor: Monitor

    def back_up_snapshot(self, path: str) -> CreatedBackup:
        """Backs up "/volume@snapshot"."""
        session, began = self.session, time.monotonic()
        with self._exclusive(path.rpartition(MARK)[0]):
            plan, resumed = backup_plan.begin(
                session, self.repository, path, self.monitor, full=self.full
            )
            return _result(self._write(plan, resumed=resumed), began, resumed=resumed)

    def back_up_volumes(self, volumes: Sequence[str]) -> tuple[CreatedBackup, ...]:
        """Backs up the current state of the volumes, from snapshots of one moment.

        Interrupted backups are completed first. They hold an earlier state, but the new backups
        build on them, so their data is not copied again.
        """
        session, repository = self.session, self.repository
        began, made = time.monotonic(), []
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._exclusive(*volumes))
            resumed = {volume for volume in volumes if self._resume(volume)}
            waiting = stack.enter_context(
                backup_plan.new_snapshots(session, repository, volumes, self.monitor)
            )
            for volume in volumes:
                self.monitor.check()
                full = self.full and volume not in resumed  # only a full backup was resumed
                plan = backup_plan.start(session, repository, waiting[0], full=full)
                del waiting[0]
                made.append(_result(self._write(plan), began, resumed=volume in resumed))
                began = time.monotonic()
        return tuple(made)

    def _exclusive(self, *volumes: str) -> contextlib.AbstractContextManager[None]:
        session = self.session
        return _exclusive(
            self.repository, {namespace.get(session, v).uuid.hex(): v for v in volumes}
        )

    def _resume(self, volume: str) -> bool:
        session = self.session
        plan = backup_plan.interrupted(session, self.repository, volume, full=self.full)
        if plan is not None:
            self._write(plan, resumed=True)
        return plan is not None

    def _write(self, plan: Plan, *, resumed: bool = False) -> Backup:
        session, repository, monitor = self.session, self.repository, self.monitor
        timeout_s, cluster = float(STORE_TIMEOUT), session.status().cluster_uuid
        repository.claim(plan.id, cluster)
        with (
            self.session.core() as core,
            core.open_volume(plan.snapshot, read_only=True, io_timeout=timeout_s) as opened,
        ):
            if resumed:
                then = ", then backing up the current state" if plan.taken else ""
                monitor.notify(f"resuming interrupted backup {plan.id}{then}")
            snapshot = namespace.get(session, plan.snapshot)
            if snapshot.may_be_torn:
                monitor.notify(torn_warning(plan.snapshot))
            if (placed := volume_pools.placement_of(session, snapshot)) is not None:
                placement.write(repository, plan.id, placed, snapshot.block_size, snapshot.owner)
            origin = next_origin(repository.backups(), plan, cluster)
            with kept_alive(repository, plan):
                changed = backup_plan.changes(session, repository, plan, opened, monitor)
            writer = Writer(
                repository, plan, opened,
                streams=self.streams, rate=self.rate, sleep=monitor.sleep, origin=origin,
                monitor=monitor,
            )  # fmt: skip
            backup = writer.run(changed, lambda n: monitor.report("backup", n, 100, "percent"))
        if plan.taken:
            backup_plan.delete_older(session, repository, plan)
        return backup


def _result(backup: Backup, began: float, *, resumed: bool) -> CreatedBackup:
    seconds = round(time.monotonic() - began, 3)
    return CreatedBackup(**asdict(backup_info(backup)), resumed=resumed, seconds=seconds)


@contextlib.contextmanager
def _exclusive(repository: Repository, volumes: Mapping[str, str]) -> Iterator[None]:
    """Excludes other threads from `volumes` (paths by UUID), and releases their plans on failure.

    A plan identifies its writer by process ID. It therefore excludes only other processes, and
    would exclude them for as long as this process lives.
    """
    keys = {(repository.id, uuid) for uuid in volumes}
    with _lock:
        if busy := keys & _running:
            raise BusyError(
                "another backup of the volume is in progress",
                context={"volume": volumes[min(busy)[1]], "pid": os.getpid()},
                hint="wait until that backup has finished",
            )
        _running.update(keys)

    def leave() -> None:
        with _lock:
            _running.difference_update(keys)

    def release() -> None:
        try:
            for plan, _ in repository.unfinished().values():
                if plan.volume_uuid in volumes:
                    repository.release(replace(plan, host=socket.gethostname(), pid=os.getpid()))
        finally:
            leave()

    try:
        yield
    except UnansweredError:  # another request would delay the error by minutes
        leave()
        raise
    except BaseException:
        with contextlib.suppress(CopygateError, OSError):
            detached(release)
        raise
    leave()
