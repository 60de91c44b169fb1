# SPDX-License-Identifier: BSD-3-Clause
"""Finds the logical block size for which a disk was partitioned and formatted.

libblkid and libfdisk cannot do this: they take the size from the device.
"""

import struct
import zlib
from collections.abc import Callable

SIZES = (512, 4096)
_READ_BYTES = 4096
_GPT_HEADER_BYTES = 92
_GPT_USUAL_ENTRIES_LBA = 2
_TYPE_GPT = 0xEE
_TYPES_EXTENDED = (0x05, 0x0F, 0x85)
_SIGNATURES: tuple[dict[int, bytes], ...] = (
    {0: b"XFSB"},
    {0: b"LUKS\xba\xbe"},
    {512: b"LABELONE"},
    {1080: b"\x53\xef", 1100: b"\1\0\0\0"},  # ext2 to ext4: magic number and revision
)
"""Offsets and bytes of formats that mark the start of a partition, but state no block size."""

_Read = Callable[[int], bytes]


def detect(pread: Callable[[int, int], bytes], disk_size: int) -> int | None:
    """The block size that the content shows, or None. Calls `pread(length, offset)` a few times."""

    def read(offset: int) -> bytes:
        length = min(_READ_BYTES, disk_size - offset)
        return (bytes(pread(length, offset)) if length > 0 else b"").ljust(_READ_BYTES, b"\0")

    first = read(0)
    partitions = _partitions(first)
    if any(kind == _TYPE_GPT for kind, _ in partitions):
        small, large = _gpt_entries_lba(first[512:]), _gpt_entries_lba(read(4096))
        # The usual entries of a 512-byte table cover byte 4096, so a header there is the later one.
        if large and small in (None, _GPT_USUAL_ENTRIES_LBA):
            return 4096
        if small:
            return 512
    for size in SIZES:
        if any(_has_content(read, kind, lba, size) for kind, lba in partitions):
            return size
    stated = _stated_size(first)
    return stated if stated in SIZES else None


def is_partitioned(pread: Callable[[int, int], bytes]) -> bool:
    """Whether the disk has a partition table. One that `detect` cannot judge may suit any size."""
    return bool(_partitions(bytes(pread(_READ_BYTES, 0))))


def _partitions(sector: bytes) -> list[tuple[int, int]]:
    """The type and first block of each partition in a master or extended boot record."""
    if sector[510:512] != b"\x55\xaa":
        return []
    return [(kind, lba) for kind, lba in struct.iter_unpack("<4xB3xI4x", sector[446:510]) if kind]


def _gpt_entries_lba(block: bytes) -> int | None:
    """Where the partition entries start, if the block is a valid primary GPT header."""
    magic, length, crc, own_lba, entries_lba = struct.unpack_from("<8s4xII4xQ40xQ", block)
    if magic != b"EFI PART" or length < _GPT_HEADER_BYTES or own_lba != 1:
        return None
    return int(entries_lba) if zlib.crc32(block[:16] + bytes(4) + block[20:length]) == crc else None


def _has_content(read: _Read, kind: int, lba: int, size: int) -> bool:
    """Whether a known format starts where the partition would with blocks of `size` bytes."""
    start = read(lba * size)
    if kind in _TYPES_EXTENDED and (logical := _partitions(start)):
        start = read((lba + logical[0][1]) * size)
    return _stated_size(start) == size or any(
        all(start.startswith(magic, offset) for offset, magic in signature.items())
        for signature in _SIGNATURES
    )


def _stated_size(sector: bytes) -> int | None:
    """The sector size in a boot sector of NTFS, BitLocker, FAT, exFAT or ReFS."""
    name = sector[3:11]
    if name == b"EXFAT   ":
        return 1 << sector[108]
    if name == b"ReFS\0\0\0\0":
        return int.from_bytes(sector[32:36], "little")
    is_fat = sector.startswith(b"FAT", 54) or sector.startswith(b"FAT32", 82)
    if is_fat or name in (b"NTFS    ", b"-FVE-FS-"):
        return int.from_bytes(sector[11:13], "little")
    return None
