# SPDX-License-Identifier: BSD-3-Clause
"""Reads a volume of its own sequentially, and changes what the chunkserver has just read ahead."""

import asyncio
import random
from contextlib import suppress

from support.waiting import LIMIT_S

from chaos.beside import arguments, begin
from chaos.client import LONG
from gateway.core import Client, Volume
from gateway.errors import NoSpaceError

STREAM = "stream"
_BLOCK, _CHUNK = 4096, 16 << 20
_SPAN = 4 * LONG


def _one_pass(volume: Volume, pick: random.Random) -> None:
    """First writes bypass the log and the page cache, so the reads go to the disk."""
    volume.trim(_CHUNK, 0)
    content = bytearray(pick.randbytes(_SPAN))
    volume.pwrite(content, 0)
    changed = pick.randrange(LONG, _SPAN, LONG)
    for offset in range(0, _SPAN, LONG):
        if offset == changed:
            length = pick.choice((_BLOCK, LONG))
            content[offset : offset + length] = pick.randbytes(length)
            volume.pwrite(content[offset : offset + length], offset)
        is_right = volume.pread(LONG, offset) == content[offset : offset + LONG]
        assert is_right, f"the stream has wrong data at {offset}, after a write at {changed}"


async def _main() -> None:
    given = arguments()
    pick = random.Random(given.prefix)
    with (
        Client(given.mds, log_level="warning") as client,
        client.open_volume(STREAM, open_timeout=LIMIT_S, io_timeout=LIMIT_S) as volume,
    ):
        stop = begin()
        while not stop.is_set():
            with suppress(NoSpaceError):  # one disk can be full while another is away
                await asyncio.to_thread(_one_pass, volume, pick)
            await asyncio.sleep(1)


if __name__ == "__main__":
    asyncio.run(_main())
