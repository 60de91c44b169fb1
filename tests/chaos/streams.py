# SPDX-License-Identifier: BSD-3-Clause
"""Reads a volume of its own sequentially, and changes what the chunkserver has just read ahead.

Only synced blocks that are not cached are read ahead. The windows therefore take turns, and each is
rewritten past the page cache after its turn.
"""

import asyncio
import itertools
import random

from support.waiting import LIMIT_S

from chaos.aging import write
from chaos.beside import arguments, begin
from chaos.client import LONG
from gateway.core import Client, Volume

STREAM = "stream"
_WINDOW = 4 * LONG
_WINDOWS = range(0, 16 << 20, _WINDOW)
_POLYNOMIAL = 0x105EC76F1.to_bytes(5, "little")
"""Of CRC-32C. A block keeps its checksum when this is added, so no checksum reveals stale data."""


def _content(window: int) -> bytes:
    return random.Random(window).randbytes(_WINDOW)


def _turn(volume: Volume, window: int, pick: random.Random) -> None:
    content, changed = bytearray(_content(window)), pick.choice((2 * LONG, 3 * LONG))
    for at, byte in enumerate(_POLYNOMIAL, changed):
        content[at] ^= byte
    for start in range(0, _WINDOW, LONG):
        piece, offset = content[start : start + LONG], window + start
        if start == changed:
            if pick.random() < 0.5:
                volume.trim(LONG, offset)
            write(volume, piece, offset)
        assert volume.pread(LONG, offset) == piece, f"the stream has wrong data at {offset}"
    write(volume, _content(window), window)


async def _main() -> None:
    given = arguments()
    pick = random.Random(given.prefix)
    with (
        Client(given.mds, log_level="warning") as client,
        client.open_volume(STREAM, open_timeout=LIMIT_S, io_timeout=LIMIT_S) as volume,
    ):
        if not given.notes.exists():
            for window in _WINDOWS:
                write(volume, _content(window), window)
            given.notes.touch()
        stop, windows = begin(), itertools.cycle(_WINDOWS)
        while not stop.is_set():
            await asyncio.to_thread(_turn, volume, next(windows), pick)
            await asyncio.sleep(2)


if __name__ == "__main__":
    asyncio.run(_main())
