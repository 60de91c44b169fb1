# SPDX-License-Identifier: BSD-3-Clause
"""Finds restores that are not complete.

A volume that is being restored is a clone of its backup. The MDS therefore knows the backup and
the blocks that are still missing, and any machine can resume the restore.
"""

import hashlib
from dataclasses import dataclass

from gateway.base.session import Session
from gateway.errors import ExistsError
from gateway.unfinished import BACKUP_SOURCE
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission
from gateway.volumes.names import volume_path

_NAME_MAX = 180
"""Leaves room for the suffix in a name of 200 characters."""


@dataclass(frozen=True, slots=True)
class Unfinished:
    """A volume whose restore is running or was interrupted."""

    path: str
    backup: str


def part_path(new: str) -> str:
    """The name of the volume `new` until a restore that is not lazy completes."""
    path = volume_path(new)
    directory, _, name = path.rpartition("/")
    return f"{directory}/{name[:_NAME_MAX]}.part-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def unfinished(session: Session, new: str) -> Unfinished | None:
    """The incomplete restore to the name `new`. Raises ExistsError if another volume has it."""
    for path in (volume_path(new), part_path(new)):
        if (volume := namespace.find(session, path)) is None:
            continue
        if volume.link is not None:  # the refusal says what to use instead
            permission.check(session, path, Operation.REPLACE)
        if not (volume.is_clone and volume.parent.startswith(BACKUP_SOURCE)):
            raise ExistsError(
                "the volume already exists",
                context={"volume": path},
                hint="choose another name, or replace the volume's content with --in-place",
            )
        return Unfinished(path, volume.parent.removeprefix(BACKUP_SOURCE))
    return None
