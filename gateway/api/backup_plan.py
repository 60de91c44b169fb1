# SPDX-License-Identifier: BSD-3-Clause
"""Which snapshot a backup is made of, and since which one a volume's changes are read."""

from __future__ import annotations

import contextlib
import os
import socket
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from gateway.api.names import MARK
from gateway.api.snapshots import find
from gateway.backup.layout import Range, union
from gateway.backup.repository import Plan, Repository, new_id
from gateway.errors import BusyError, CopygateError

if TYPE_CHECKING:
    from gateway.api.cluster import Cluster
    from gateway.client.mds import Snapshot
    from gateway.core import Volume


def begin(cluster: Cluster, repository: Repository, path: str) -> tuple[Plan, bool]:
    """Begins a backup of "/volume", for which a snapshot is taken, or of "/volume@name"; or goes on
    with one that was interrupted, then it is True."""
    volume, mark, _ = path.rpartition(MARK)
    volume = volume if mark else path
    uuid = cluster.get(volume).uuid.hex()
    snapshots = _snapshots(cluster, volume)
    interrupted = repository.resume(uuid, volume, snapshots, path if mark else None)
    if interrupted is not None:
        return interrupted, True
    backup = new_id(datetime.now(UTC))
    name = path if mark else f"{volume}{MARK}{_own(repository)}{backup}"
    snapshot = find(cluster, path) if mark else cluster.create_snapshot(name)
    if snapshot.is_pending:
        if not mark:
            cluster.delete_snapshot(name)
        raise BusyError(
            "the snapshot is pending: it may still receive writes from a client",
            context={"snapshot": snapshot.path},
            hint="the volume's writer does not respond; see `copygate volume info`",
        )
    plan = Plan(
        id=backup,
        volume=volume,
        volume_uuid=uuid,
        size=snapshot.size,
        snapshot=snapshot.path,
        snapshot_uuid=snapshot.uuid.hex(),
        snapshot_number=snapshot.number,
        taken=not mark,
        base="",
        created_us=int(snapshot.created.timestamp() * 1e6),
        host=socket.gethostname(),
        pid=os.getpid(),
    )
    try:
        return repository.begin_from(plan, _bases(cluster, repository, plan)), False
    except BaseException:
        if not mark:  # the next try takes its own; the target may be full for long
            with contextlib.suppress(CopygateError):
                cluster.delete_snapshot(name)
        raise


def _bases(cluster: Cluster, repository: Repository, plan: Plan) -> list[str]:
    """Backups of the volume, the best to build on first: the last one whose snapshot is there. From
    others only equal pieces are taken."""
    snapshots = _snapshots(cluster, plan.volume)
    found = [b for b in repository.backups() if b.volume_uuid == plan.volume_uuid]
    found.sort(key=lambda b: (_is_since(b, plan, snapshots), b.created_us), reverse=True)
    return [backup.id for backup in found]


def _snapshots(cluster: Cluster, volume: str) -> dict[str, Snapshot]:
    """By uuid, those that a volume's state can be compared with."""
    found = cluster.snapshots(volume)
    return {s.uuid.hex(): s for s in found if not (s.is_being_deleted or s.is_suspect)}


def _is_since(base: Plan, plan: Plan, snapshots: dict[str, Snapshot]) -> bool:
    return base.snapshot_uuid in snapshots and base.snapshot_number <= plan.snapshot_number


def changes(
    cluster: Cluster, repository: Repository, plan: Plan, snapshot: Volume
) -> list[Range] | None:
    """What has changed since the plan's base; None: that cannot be told any more."""
    if not plan.base:
        return None
    base = repository.backup(plan.base)
    if base.snapshot_uuid == plan.snapshot_uuid:
        return []
    if not _is_since(base, plan, _snapshots(cluster, plan.volume)):
        return None
    found = union(snapshot.changes(base.snapshot_number, plan.size, 0))
    # Its versions may have been forgotten while we asked.
    return found if _is_since(base, plan, _snapshots(cluster, plan.volume)) else None


def delete_older(cluster: Cluster, repository: Repository, plan: Plan) -> None:
    """Of the snapshots that were taken for backups to this target only the last is needed."""
    for found in cluster.snapshots(plan.volume):
        ours = found.name.startswith(_own(repository)) and found.uuid.hex() != plan.snapshot_uuid
        if ours and not found.is_being_deleted:
            with contextlib.suppress(CopygateError):  # protected or read by somebody: next time
                cluster.delete_snapshot(found.path)


def _own(repository: Repository) -> str:
    return f"backup-{repository.id}-"
