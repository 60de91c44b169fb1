# SPDX-License-Identifier: BSD-3-Clause
"""Checks of qcow, qcow2 and QED files (docs/interop/qcow2.txt in QEMU)."""

import os
import zlib
from collections.abc import Iterator
from compression.zstd import ZstdDecompressor, ZstdError

from gateway.images.errors import damaged
from gateway.images.formats import SECTOR
from gateway.images.links import Links
from gateway.images.streams import File

_EXTERNAL_DATA = 1 << 2
_RAW_DATA = 1 << 1
_ZSTD = 1 << 3
_DATA_FILE_EXTENSION = 0x44415441
_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_L1_ENTRIES_MAX = 1 << 26


def _version(file: File) -> int:
    return int(file.unpack(">I", 4)[0])


def _incompatible_features(file: File) -> int:
    return int(file.unpack(">Q", 72)[0]) if _version(file) >= 3 else 0


def _name(file: File, length: int, offset: int) -> str:
    return os.fsdecode(file.peek(min(length, 1024), offset))


def links(file: File) -> Links:
    """The names of the backing file and of the external data file."""
    offset, length = file.unpack(">QI", 8)
    parents = (_name(file, length, offset),) if offset and length else ()
    if not _incompatible_features(file) & _EXTERNAL_DATA:
        return Links(has_parent=bool(parents), parent_names=parents)
    autoclear, offset = file.unpack(">Q4xI", 88)
    while True:
        kind, length = file.unpack(">II", offset)
        if kind in (0, _DATA_FILE_EXTENSION):
            return Links(
                has_parent=bool(parents), parent_names=parents,
                parts=(_name(file, length, offset + 8),), is_wrapper=bool(autoclear & _RAW_DATA),
            )  # fmt: skip
        offset += 8 + length + -length % 8


def qed_links(file: File) -> Links:
    """The name of the backing file of a QED image."""
    features, offset, length = file.unpack("<Q32xII", 16)
    parents = (_name(file, length, offset),) if features & 1 else ()
    return Links(has_parent=bool(parents), parent_names=parents)


def check(file: File) -> None:
    """Raises ImageError if the file ends inside a table or a compressed cluster.

    QEMU pads a compressed cluster with zeros, which often decompress without an error.
    """
    if _version(file) == 1:
        _check_version_1(file)
        return
    bits, entries, offset = file.unpack(">I12xIQ", 20)
    if not 9 <= bits <= 21 or entries > _L1_ENTRIES_MAX:
        raise damaged("the qcow2 header is invalid")
    features = _incompatible_features(file)
    step = 2 if features & 1 << 4 else 1  # extended entries have a bitmap of subclusters
    shift = 62 - (bits - 8)
    for table in _tables(file, offset, entries, 1 << bits, _OFFSET_MASK):
        for entry in table[::step]:
            if entry >> 62 & 1:
                start = entry & (1 << shift) - 1
                sectors = (entry & (1 << 62) - 1) >> shift
                if (start // SECTOR + sectors + 1) * SECTOR > file.size:
                    _check_last_cluster(file, start, zstd=bool(features & _ZSTD))


def mapped(file: File, size: int) -> Iterator[tuple[int, int]]:
    """The ranges of a qcow2 disk, after check(), for which there is a second-level table."""
    bits, entries, offset = file.unpack(">I12xIQ", 20)
    entry_bytes = 16 if _incompatible_features(file) & 1 << 4 else 8
    span = (1 << bits) // entry_bytes << bits
    for index, entry in enumerate(file.unpack(f">{entries}Q", offset) if entries else ()):
        if entry and index * span < size:
            yield index * span, min(span, size - index * span)


def _check_version_1(file: File) -> None:
    size, bits, table_bits, offset = file.unpack(">QBB6xQ", 24)
    entries = -(-size >> bits + table_bits)
    if not 9 <= bits <= 16 or not 6 <= table_bits <= 13 or entries > _L1_ENTRIES_MAX:
        raise damaged("the qcow header is invalid")
    shift = 63 - bits
    for table in _tables(file, offset, entries, 8 << table_bits, -1):
        for entry in table:
            if entry >> 63:
                file.require((entry & (1 << shift) - 1) + (entry >> shift & (1 << bits) - 1))


def _tables(
    file: File, offset: int, entries: int, table_bytes: int, mask: int
) -> Iterator[tuple[int, ...]]:
    """The second-level tables."""
    for entry in file.unpack(f">{entries}Q", offset) if entries else ():
        if entry & mask:
            yield file.unpack(f">{table_bytes // 8}Q", entry & mask)


def _check_last_cluster(file: File, start: int, *, zstd: bool) -> None:
    """Lengths are in sectors, so the last cluster may seem to extend beyond a complete file."""
    decoder = ZstdDecompressor() if zstd else zlib.decompressobj(-15)
    try:
        for offset in range(start, file.size, SECTOR):
            decoder.decompress(file.peek(SECTOR, offset))
            if decoder.eof:
                return
    except (zlib.error, ZstdError) as error:
        raise damaged("a compressed cluster is invalid") from error
    raise damaged("the file ends before its last compressed cluster does")
