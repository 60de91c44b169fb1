# SPDX-License-Identifier: BSD-3-Clause
"""What commands and metrics report about a file system."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime

from gateway.fs.registry import DIRECTORY
from gateway.health.filesystems import FileSystemHealth, health_of
from gateway.proto import fs_pb2 as pb
from gateway.volumes.attributes import FS_DEFAULT

UNAVAILABLE = "unavailable"


@dataclass(frozen=True)
class FileSystemInfo:
    """Sizes are in bytes, for one replica."""

    name: str
    uuid: str
    state: str
    """"ready", "creating", "deleting" or "moving". In a list, "unavailable" means that its service
    does not answer; then only `name` and `service` are known."""
    created: datetime
    data: str
    """The volume, the bucket or the directory that has the data."""
    capacity: int | None
    trash_s: int
    files: int
    """Including directories."""
    live_bytes: int
    trashed_files: int
    trashed_bytes: int
    reclaimable_bytes: int
    """The sum of the next three."""
    unlinked_bytes: int
    """Of deleted files that may still be open."""
    overhead_bytes: int
    """Overwritten parts of slices, and padding to 4 KiB."""
    garbage_bytes: int
    """Of slices that are about to be deleted."""
    mounts: tuple[str, ...]
    stage_limit: int | None = None
    """The most that is staged in the cluster. None: writes are not staged."""
    stage_volume: str | None = None
    stage_short: bool = False
    """Writes are not staged at present, because the pool is short of space."""
    staged_bytes: int = 0
    """Of slices that are only in the stage."""
    staged_age_s: int = 0
    """Of the oldest slice that waits for its upload."""
    stuck_slices: int = 0
    """They cannot leave the stage. `check` tells why."""
    health: FileSystemHealth | None = None
    """None if the service is of an earlier version."""
    endpoint: str | None = None
    """None unless the data is in another S3 store than Amazon's."""
    region: str | None = None
    service: str = FS_DEFAULT
    """The name of its metadata service."""


def volume_of(system: pb.FileSystem) -> str:
    """The path of the volume for a file system's data."""
    path = f"{DIRECTORY}/{system.name}/data-{system.uuid[:8]}"
    return f"{path}-stage-{system.stage_id:08x}" if system.stage_id else path


def stage_of(system: pb.FileSystem) -> pb.FileSystem:
    """The stage, as a file system whose data is in a volume."""
    return pb.FileSystem(name=system.name, uuid=system.uuid, stage_id=system.stage_id)


def info_of(description: pb.Description) -> FileSystemInfo:
    system, totals = description.file_system, description.totals
    overhead = sum(usage.stored - usage.used for usage in (totals.linked, totals.trashed))
    garbage = totals.garbage + totals.cut
    return FileSystemInfo(
        name=system.name,
        uuid=system.uuid,
        state=pb.FileSystem.State.Name(system.state).lower(),
        created=datetime.fromtimestamp(system.created_s, UTC),
        data=system.data or f"volume {volume_of(system)}",
        capacity=system.capacity or None,
        trash_s=system.trash_s,
        files=totals.linked.inodes,
        live_bytes=totals.linked.used,
        trashed_files=totals.trashed.inodes,
        trashed_bytes=totals.trashed.used,
        reclaimable_bytes=totals.unlinked.stored + overhead + garbage,
        unlinked_bytes=totals.unlinked.stored,
        overhead_bytes=overhead,
        garbage_bytes=garbage,
        mounts=tuple(
            session.client + " (read-only)" * session.read_only for session in description.sessions
        ),
        stage_limit=system.stage_bytes or None,
        stage_volume=volume_of(system) if system.stage_id else None,
        stage_short=system.stage_short and bool(system.stage_bytes),
        staged_bytes=totals.staged,
        staged_age_s=description.staged_age_s,
        stuck_slices=description.stuck_slices,
        health=health_of(description.health) if description.HasField("health") else None,
        endpoint=system.endpoint or None,
        region=system.region or None,
        service=description.service or FS_DEFAULT,
    )


def unavailable(name: str, placement: pb.Placement) -> FileSystemInfo:
    """All that is known of a file system whose service does not answer."""
    system = pb.FileSystem(name=name, uuid=placement.uuid)
    known = info_of(pb.Description(file_system=system, service=placement.service))
    return replace(known, state=UNAVAILABLE, data="")
