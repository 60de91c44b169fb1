# SPDX-License-Identifier: BSD-3-Clause
"""The header and the block table of VirtualBox's VDI format, version 1."""

from gateway.images.blocks import Block, Table
from gateway.images.errors import ImageError, damaged
from gateway.images.formats import SECTOR
from gateway.images.links import Links, identifiers
from gateway.images.streams import File

_DIFFERENCING = 4
_UNUSED, _ZEROS = 0xFFFFFFFF, 0xFFFFFFFE


def links(file: File) -> Links:
    """A snapshot has its parent's UUID, but not its name."""
    version, kind = file.unpack("<2xH4xI", 68)
    if version != 1:
        raise ImageError(
            f"version {version} of the VDI format is not supported",
            hint="convert the image with `VBoxManage clonemedium` first",
        )
    own, parent = file.unpack("16s16x16s", 392)
    has_parent = kind == _DIFFERENCING or any(parent)
    return Links(identifiers(own), has_parent, identifiers(parent))


def suits_qemu(file: File) -> bool:
    """Whether QEMU reads a file that has no parent. It ignores extra data before each block."""
    start, data, sector, block, extra, changed = file.unpack("<II12xI12xII56x16s", 340)
    is_aligned = not (start % SECTOR or data % SECTOR)
    return is_aligned and (sector, block, extra) == (SECTOR, 1 << 20, 0) and not any(changed)


def table(file: File) -> Table:
    """The table numbers the blocks in the order of their allocation."""
    start, data, size, block, extra, entries = file.unpack("<II20xQIII", 340)
    if block.bit_count() != 1 or block < SECTOR or entries * block < size:
        raise damaged("the VDI header is invalid")
    blocks = {
        number: Block(None if index == _ZEROS else data + index * (extra + block) + extra)
        for number, index in enumerate(file.unpack(f"<{-(-size // block)}I", start))
        if index != _UNUSED
    }
    return Table(size, block, blocks)
