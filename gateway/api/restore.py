# SPDX-License-Identifier: BSD-3-Clause
"""Restores a backup to a new volume, which gets its name when it is complete."""

from __future__ import annotations

import contextlib
import secrets

from gateway.api.names import volume_path
from gateway.api.progress import Monitor
from gateway.api.session import Session
from gateway.api.timeouts import STORE_TIMEOUT
from gateway.backup import read
from gateway.backup.layout import Source
from gateway.backup.repository import Backup
from gateway.errors import CopygateError, ExistsError


def restore_whole(
    session: Session, source: Source, backup: Backup, new: str, *, streams: int, monitor: Monitor
) -> int:
    """Returns how many bytes were written. A failure deletes the incomplete volume."""

    def report(done: int) -> None:
        monitor.report("restore", done, 100, "percent")

    cluster, part = session.cluster, f"{new}.part-{secrets.token_hex(4)}"
    if cluster.find(new) is not None:
        raise ExistsError("the volume already exists", context={"volume": volume_path(new)})
    cluster.create(part, backup.size)
    try:
        with (
            session.core() as core,
            core.open_volume(part, io_timeout=float(STORE_TIMEOUT)) as volume,
        ):
            written = read.restore(source, backup, volume, streams=streams, report=report)
        cluster.rename(part, new)
    except BaseException:
        with contextlib.suppress(CopygateError):
            cluster.delete(part, permanent=True)
        raise
    return written
