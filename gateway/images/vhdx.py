# SPDX-License-Identifier: BSD-3-Clause
"""Reads from a VHDX file what QEMU does not report (Microsoft's MS-VHDX specification)."""

from uuid import UUID

from gateway.images.disk import Range
from gateway.images.errors import damaged
from gateway.images.streams import File

_REGION_TABLE = 192 << 10
_ENTRIES_MAX = 2047
_BLOCK_TABLE = UUID("2dc27766-f623-4200-9d64-115e9bfd4a08")
_METADATA = UUID("8b7ca206-4790-4b9a-b8fe-575f050f886e")
_FILE_PARAMETERS = UUID("caa16737-fa36-4d43-b3b6-33f0aa44e76b")
_SECTOR_SIZE = UUID("8141bf1d-a96f-4709-ba47-f233a8faab5f")
_ZERO_STATES = (0, 1, 2, 3, 5)  # not present, undefined, zero, and two codes for unmapped


def _find(file: File, key: UUID, start: int, count: int, layout: str) -> int:
    for number in range(min(count, _ENTRIES_MAX)):
        found, offset = file.unpack(layout, start + 32 * number)
        if found == key.bytes_le:
            return int(offset)
    raise damaged("a table of the VHDX file is missing")


def _region(file: File, key: UUID) -> int:
    [count] = file.unpack("<I", _REGION_TABLE + 8)
    return _find(file, key, _REGION_TABLE + 16, count, "<16sQ")


def _item(file: File, key: UUID) -> int:
    start = _region(file, _METADATA)
    [count] = file.unpack("<H", start + 10)
    return start + _find(file, key, start + 32, count, "<16sI")


def has_parent(file: File) -> bool:
    """Whether it is a differencing disk (AVHDX)."""
    [flags] = file.unpack("<I", _item(file, _FILE_PARAMETERS) + 4)
    return bool(flags & 2)


def allocated(file: File, size: int) -> list[Range]:
    """The blocks that hold data, in a file that QEMU has validated and found `size` bytes in."""
    [block] = file.unpack("<I", _item(file, _FILE_PARAMETERS))
    [sector] = file.unpack("<I", _item(file, _SECTOR_SIZE))
    # An entry for a sector bitmap follows each group of this many blocks.
    group = (sector << 23) // block
    blocks = -(-size // block)
    table = file.unpack(f"<{blocks + (blocks - 1) // group}Q", _region(file, _BLOCK_TABLE))
    ranges = []
    for number in range(blocks):
        entry = table[number + number // group]
        if entry & 7 not in _ZERO_STATES:
            length = min(block, size - number * block)
            file.require((entry >> 20 << 20) + length)
            ranges.append((number * block, length))
    return ranges
