# SPDX-License-Identifier: BSD-3-Clause
"""Copies a volume or snapshot to an image."""

import contextlib
from collections.abc import Iterator
from typing import IO
lazy from pathlib import Path

from gateway.base.timeouts import STORE_TIMEOUT
from gateway.errors import CopygateError
from gateway.images import target
from gateway.images import volume as volume_io
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission
from gateway.volumes.salvage import Salvage, is_damage
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.images.disk import Range
lazy from gateway.images.formats import Format


def export_volume(
    session: Session,
    path: str,
    image: Path | IO[bytes],
    chosen: Format,
    monitor: Monitor,
    *,
    overwrite: bool,
    skip_damaged: bool,
    threads: int,
) -> tuple[int, int, list[Range]]:
    """Returns the size of the disk, that of its data, and the ranges that were skipped."""
    namespace.get(session, path)
    permission.check(session, path, Operation.OPEN)
    with (
        session.core() as client,
        client.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT)) as opened,
        _advising_salvage(),
    ):
        salvage = Salvage(opened, check=monitor.check) if skip_damaged else None
        disk = volume_io.as_disk(opened, monitor, salvage)
        data_bytes = disk.data_bytes()
        with contextlib.closing(volume_io.read_chunks(disk, threads, monitor, "export")) as chunks:
            target.write_image(
                image, chosen, chunks, monitor,
                size=disk.size, data_bytes=data_bytes, overwrite=overwrite,
            )  # fmt: skip
    return disk.size, data_bytes, salvage.lost if salvage else []


@contextlib.contextmanager
def _advising_salvage() -> Iterator[None]:
    try:
        yield
    except CopygateError as error:
        if is_damage(error):
            error.hint = "see `copygate status`; add --skip-damaged to export the rest"
        raise
