# SPDX-License-Identifier: BSD-3-Clause
"""Restores a backup to a new volume, which gets its name when it is complete."""

import contextlib

from gateway.backup.operations import restore_lazy
from gateway.errors import CopygateError, NoSpaceError, NotFoundError, StorageError
from gateway.volumes import namespace
from gateway.volumes.names import volume_path
from gateway.volumes.restore_state import part_path
lazy from gateway.backup.layout import Source
lazy from gateway.backup.records import Backup
lazy from gateway.backup.salvage import Salvage
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session


def restore_whole(
    session: Session,
    source: Source,
    backup: Backup,
    new: str,
    *,
    streams: int,
    monitor: Monitor,
    salvage: Salvage | None = None,
    pool: str | None = None,
    block_size: int = 0,
) -> int:
    """Returns how many bytes were written. The next call resumes an interrupted restore.

    A damaged backup or a full cluster deletes the incomplete volume, if this call created it.
    """
    part = part_path(new)
    is_fresh = namespace.find(session, part) is None
    try:
        return restore_lazy.copy_missing(
            session, source, backup, part, final=volume_path(new),
            endpoint=restore_lazy.local_endpoint(), streams=streams, monitor=monitor,
            salvage=salvage, pool=pool, block_size=block_size,
        )  # fmt: skip
    except NoSpaceError, NotFoundError, StorageError:
        if is_fresh:
            with contextlib.suppress(CopygateError):
                namespace.destroy(session, part)
        raise
