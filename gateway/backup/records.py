# SPDX-License-Identifier: BSD-3-Clause
"""What a target stores about each backup."""

from dataclasses import dataclass, field
from datetime import UTC, datetime

RESTORE = "restore"
"""The `snapshot_uuid` in the hold of a restore."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A backup that is being written, or was when its process ended."""

    id: str
    volume: str
    volume_uuid: str
    size: int
    snapshot: str
    snapshot_uuid: str
    snapshot_number: int
    taken: bool
    """The snapshot was taken for it."""
    base: str
    """The backup that it takes unchanged pieces from, or ""."""
    created_us: int
    host: str
    pid: int

    @property
    def is_restore(self) -> bool:
        """Whether this is the hold of a restore, which a volume needs until it is complete."""
        return not self.volume_uuid and self.snapshot_uuid == RESTORE


@dataclass(frozen=True, slots=True, order=True)
class Origin:
    """A backup's cluster, and its place in the history of its volume."""

    generation: int = 0
    """Rises when snapshot numbers start again: the volume was replaced or the cluster set back."""
    serial: int = 0
    """Rises with each backup. It orders the backups of one snapshot."""
    cluster: str = ""
    """The cluster's UUID, or "" if it is not known."""


@dataclass(frozen=True, slots=True)
class Placement:
    """The pool of a volume, and that pool's number of replicas."""

    pool: str
    replicas: int


@dataclass(frozen=True, slots=True)
class Backup(Plan):
    """A backup that is there."""

    read: int
    """Bytes that were read of the volume."""
    added: int
    """Bytes that it added to the target."""
    origin: Origin = field(default_factory=Origin)
    """Stored apart from the record, because earlier releases refuse unknown keys there."""

    @property
    def created(self) -> datetime:
        """When its snapshot was taken."""
        return datetime.fromtimestamp(self.created_us / 1e6, UTC)
