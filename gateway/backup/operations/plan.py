# SPDX-License-Identifier: BSD-3-Clause
"""Which snapshot a backup is made of, and since which one a volume's changes are read."""

import contextlib
import os
import socket
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from gateway.backup.history import position
from gateway.backup.layout import Range, union
from gateway.backup.names import new_id
from gateway.backup.records import Plan
from gateway.backup.repository import Repository
from gateway.errors import CopygateError, NotFoundError, StorageError
from gateway.volumes import namespace, scanning, snapshots
from gateway.volumes.names import MARK
from gateway.volumes.snapshots import find
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume
lazy from gateway.records import Snapshot


def begin(
    session: Session, repository: Repository, path: str, monitor: Monitor, *, full: bool = False
) -> tuple[Plan, bool]:
    """Begins a backup of "/volume", for which a snapshot is taken, or of "/volume@name"; or goes on
    with one that was interrupted, then it is True. A `full` backup has no base."""
    plan = interrupted(session, repository, path, full=full)
    if plan is not None:
        return plan, True
    if MARK in path:
        snapshot = snapshots.await_final(session, find(session, path), monitor)
        plan = _plan(session, snapshot, new_id(datetime.now(UTC)), taken=False)
        return start(session, repository, plan, full=full), False
    with new_snapshots(session, repository, [path], monitor) as waiting:
        plan = start(session, repository, waiting[0], full=full)
        waiting.clear()
    return plan, False


def interrupted(session: Session, repository: Repository, path: str, *, full: bool) -> Plan | None:
    """Takes over the interrupted backup of a volume or snapshot, if there is one."""
    volume = path.rpartition(MARK)[0] or path
    uuid, snapshots = namespace.get(session, volume).uuid.hex(), _snapshots(session, volume)
    plan = repository.resume(uuid, volume, snapshots, path if MARK in path else None)
    if plan is not None and plan.base and full:
        repository.abandon(plan.id)
        return None
    return plan


@contextlib.contextmanager
def new_snapshots(
    session: Session, repository: Repository, volumes: Sequence[str], monitor: Monitor
) -> Iterator[list[Plan]]:
    """Takes snapshots of the volumes at one moment, and yields a plan for each.

    The caller removes a plan from the list once it has started. The snapshots of the others are
    deleted at the end: the next attempt takes its own, and the target may be full for long.
    """
    ids = [new_id(datetime.now(UTC)) for _ in volumes]
    names = [f"{volume}{MARK}{_own(repository)}{ids[0]}" for volume in volumes]
    taken = snapshots.create_patiently(session, names, monitor)
    waiting = None
    try:
        taken = [snapshots.await_final(session, snapshot, monitor) for snapshot in taken]
        waiting = [_plan(session, s, i, taken=True) for s, i in zip(taken, ids, strict=True)]
        yield waiting
    finally:
        for name in names if waiting is None else [plan.snapshot for plan in waiting]:
            with contextlib.suppress(CopygateError):
                snapshots.delete(session, name)


def _plan(session: Session, snapshot: Snapshot, backup: str, *, taken: bool) -> Plan:
    volume = snapshot.path.rpartition(MARK)[0]
    return Plan(
        id=backup,
        volume=volume,
        volume_uuid=namespace.get(session, volume).uuid.hex(),
        size=snapshot.size,
        snapshot=snapshot.path,
        snapshot_uuid=snapshot.uuid.hex(),
        snapshot_number=snapshot.number,
        taken=taken,
        base="",
        created_us=int(snapshot.created.timestamp() * 1e6),
        host=socket.gethostname(),
        pid=os.getpid(),
    )


def start(session: Session, repository: Repository, plan: Plan, *, full: bool) -> Plan:
    """Stores the plan at the target, with the best base unless the backup is `full`."""
    return repository.begin_from(plan, [] if full else _bases(session, repository, plan))


def _bases(session: Session, repository: Repository, plan: Plan) -> list[str]:
    """Backups of the volume, the best to build on first: the last one whose snapshot is there. From
    others only equal pieces are taken."""
    snapshots = _snapshots(session, plan.volume)
    found = [b for b in repository.backups() if b.volume_uuid == plan.volume_uuid]
    found.sort(key=lambda b: (_is_since(b, plan, snapshots), position(b)), reverse=True)
    return [backup.id for backup in found]


def _snapshots(session: Session, volume: str) -> dict[str, Snapshot]:
    """By uuid, those that a volume's state can be compared with."""
    found = snapshots.of_volume(session, volume)
    return {s.uuid.hex(): s for s in found if not (s.is_being_deleted or s.is_suspect)}


def _is_since(base: Plan, plan: Plan, snapshots: dict[str, Snapshot]) -> bool:
    return base.snapshot_uuid in snapshots and base.snapshot_number <= plan.snapshot_number


def changes(
    session: Session, repository: Repository, plan: Plan, snapshot: Volume, monitor: Monitor
) -> list[Range] | None:
    """What has changed since the plan's base; None: that cannot be told any more."""
    if not plan.base:
        return None
    try:
        base = repository.backup(plan.base)
    except NotFoundError, StorageError:
        return None
    if base.snapshot_uuid == plan.snapshot_uuid:
        return []
    if not _is_since(base, plan, _snapshots(session, plan.volume)):
        return None
    found = union(scanning.changes(snapshot, base.snapshot_number, plan.size, monitor))
    # Its versions may have been forgotten while we asked.
    return found if _is_since(base, plan, _snapshots(session, plan.volume)) else None


def delete_older(session: Session, repository: Repository, plan: Plan) -> None:
    """Of the snapshots that were taken for backups to this target only the last is needed."""
    for found in snapshots.of_volume(session, plan.volume):
        ours = found.name.startswith(_own(repository)) and found.number < plan.snapshot_number
        if ours and not found.is_being_deleted:
            with contextlib.suppress(CopygateError):  # protected or read by somebody: next time
                snapshots.delete(session, found.path)


def _own(repository: Repository) -> str:
    return f"backup-{repository.id}-"
