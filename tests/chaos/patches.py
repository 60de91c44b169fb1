# SPDX-License-Identifier: BSD-3-Clause
"""Reads the metadata patches in a chunkserver's checkpoint; see docs/internals/formats.md."""

import dataclasses
import io
import struct

_COPYSETS_AT = 40
_ALLOCATED = 0x8000


def _unpack(layout, stream):
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))


def _varint(stream):
    [byte] = stream.read(1)
    return byte if byte < 128 else byte - 128 + (_varint(stream) << 7)


def read_patches(chunkserver):
    """The records of each patch, by group, chunk and the sequence of its slot."""
    path, patches = chunkserver / "checkpoint", {}
    if not path.exists():
        return patches
    stream = io.BytesIO(path.read_bytes()[_COPYSETS_AT:])
    for _ in range(*_unpack("<I", stream)):
        group, members, state, table = _unpack("<Q40xIII4x", stream)
        end = stream.seek(members + state, io.SEEK_CUR) + table
        slots, chunk = [], 0
        for _ in range(*_unpack("<I", stream)):
            chunk += _varint(stream)
            slots.append((group, chunk, _varint(stream)))
        while stream.tell() < end:
            position, count = _unpack("<II8x", stream)
            patches[slots[position]] = [_unpack("<H4s", stream) for _ in range(count)]
    return patches


def patched(chunk, patches):
    """A replicas.Chunk with its patch applied, if it has one."""
    bitmap, crcs = bytearray(chunk.bitmap), bytearray(chunk.crcs)
    for number, crc in patches.get((chunk.group, chunk.chunk, chunk.sequence), ()):
        allocated, block = divmod(number, _ALLOCATED)
        bitmap[block // 8] = bitmap[block // 8] & ~(1 << block % 8) | allocated << block % 8
        crcs[4 * block : 4 * block + 4] = crc
    return dataclasses.replace(chunk, bitmap=bytes(bitmap), crcs=bytes(crcs))
