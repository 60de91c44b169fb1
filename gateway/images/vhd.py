# SPDX-License-Identifier: BSD-3-Clause
"""The headers and the block table of a VHD file (Microsoft's VHD specification, version 1.0)."""

import struct

from gateway.images.blocks import Block, Table
from gateway.images.errors import damaged
from gateway.images.formats import SECTOR
from gateway.images.links import Links, identifiers
from gateway.images.streams import File

_DIFFERENCING = 4
_UNUSED = 0xFFFFFFFF
_QEMU_SIZE_MAX = 2040 << 30
_PATH_CODES = (b"W2ru", b"W2ku")  # relative and absolute


def _is_fixed(file: File) -> bool:
    """Only the other kinds start with a copy of the footer."""
    return file.peek(8) != b"conectix"


def links(file: File) -> Links:
    """A differencing disk (AVHD) names its parent's UUID."""
    header, kind, own = file.unpack(">16xQ36xI4x16s", file.size - SECTOR if _is_fixed(file) else 0)
    if kind != _DIFFERENCING:
        return Links(identifiers(own))
    parent, name = file.unpack(">16s8x512s", header + 40)
    names = []
    for code, length, offset in struct.iter_unpack(">4s4xI4xQ", file.read(192, header + 576)):
        if code in _PATH_CODES:
            names.append(file.peek(min(length, 4096), offset).decode("utf-16-le", "replace"))
    names.append(name.decode("utf-16-be", "replace"))
    return Links(
        identifiers(own), has_parent=True, parent_ids=identifiers(parent),
        parent_names=tuple(filter(None, (name.partition("\0")[0] for name in names))),
    )  # fmt: skip


def suits_qemu(file: File) -> bool:
    """Whether QEMU reads a file that has no parent."""
    return bool(file.unpack(">Q", 48)[0] <= _QEMU_SIZE_MAX)


def _checked(file: File, offset: int, length: int, checksum_at: int) -> bytes:
    data = file.read(length, offset)
    checksum = data[checksum_at : checksum_at + 4]
    if int.from_bytes(checksum) != ~(sum(data) - sum(checksum)) & 0xFFFFFFFF:
        raise damaged("a header of the VHD file has a wrong checksum")
    return data


def table(file: File) -> Table:
    """Of a dynamic or differencing disk. Each block follows its bitmap."""
    offset, size, kind = struct.unpack_from(">Q24xQ4xI", _checked(file, 0, SECTOR, 64), 16)
    magic, start, entries, block = struct.unpack_from(
        ">8s8xQ4xII", _checked(file, offset, 1024, 36)
    )
    if magic != b"cxsparse" or block.bit_count() != 1 or block < 4096 or entries * block < size:
        raise damaged("the VHD header is invalid")
    bitmap_bytes = -(-block // SECTOR // 8 // SECTOR) * SECTOR
    blocks = {
        number: Block(at * SECTOR + bitmap_bytes, at * SECTOR if kind == _DIFFERENCING else None)
        for number, at in enumerate(file.unpack(f">{-(-size // block)}I", start))
        if at != _UNUSED
    }
    return Table(size, block, blocks, bit_order="big")
