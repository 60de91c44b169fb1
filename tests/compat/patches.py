# SPDX-License-Identifier: BSD-3-Clause
"""Blocks whose checksums are only in a patch. A stored archive depends on their content."""

import struct

from compat.workload import BLOCK, KIB
from support.crc import crc32c_by_bits
from support.tools import same

from gateway.api.volumes import Volumes

VOLUME = "patched"
BLOCKS, FILLED = 256, 4
# One block is overwritten, and one was a hole.
PATCHED = (1, 9)
ALLOCATED = 0x8000
METADATA = 64 * KIB


def _data(word, number):
    return f"{word} patch {number:6}".encode() * (BLOCK // 16)


def _checksum(number):
    return crc32c_by_bits(_data("new", number)).to_bytes(4, "little")


def _write(stack, word, numbers):
    with Volumes(stack.session).open(VOLUME, "r+b") as file:
        for number in numbers:
            file.seek(number * BLOCK)
            file.write(_data(word, number))


def write(stack):
    """The next checkpoint saves the patch. After a restart, the first one replaces it by a slot."""
    stack.create_volume(VOLUME, str(BLOCKS * BLOCK))
    _write(stack, "old", range(FILLED))
    stack.chunkserver.stop()  # only a chunk that has a slot gets a patch
    stack.chunkserver.argv += ["--backlog", "always"]  # otherwise it takes 256 changed chunks
    stack.chunkserver.start()
    _write(stack, "new", PATCHED)


def in_checkpoint(directory):
    """The numbers of the new blocks that a patch lists."""
    checkpoint = (directory / "checkpoint").read_bytes()
    return tuple(
        n for n in PATCHED if struct.pack("<H", ALLOCATED | n) + _checksum(n) in checkpoint
    )


def in_slots(directory):
    """The numbers of the new blocks whose checksums are in the chunk file."""

    def head(path):
        with path.open("rb") as file:
            return file.read(METADATA + BLOCK)

    heads = map(head, directory.glob("chunks/*/chunk_*"))
    [chunk] = (one for one in heads if one.endswith(_data("old", 0)))
    return tuple(n for n in PATCHED if _checksum(n) in chunk)


def assert_in_use(directory):
    assert (in_checkpoint(directory), in_slots(directory)) == (PATCHED, ())


def compare(stack):
    """Reads every byte of the volume."""
    blocks = {n: _data("old", n) for n in range(FILLED)} | {n: _data("new", n) for n in PATCHED}
    with Volumes(stack.session).open(VOLUME) as file:
        assert same(file.read(), b"".join(blocks.get(n, bytes(BLOCK)) for n in range(BLOCKS)))
