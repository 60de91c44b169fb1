# SPDX-License-Identifier: BSD-3-Clause
"""What the start of a raw disk shows about its size. Raw has no other sign of a missing part."""

import struct
import zlib

from gateway.images.errors import FORCE_RAW, damaged
from gateway.images.formats import HEAD_BYTES, SECTOR


def check_size(head: bytes, size: int) -> None:
    """Refuses a disk that ends inside a partition or inside its file system."""
    if (end := needed_bytes(head)) > size:
        what = "partitions end" if _gpt_end(head) or _mbr_end(head) else "file system ends"
        raise damaged(
            f"it has {size} bytes, but its {what} at byte {end}",
            hint="if it was split, join all parts with `cat`; otherwise download or copy the image "
            f"again; {FORCE_RAW} to import it as it is",
        )


def needed_bytes(head: bytes) -> int:
    """The least size of a disk that starts with `head`. 0 if it shows none."""
    return _gpt_end(head) or _mbr_end(head) or _file_system_end(head.ljust(HEAD_BYTES, b"\0"))


def is_start(head: bytes) -> bool:
    """Whether the bytes look like the start of a disk."""
    is_managed = head.startswith(b"LUKS\xba\xbe") or head.startswith(b"LABELONE", SECTOR)
    return is_managed or head.startswith(b"\x55\xaa", 510) or needed_bytes(head) > 0


def _file_system_end(head: bytes) -> int:
    def field(layout: str, offset: int) -> int:
        return int(struct.unpack_from(layout, head, offset)[0])

    end = 0
    if head.startswith(b"XFSB"):
        end = field(">I", 4) * field(">Q", 8)
    elif head.startswith(b"NTFS    ", 3):
        end = field("<H", 11) * field("<Q", 40)
    elif head.startswith(b"EXFAT   ", 3):
        end = field("<Q", 72) << head[108]
    elif head.startswith(b"FAT1", 54) or head.startswith(b"FAT32", 82):
        end = field("<H", 11) * (field("<H", 19) or field("<I", 32))
    elif head.startswith(b"\x53\xef", 1080) and field("<I", 1048) <= 6 and field("<I", 1100) <= 1:
        high = field("<I", 1360) if field("<I", 1120) & 0x80 else 0  # ext4's 64bit feature
        end = (high << 32 | field("<I", 1028)) << 10 + field("<I", 1048)
    elif head.startswith(b"_BHRfS_M", 0x10040):
        end = field("<Q", 0x100D1)  # of this device
    elif head.startswith(b"\1CD001", 0x8000):
        end = field("<I", 0x8050) * field("<H", 0x8080)
    elif head.startswith((b"H+\0\4", b"HX\0\5"), 1024):
        end = field(">I", 1064) * field(">I", 1068)
    elif head.startswith(b"NXSB", 32):
        end = field("<I", 36) * field("<Q", 40)
    elif head.startswith(b"ER\2\0") and head.startswith(b"PM\0\0", SECTOR):  # Apple's partitions
        end = field(">I", 4) * SECTOR
    return end


def _gpt_end(head: bytes) -> int:
    for sector in (SECTOR, 4096):
        if not head.startswith(b"EFI PART", sector) or len(head) < sector + 92:
            continue
        start, count, length, checksum = struct.unpack_from("<QIII", head, sector + 72)
        table = head[start * sector :][: count * length]
        if length >= 128 and len(table) == count * length and zlib.crc32(table) == checksum:
            entries = (struct.unpack_from("<16s24xQ", table, n * length) for n in range(count))
            return max(((last + 1) * sector for kind, last in entries if any(kind)), default=0)
    return 0


def _mbr_end(head: bytes) -> int:
    if head[510:512] != b"\x55\xaa":
        return 0
    entries = list(struct.iter_unpack("<B3xB3xII", head[446:510]))
    if any(status not in (0, 0x80) for status, *_ in entries):
        return 0  # the boot sector of a file system
    # The protective entry of a GPT (0xEE) can be larger than the disk.
    ends = (first + count for _, kind, first, count in entries if first and kind not in (0, 0xEE))
    return max(ends, default=0) * SECTOR
