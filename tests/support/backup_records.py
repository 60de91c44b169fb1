# SPDX-License-Identifier: BSD-3-Clause
"""Backups without a cluster, for tests of what a target stores about them."""

from dataclasses import fields, replace
from typing import Any

from gateway.backup.history import next_origin
from gateway.backup.layout import Part, Piece
from gateway.backup.records import Backup, Plan
from gateway.backup.repository import Repository


def backup_id(number: int) -> str:
    """A valid ID. IDs sort by `number`."""
    return f"20260101T000000Z-{number:06x}"


def record(number: int, day: float = 0, **changes: Any) -> Backup:
    """A backup of snapshot `number` of the volume /v, dated `day` days after 1970."""
    backup = Backup(
        id=backup_id(number), volume="/v", volume_uuid="uuid", size=1, snapshot="/v@backup",
        snapshot_uuid=f"snapshot {number}", snapshot_number=number, taken=True, base="",
        created_us=int(day * 86_400e6), host="here", pid=0, read=0, added=0,
    )  # fmt: skip
    return replace(backup, **changes)


def add(repository: Repository, backup: Backup, cluster: str | None = "aa") -> Backup:
    """Stores a backup with one piece. Without `cluster` it has no origin, as in ae6f73d."""
    if cluster is not None:
        backup = replace(backup, origin=next_origin(repository.backups(), backup, cluster))
    repository.begin(Plan(**{field.name: getattr(backup, field.name) for field in fields(Plan)}))
    name = f"{backup.id}/{repository.seal.digest(b'x')}"
    piece = Piece(name, repository.write_piece(name, b"x"), 1, (Part(0, 1, 0),))
    repository.finish(backup, [piece])
    return backup
