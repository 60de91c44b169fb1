# SPDX-License-Identifier: BSD-3-Clause
"""The data of a volume.

Every block that is written gets a new tag, from which its bytes follow. Tag 0 is a block of zeros.
"""

import hashlib
import itertools
from dataclasses import dataclass, field

BLOCK = 4096
DAMAGED = -1
_ZEROS = bytes(BLOCK)
_tags = itertools.count(1)


class ProblemError(AssertionError):
    """The product did something that it must not do."""


@dataclass(frozen=True)
class Image:
    """A size in bytes, and the tag of each block that is not zeros."""

    size: int
    blocks: dict = field(default_factory=dict)


def encode(tag):
    head = tag.to_bytes(8, "big")
    return head + hashlib.shake_128(head).digest(BLOCK - len(head))


def decode(file):
    """Reads a binary file to its end."""
    blocks, size = {}, 0
    while data := file.read(4 << 20):
        for start in range(0, len(data), BLOCK):
            block = data[start : start + BLOCK]
            if block != _ZEROS:
                tag = int.from_bytes(block[:8], "big")
                blocks[(size + start) // BLOCK] = tag if block == encode(tag) else DAMAGED
        size += len(data)
    return Image(size, blocks)


def new_blocks(random, size, count, lengths=(1, 3, 16, 128)):
    """`count` runs at random places, with new tags."""
    blocks = {}
    for _ in range(count):
        length = random.choice(lengths)
        first = random.randrange(size // BLOCK - length + 1)
        blocks |= {number: next(_tags) for number in range(first, first + length)}
    return blocks


def runs(blocks):
    """The numbers of the blocks, in ascending lists without gaps."""
    grouped = itertools.groupby(enumerate(sorted(blocks)), lambda pair: pair[1] - pair[0])
    return [[number for _, number in run] for _, run in grouped]


def store(file, blocks):
    """Writes the blocks, with one call for each run."""
    for numbers in runs(blocks):
        file.seek(numbers[0] * BLOCK)
        file.write(b"".join(encode(blocks[number]) for number in numbers))
