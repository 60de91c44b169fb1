# SPDX-License-Identifier: BSD-3-Clause
"""A clone gets what only its parents have: a client reads it there, and writes it where the clone
still has nothing. Whoever writes the clone meanwhile is not disturbed."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from gateway.backup.streams import Rate, end_at_once, parallel
from gateway.cli.cluster import connect
from gateway.cli.image import STORE_TIMEOUT, progress
from gateway.core import Client

if TYPE_CHECKING:
    from gateway.cli.app import App
    from gateway.core import Volume

PIECE = 1 << 20
"""Bytes that are read and written at a time."""
PARALLEL = 8
POLL_S = 0.2
LET_GO_S = 60


def copy_missing(app: App, path: str, rate: int | None) -> tuple[int, int]:
    """Returns how many bytes were copied, and the id of the volume that has them now."""
    end_at_once()
    pace = Rate(rate or 0)
    with (
        Client(app.mds, owner=app.owner, root_password=app.root_password()) as client,
        client.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT)) as volume,
        progress(app, "flatten") as report,
    ):
        size = volume.info().size
        copied = 0

        def copy(piece: tuple[int, int]) -> int:
            offset, length = piece
            pace.take(length)
            volume.write_missing(volume.pread(length, offset), offset)
            return length

        for start in range(0, size, volume.info().segment_size):
            length = min(volume.info().segment_size, size - start)
            copied += sum(parallel(copy, _missing(volume, start, length), PARALLEL))
            report(100 * (start + length) // size)
        return copied, volume.info().volume_id


def _missing(volume: Volume, start: int, length: int) -> Iterator[tuple[int, int]]:
    for extent in volume.block_status(length, start):
        end = extent.offset + extent.length if extent.inherited else extent.offset
        for offset in range(extent.offset, end, PIECE):
            yield offset, min(PIECE, end - offset)


def let_go(app: App, path: str, volume_id: int) -> None:
    """Tells that the clone has all its data, and waits until all who use it know: some seconds.
    Another one may have its name by now: that one is refused."""
    with connect(app) as cluster:
        volume = cluster.get(path)
        cluster.detach_clone(path, volume_id)
        deadline = time.monotonic() + LET_GO_S
        while cluster.get(path).is_clone:
            if time.monotonic() > deadline:
                app.note(
                    f"{volume.parent} cannot be deleted yet: the client that writes {path} does "
                    "not respond to the MDS; wait until it responds or another client takes over"
                )
                break
            time.sleep(POLL_S)
