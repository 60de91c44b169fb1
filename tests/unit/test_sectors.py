# SPDX-License-Identifier: BSD-3-Clause
"""The logical block size is recognized from partition tables and boot sectors."""

import random
from pathlib import Path

import pytest
from support.disks import START, partitioned

from gateway.images.sectors import detect

BOTH = pytest.mark.parametrize("size", [512, 4096])


def detected(data: bytes) -> int | None:
    def pread(length: int, offset: int) -> bytes:
        assert offset + length <= len(data)
        return data[offset : offset + length]

    return detect(pread, len(data))


def start_of(kind: str, size: int) -> bytes:
    """The fields by which the start of a file system is recognized."""
    stated = size.to_bytes(2, "little")
    fields = {
        "ntfs": {3: b"NTFS    ", 11: stated},
        "bitlocker": {3: b"-FVE-FS-", 11: stated},
        "fat16": {11: stated, 54: b"FAT16   "},
        "fat32": {11: stated, 82: b"FAT32   "},
        "exfat": {3: b"EXFAT   ", 108: bytes([size.bit_length() - 1])},
        "refs": {3: b"ReFS", 16: b"FSRS", 32: stated},
        "xfs": {0: b"XFSB"},
        "ext4": {1080: b"\x53\xef", 1100: b"\1"},
    }[kind]
    block = bytearray(4096)
    for offset, value in fields.items():
        block[offset : offset + len(value)] = value
    return bytes(block)


@BOTH
@pytest.mark.parametrize("earlier", [512, 4096])
def test_latest_gpt_decides(tmp_path: Path, size: int, earlier: int) -> None:
    disk = partitioned(partitioned(tmp_path / "disk", earlier), size)
    assert detected(disk.read_bytes()) == size


def test_damaged_or_replaced_gpt_is_ignored(tmp_path: Path) -> None:
    data = partitioned(tmp_path / "disk", 4096).read_bytes()
    assert detected(data[:4140] + b"x" + data[4141:]) is None
    mbr = partitioned(tmp_path / "other", 512, "dos").read_bytes()[:512]
    assert detected(mbr + data[512:]) is None


@BOTH
@pytest.mark.parametrize("kind", ["ntfs", "bitlocker", "fat16", "fat32", "exfat", "refs"])
def test_boot_sector_without_a_table_decides(kind: str, size: int) -> None:
    assert detected(start_of(kind, size)) == size


@BOTH
@pytest.mark.parametrize("logical", [False, True])
@pytest.mark.parametrize("kind", ["ntfs", "xfs", "ext4"])
def test_file_system_behind_an_mbr_decides(
    tmp_path: Path, kind: str, size: int, logical: bool
) -> None:
    data = bytearray(partitioned(tmp_path / "disk", size, "dos", logical=logical).read_bytes())
    assert detected(bytes(data)) is None
    start = 2 * START if logical else START
    data[start : start + 4096] = start_of(kind, size)
    assert detected(bytes(data)) == size


def test_other_content_shows_no_size() -> None:
    noise = random.Random(1).randbytes(8192)
    for data in (b"", bytes(512), noise[:510] + b"\x55\xaa" + noise[512:], start_of("ntfs", 1024)):
        assert detected(data) is None
