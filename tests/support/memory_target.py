# SPDX-License-Identifier: BSD-3-Clause
"""A target for backups in memory, and a volume to back up, for tests of what happens when."""

from collections.abc import Callable, Sequence
from typing import Any

from obstore.store import MemoryStore

from gateway.backup.s3 import Bucket
from gateway.backup.target import Target
from gateway.core import Extent, VolumeStats


class MemoryTarget(Target):
    """Calls ``before`` each request."""

    def __init__(self, store: MemoryStore, before: Callable[[], None]) -> None:
        self.url = self.place = "memory"
        self._store = Bucket(self.url, lambda *_, **__: store)
        self._before = before

    def put(self, name: str, data: bytes) -> None:
        self._before()
        super().put(name, data)

    def get(self, name: str, *, first: bool = False) -> bytes:
        self._before()
        return super().get(name, first=first)

    def has(self, name: str) -> bool:
        self._before()
        return super().has(name)

    def list(self, prefix: str) -> Any:
        self._before()
        return iter(list(super().list(prefix)))

    def delete(self, names: Sequence[str]) -> None:
        for name in names:  # a store does not delete many at one moment
            self._before()
            super().delete([name])


class MemoryVolume:
    """What backups use of a volume."""

    def __init__(self, content: bytes, block: int) -> None:
        self.content = bytearray(content)
        self._block = block

    def block_status(self, length: int, offset: int) -> list[Extent]:
        """Of each block."""
        found = []
        for at in range(offset, offset + length, self._block):
            zero = not any(self.content[at : at + self._block])
            found.append(Extent(at, self._block, zero, zero))
        return found

    def data_extents(self, length: int, offset: int) -> list[Extent]:
        return [extent for extent in self.block_status(length, offset) if not extent.hole]

    def stats(self) -> VolumeStats:
        """Nobody else uses it."""
        return VolumeStats(*[0] * len(VolumeStats._fields))

    def readinto(self, buffer: memoryview, offset: int) -> int:
        buffer[:] = self.content[offset : offset + len(buffer)]
        return len(buffer)

    def pwrite(self, data: memoryview, offset: int) -> int:
        self.content[offset : offset + len(data)] = data
        return len(data)

    def flush(self) -> None:
        """It is durable at once."""
