# SPDX-License-Identifier: BSD-3-Clause
"""Writes and trims two volumes of its own, and creates and deletes their snapshots.

"aged" has old snapshots that stay, and "bare" loses its last snapshot again and again. The notes
hold the checksums of every volume and snapshot, for the next round and for chaos/every_replica.py.
"""

import asyncio
import itertools
import json
import random
import zlib
from contextlib import suppress
from functools import partial

from support.waiting import LIMIT_S, wait_until

from chaos.beside import arguments, begin, until_known
from chaos.snapshots import await_final
from gateway.client.mds import MdsClient
from gateway.core import Client, Volume
from gateway.errors import ExistsError, NoSpaceError, NotFoundError, UnavailableError

AGED, BARE = "aged", "bare"
OLD = "@old-"
"""In the path of a snapshot that stays."""
_OLD_AT_FIRST = 3
_BLOCK, _CHUNK = 4096, 16 << 20
_CHUNKS, _BLOCKS = 12, 32  # only the first blocks of each chunk are used
_PATIENCE = {"open_timeout": LIMIT_S, "io_timeout": LIMIT_S}

Checksums = list[int]
"""One for each chunk."""


def read(client: Client, path: str) -> list[bytearray]:
    """The used part of each chunk."""
    with client.open_volume(path, read_only=True, **_PATIENCE) as volume:
        return [bytearray(volume.pread(_BLOCKS * _BLOCK, i * _CHUNK)) for i in range(_CHUNKS)]


def checksums(chunks: list[bytearray]) -> Checksums:
    """Of what read() returns."""
    return [zlib.crc32(chunk) for chunk in chunks]


def verify(client: Client, path: str, expected: Checksums) -> None:
    """AssertionError if the volume or snapshot has other data."""
    found = checksums(read(client, path))
    wrong = [i for i in range(_CHUNKS) if found[i] != expected[i]]
    assert not wrong, f"{path} has wrong data in the chunks {wrong}"


def write(volume: Volume, data: bytes | bytearray, offset: int) -> None:
    """Waits for space, because one disk can be full while another is away."""

    def written() -> bool:
        with suppress(NoSpaceError):
            return volume.pwrite(data, offset) == len(data)
        return False

    wait_until(written, "free space", interval=0.1)


class _Aging:
    """The only writer of a volume. It adds the snapshots that it creates to `known`."""

    def __init__(
        self, client: Client, metadata: MdsClient, volume: Volume, known: dict[str, Checksums]
    ) -> None:
        self._client, self._metadata, self._volume, self._known = client, metadata, volume, known
        self._name = volume.path.lstrip("/")
        self._chunks = read(client, self._name)
        self._pick = random.Random(f"{self._name} {len(known)}")
        self.note(self._name)

    def note(self, path: str) -> None:
        self._known[path] = checksums(self._chunks)

    def rewrite(self) -> None:
        for number in range(_CHUNKS):
            self._write(number, 0, _BLOCKS * _BLOCK)
        self.note(self._name)

    def change(self) -> None:
        """Leaves most chunks alone, so that a deletion frees nothing in them."""
        pick = self._pick
        for number in pick.choices(range(_CHUNKS), k=6):
            first = pick.randrange(_BLOCKS)
            start, length = first * _BLOCK, pick.randint(1, _BLOCKS - first) * _BLOCK
            if (draw := pick.random()) < 0.65:
                self._write(number, start, length)
            elif draw < 0.95:
                self._trim(number, start, length)
            else:
                self._trim(number, 0, _CHUNK)
        self.note(self._name)

    def _write(self, number: int, start: int, length: int) -> None:
        data = self._pick.randbytes(length)
        write(self._volume, data, number * _CHUNK + start)
        self._chunks[number][start : start + length] = data

    def _trim(self, number: int, start: int, length: int) -> None:
        self._volume.trim(length, number * _CHUNK + start)
        length = min(length, _BLOCKS * _BLOCK)
        self._chunks[number][start : start + length] = bytes(length)

    async def take(self, suffix: str) -> None:
        path = self._name + suffix
        await until_known(partial(self._metadata.create_snapshots, [path]), ExistsError)
        await await_final(self._metadata, *path.split("@"))
        self.note(path)

    def _recent(self) -> list[str]:
        prefix = f"{self._name}@"
        return [path for path in self._known if path.startswith(prefix) and OLD not in path]

    async def thin_out(self, most: int) -> None:
        """Verifies and deletes recent snapshots, in random order."""
        while len(recent := self._recent()) > most:
            path = self._pick.choice(recent)
            await asyncio.to_thread(verify, self._client, path, self._known.pop(path))
        # This also deletes those that a restored metadata server has brought back.
        for found in await self._metadata.list_snapshots(self._name):
            path = f"{self._name}@{found.name}"
            if path not in self._known and not found.is_being_deleted:
                await until_known(partial(self._metadata.delete_snapshot, path), NotFoundError)

    async def is_bare(self) -> bool:
        return not await self._metadata.list_snapshots(self._name)


async def _step(aged: _Aging, bare: _Aging, suffix: str) -> None:
    for one in (aged, bare):
        await asyncio.to_thread(one.change)
    # chaos/snapshots.py checks that only a restored or empty metadata server loses a snapshot.
    with suppress(NotFoundError, UnavailableError):
        await aged.take(suffix)
        await aged.thin_out(2)
        await (bare.take(suffix) if await bare.is_bare() else bare.thin_out(0))


async def _main() -> None:
    given = arguments()
    known = json.loads(given.notes.read_text()) if given.notes.exists() else {}
    is_first = not known
    with (
        Client(given.mds, log_level="warning") as client,
        client.open_volume(AGED, **_PATIENCE) as one,
        client.open_volume(BARE, **_PATIENCE) as other,
    ):
        async with MdsClient(given.mds_grpc) as metadata:
            aged, bare = (_Aging(client, metadata, volume, known) for volume in (one, other))
            if is_first:
                bare.rewrite()
                for number in range(_OLD_AT_FIRST):
                    aged.rewrite()
                    aged.change()
                    await aged.take(f"{OLD}{number}")
            stop, steps = begin(), itertools.count(1)
            while not stop.is_set():
                await _step(aged, bare, f"@{given.prefix}-{next(steps)}")
                await asyncio.sleep(0.3)
    lasting = {path: sums for path, sums in known.items() if OLD in path or "@" not in path}
    given.notes.write_text(json.dumps(lasting))


if __name__ == "__main__":
    asyncio.run(_main())
