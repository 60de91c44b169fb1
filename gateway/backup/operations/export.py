# SPDX-License-Identifier: BSD-3-Clause
"""Writes a backup to a disk image, without a cluster."""

import contextlib
from typing import IO
lazy from pathlib import Path

from gateway.backup.serve import Content
from gateway.images import fitting, target
from gateway.images.disk import Disk
from gateway.images.volume import read_chunks
lazy from gateway.backup.layout import Source
lazy from gateway.backup.records import Backup
lazy from gateway.base.progress import Monitor
lazy from gateway.images.formats import Format


def write_image(
    source: Source,
    backup: Backup,
    image: Path | IO[bytes],
    chosen: Format,
    *,
    block_size: int,
    overwrite: bool,
    streams: int,
    monitor: Monitor,
) -> int:
    """Returns the number of bytes that are not holes. `block_size` is the recorded one, or 0."""
    content = Content(source, source.pieces(backup.id))
    disk = Disk(
        backup.size,
        lambda: content.ranges(0, backup.size),
        lambda length, offset: content.read(offset, length),
    )
    layout = fitting.layout(disk, block_size, chosen, monitor)
    # Four chunks of the image come from one object, so four threads wait for each transfer.
    with contextlib.closing(read_chunks(disk, min(4 * streams, 64), monitor, "export")) as chunks:
        target.write_image(image, chosen, chunks, monitor, layout=layout, overwrite=overwrite)
    return layout.data_bytes
