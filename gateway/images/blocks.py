# SPDX-License-Identifier: BSD-3-Clause
"""Reads an image through its block table, on top of its parent if it has one.

This serves the images that QEMU does not read: differencing disks, and unusual sizes.
"""

import heapq
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, NamedTuple

from gateway.images.disk import Disk, Range
from gateway.images.errors import damaged
from gateway.images.formats import SECTOR
from gateway.images.streams import File


class Block(NamedTuple):
    """Offsets in the file."""

    data: int | None
    """None for a block of zeros."""
    bitmap: int | None = None
    """Of a bit for each sector. The parent has the sectors whose bit is clear."""


@dataclass(frozen=True)
class Table:
    """Where a file stores a disk of `size` bytes."""

    size: int
    block_bytes: int
    blocks: dict[int, Block]
    """By number, in ascending order. The parent has the other blocks."""
    sector_bytes: int = SECTOR
    bit_order: Literal["big", "little"] = "little"


def stored(file: File, table: Table) -> list[Range]:
    """The ranges of the disk that have data in the file. Raises ImageError if it lacks some."""
    ranges, places = [], []
    for number, block in table.blocks.items():
        if block.data is not None:
            length = min(table.block_bytes, table.size - number * table.block_bytes)
            file.require(block.data + length)
            if block.bitmap is not None:
                file.require(block.bitmap + table.block_bytes // table.sector_bytes // 8)
            ranges.append((number * table.block_bytes, length))
            places.append((block.data, block.data + length))
    if any(end > start for (_, end), (start, _) in itertools.pairwise(sorted(places))):
        raise damaged("two of its blocks overlap")
    return ranges


def as_disk(file: File, table: Table, parent: Disk | None) -> Disk:
    """Without a parent, the missing blocks are zeros."""
    ranges = list(_union(stored(file, table), parent, table.size))

    def read(length: int, offset: int) -> bytes:
        pieces = list(_pieces(file, table, offset, offset + length))
        data = bytearray(length)
        if parent and offset < parent.size and sum(count for _, count, _ in pieces) < length:
            count = min(length, parent.size - offset)
            data[:count] = parent.read(count, offset)
        for start, count, place in pieces:
            own = bytes(count) if place is None else file.read(count, place)
            data[start - offset : start - offset + count] = own
        return bytes(data)

    return Disk(table.size, lambda: ranges, read)


def _union(own: list[Range], parent: Disk | None, size: int) -> Iterator[Range]:
    done = 0
    for offset, length in heapq.merge(own, parent.ranges() if parent else ()):
        start, end = max(offset, done), min(offset + length, size)
        if start < end:
            yield start, end - start
            done = end


def _pieces(
    file: File, table: Table, start: int, end: int
) -> Iterator[tuple[int, int, int | None]]:
    """What the file defines of a range: offset in the disk, length, and offset in the file."""
    for number in range(start // table.block_bytes, -(-end // table.block_bytes)):
        if (block := table.blocks.get(number)) is None:
            continue
        base = number * table.block_bytes
        first, last = max(start - base, 0), min(end - base, table.block_bytes)
        for low, high in _present(file, table, block, first, last):
            yield base + low, high - low, None if block.data is None else block.data + low


def _present(
    file: File, table: Table, block: Block, start: int, end: int
) -> Iterator[tuple[int, int]]:
    """The runs between two offsets in a block that do not come from the parent."""
    if block.bitmap is None:
        yield start, end
        return
    span = 8 * table.sector_bytes
    first, count = start // span, -(-end // span) - start // span
    value = int.from_bytes(file.read(count, block.bitmap + first), table.bit_order)
    bits = f"{value:0{8 * count}b}"
    for run in re.finditer("1+", bits if table.bit_order == "big" else bits[::-1]):
        low, high = (first * span + bit * table.sector_bytes for bit in run.span())
        if max(low, start) < min(high, end):
            yield max(low, start), min(high, end)
