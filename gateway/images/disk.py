# SPDX-License-Identifier: BSD-3-Clause
"""The contents of a virtual disk, wherever they are stored."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

BLOCK = 4096
"""Zeros become a hole in units of this size."""
CHUNK = 1 << 20
"""The unit of copying."""
ZEROS = bytes(CHUNK)
_ZERO_BLOCK = bytes(BLOCK)

type Range = tuple[int, int]
"""Offset and length."""


@dataclass(frozen=True)
class Disk:
    """A disk with random access."""

    size: int
    ranges: Callable[[], Iterable[Range]]
    """The allocated ranges, in ascending order. Everything else reads as zeros."""
    read: Callable[[int, int], bytes]
    """Takes length and offset. Threads can call it concurrently."""
    compressed: bool = False
    """Damage shows only when the data is read."""

    def data_bytes(self) -> int:
        """The sum of the allocated ranges."""
        return sum(length for _, length in self.ranges())

    def chunks(self) -> Iterator[Range]:
        """For each CHUNK of the disk that has data, one range that covers the data."""
        first = last = 0
        for offset, length in self.ranges():
            start, end = offset - offset % BLOCK, offset + length
            end = min(end + -end % BLOCK, self.size)
            while start < end:
                if start // CHUNK != first // CHUNK or first == last:
                    if first < last:
                        yield first, last - first
                    first = start
                start = last = min(end, (start // CHUNK + 1) * CHUNK)
        if first < last:
            yield first, last - first


def data_runs(data: bytes, offset: int) -> Iterator[tuple[int, memoryview]]:
    """Splits the data at `offset` into the runs of blocks that are not all zeros."""
    if ZEROS.startswith(data):
        return
    view = memoryview(data)
    start = 0
    for at in range(0, len(data), BLOCK):
        if data.startswith(_ZERO_BLOCK[: len(data) - at], at):
            if start < at:
                yield offset + start, view[start:at]
            start = at + BLOCK
    if start < len(data):
        yield offset + start, view[start:]
