# SPDX-License-Identifier: BSD-3-Clause
"""What the operations on a backup target return."""

from dataclasses import dataclass, field
from datetime import datetime
from uuid import UUID

from gateway.base.results import NOT_IN_JSON, json_key
lazy from gateway.backup.records import Backup


@dataclass(frozen=True, slots=True)
class BackupInfo:
    """A complete backup. Sizes are in bytes."""

    id: str
    volume: str
    size: int
    snapshot: str
    base: str
    """The ID of the backup whose objects this one reuses, or ""."""
    read: int
    """How much was read from the volume."""
    added: int
    """How much was added to the target."""
    created: datetime
    """When the snapshot was taken."""
    cluster: str = field(default="", kw_only=True)
    """The UUID of the volume's cluster, or "" if the backup does not record it."""
    host: str = field(default="", kw_only=True)
    """The machine that wrote the backup."""
    volume_uuid: str = field(default="", kw_only=True)
    """A rename keeps it, and a new volume of the same name has another. "" if it is not known."""


def backup_info(record: Backup) -> BackupInfo:
    """The public part of a backup's record."""
    return BackupInfo(
        id=record.id,
        volume=record.volume,
        size=record.size,
        snapshot=record.snapshot,
        base=record.base,
        read=record.read,
        added=record.added,
        created=record.created,
        cluster=record.origin.cluster,
        host=record.host,
        volume_uuid=_as_uuid(record.volume_uuid),
    )


def _as_uuid(digits: str) -> str:
    try:
        return str(UUID(digits))
    except ValueError:  # the backup can still be listed and restored
        return ""


@dataclass(frozen=True, slots=True)
class CreatedBackup(BackupInfo):
    """A backup that was just written."""

    resumed: bool
    """An interrupted backup of the volume was completed first."""
    seconds: float


@dataclass(frozen=True, slots=True)
class LostRange:
    """Bytes of a volume that could not be read, and are zeros in the copy."""

    offset: int
    length: int


@dataclass(frozen=True, slots=True)
class Restored:
    """A volume whose restore has finished."""

    volume: str
    backup: BackupInfo
    written: int
    """Bytes, without those of an earlier, interrupted run."""
    resumed: bool = False
    lost: tuple[LostRange, ...] = ()
    """Empty unless `skip_damaged` was given."""
    kept: str | None = None
    """In place: the snapshot of the former content, unless an interrupted run has taken it."""


@dataclass(frozen=True, slots=True)
class ExportedBackup:
    """A disk image that was written from a backup."""

    image: str
    """The path, or "-" for a file object."""
    format: str
    backup: BackupInfo
    data_bytes: int
    """The part of the disk that is not holes."""
    lost: tuple[LostRange, ...]


@dataclass(frozen=True, slots=True)
class ServedBackup:
    """A backup that NBD clients can read at `uri`."""

    uri: str
    backup: BackupInfo


@dataclass(frozen=True, slots=True)
class DamagedObject:
    """An object that is missing, damaged or archived."""

    object: str
    problem: str
    backups: tuple[str, ...]
    """The IDs of the backups that cannot be restored without it."""


@dataclass(frozen=True, slots=True)
class Verification:
    """The IDs of the backups that were checked, and what is wrong with them."""

    backups: tuple[str, ...]
    faults: tuple[DamagedObject, ...]
    sizes_only: bool = False
    """The data was not read, so `ok` does not show that the backups can be restored."""

    @property
    def ok(self) -> bool:
        """Whether no fault was found."""
        return not self.faults


@dataclass(frozen=True, slots=True)
class Pruned:
    """What `prune` deleted, or what `check` found that it would delete."""

    deleted: tuple[str, ...]
    """IDs of backups."""
    orphans: tuple[str, ...]
    """Names of the objects that no remaining backup needs."""
    size: int = field(metadata=json_key("bytes"))
    """The bytes in those objects."""
    unfinished: tuple[str, ...]
    """Backups and restores that are in progress or were interrupted."""
    needed: tuple[str, ...]
    """Deleted backups that those still use. A later prune frees their space."""
    backups: tuple[BackupInfo, ...] = field(default=(), metadata=NOT_IN_JSON)
    """The backups in `deleted` whose records were readable, oldest first."""
    spared: tuple[str, ...] = ()
    """Expired backups that are kept, because their volume is only partially rewritten."""
    other_clusters: tuple[str, ...] = ()
    """The clusters whose backups and interrupted work were left alone."""
    file_systems: dict[str, str] = field(default_factory=dict, hash=False)
    """For each backup of a file system in `deleted`, that file system's name."""
