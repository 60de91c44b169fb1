# SPDX-License-Identifier: BSD-3-Clause
"""Disk images for tests, including the formats that qemu-img reads but cannot write."""

import itertools
import plistlib
import random
import struct
import subprocess
import zlib
from pathlib import Path

from support.tools import run

MIB = 1 << 20


def make_disk(size: int = 6 * MIB, seed: int = 1) -> bytes:
    """Compressible data at the start, in the middle and in the last sector, with holes between."""
    pick, disk = random.Random(seed), bytearray(size)
    for offset, length in ((0, 200_000), (size // 2 - 5000, 70_000), (size - 512, 512)):
        disk[offset : offset + length] = pick.randbytes(length // 2).hex().encode()
    return bytes(disk)


def write(path: Path, content: bytes) -> Path:
    path.write_bytes(content)
    return path


def convert(disk: bytes, path: Path, driver: str, *options: str) -> Path:
    """Writes the disk with qemu-img."""
    raw = write(path.with_name("to-convert"), disk)
    run("qemu-img", "convert", "-f", "raw", "-O", driver, *options, raw, path)
    raw.unlink()
    return path


def pipe_through(content: bytes, *command: str) -> bytes:
    return subprocess.run(command, input=content, capture_output=True, check=True).stdout


def _split(disk: bytes, length: int) -> list[bytes]:
    return [disk[offset : offset + length] for offset in range(0, len(disk), length)]


def dmg(disk: bytes, method: int = 0x80000005) -> bytes:
    """A UDIF image with zlib chunks."""
    data, table, sector = b"", b"", 0
    for chunk in _split(disk, MIB):
        packed, count = zlib.compress(chunk), len(chunk) // 512
        table += struct.pack(">IIQQQQ", method, 0, sector, count, len(data), len(packed))
        data, sector = data + packed, sector + count
    blocks = struct.pack(">4sIQQ176xI", b"mish", 1, 0, sector, len(table) // 40) + table
    listing = plistlib.dumps({"resource-fork": {"blkx": [{"Data": blocks}]}})
    trailer = bytearray(512)
    struct.pack_into(">4sIII8xQQ", trailer, 0, b"koly", 4, 512, 1, 0, len(data))
    struct.pack_into(">QQ", trailer, 216, len(data), len(listing))
    struct.pack_into(">Q", trailer, 492, sector)
    return data + listing + trailer


def cloop(disk: bytes) -> bytes:
    blocks = [zlib.compress(block) for block in _split(disk, 65536)]
    offsets = itertools.accumulate(map(len, blocks), initial=136 + 8 * (len(blocks) + 1))
    header = b"#!/bin/sh\n#V2.0 Format\nmodprobe cloop\n".ljust(128, b"\0")
    table = struct.pack(f">II{len(blocks) + 1}Q", 65536, len(blocks), *offsets)
    return header + table + b"".join(blocks)


def bochs(disk: bytes) -> bytes:
    """A growing image, with every extent present."""
    extents = _split(disk, 65536)
    entries = len(extents) + -len(extents) % 128
    names = (b"Bochs Virtual HD Image", b"Redolog", b"Growing")
    header = struct.pack("<32s16s16s6IQ", *names, 0x20000, 512, entries, 16, 65536, 0, len(disk))
    catalog = struct.pack(f"<{len(extents)}I", *range(len(extents))).ljust(4 * entries, b"\xff")
    return header.ljust(512, b"\0") + catalog + b"".join(b"\xff" * 512 + e for e in extents)


def patch_vhd(path: Path, offset: int, value: bytes) -> None:
    """Changes a field in both footers of a dynamic VHD."""
    content = bytearray(path.read_bytes())
    footer = content[:512]
    footer[offset : offset + len(value)] = value
    footer[64:68] = bytes(4)
    footer[64:68] = struct.pack(">I", ~sum(footer) & 0xFFFFFFFF)
    content[:512] = content[-512:] = footer
    path.write_bytes(content)
