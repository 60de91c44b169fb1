# SPDX-License-Identifier: BSD-3-Clause
"""Changes to volumes, and a model of the bytes that the volumes must hold afterwards.

As a program, this applies changes with the client of the build whose interpreter runs it:
python -m compat.workload MDS < CHANGES_AS_JSON
So it must stay valid for Python 3.11.
"""

import json
import random
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self

from gateway import core

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
BLOCK, CHUNK, SEGMENT = 4 * KIB, 16 * MIB, GIB
_ZEROS = bytes(MIB)


class Change(NamedTuple):
    """One request. `operation` is "write", "zero" or "trim"; `seed` selects the data."""

    volume: str
    operation: str
    offset: int
    length: int
    seed: int

    @property
    def data(self) -> bytes:
        """The content of the range afterwards."""
        if self.operation == "write":
            return random.Random(self.seed).randbytes(self.length)
        return bytes(self.length)


def changes(volume: str, size: int, phase: int) -> list[Change]:
    """Requests of all kinds. Each phase overwrites parts of the earlier ones and adds a chunk."""
    rng = random.Random(f"{volume} {phase}")
    boundaries = [CHUNK, *range(SEGMENT, size, SEGMENT)]
    ranges = [
        ("write", phase * 256 * KIB, MIB),
        ("write", (3 + phase) * CHUNK + BLOCK, 128 * KIB),
        ("write", size - 1000 - phase, 1000 + phase),
        *(("write", at - 70_001 + phase * 9000, 150_000 - phase * 17_000) for at in boundaries),
        *(("zero", at - 3000 + phase * 500, 5000 - phase * 900) for at in boundaries),
    ]
    if phase == 0:
        ranges.append(("write", 2 * CHUNK + MIB, 64 * KIB))
    if phase == 1:
        ranges.append(("trim", 2 * CHUNK, CHUNK))
    for _ in range(15):
        ranges += [
            ("write", rng.randrange(512) * BLOCK, BLOCK),
            ("write", rng.randrange(2 * MIB), rng.randrange(1, 20_000)),
            ("zero", rng.randrange(2 * MIB), rng.randrange(1, 20_000)),
            # A trim defines the content of whole blocks only.
            ("trim", rng.randrange(512) * BLOCK, rng.randrange(1, 5) * BLOCK),
        ]
    return [Change(volume, *item, rng.getrandbits(48)) for item in ranges]


def apply(mds: str, requests: list[Change]) -> None:
    """Sends the requests in order. Each one is acknowledged when this returns."""
    with core.Client(mds) as client:
        for name in dict.fromkeys(request.volume for request in requests):
            with client.open_volume(name, io_timeout=600, open_timeout=600) as volume:
                for request in (request for request in requests if request.volume == name):
                    if request.operation == "write":
                        volume.pwrite(request.data, request.offset)
                    elif request.operation == "zero":
                        volume.write_zeroes(request.length, request.offset)
                    else:
                        volume.trim(request.length, request.offset)


@dataclass
class Model:
    """The content of one volume, as its non-empty MiBs by index."""

    size: int
    pages: dict[int, bytes] = field(default_factory=dict)

    def copy(self) -> Self:
        """The model of a snapshot or a clone."""
        return replace(self, pages=dict(self.pages))

    def apply(self, requests: Iterable[Change]) -> None:
        """Records requests that were acknowledged."""
        for request in requests:
            offset, data = request.offset, request.data
            while data:
                index, start = divmod(offset, MIB)
                part, data = data[: MIB - start], data[MIB - start :]
                page = self.pages.get(index, _ZEROS)
                self.pages[index] = page[:start] + part + page[start + len(part) :]
                offset += len(part)

    def compare(self, mds: str, name: str) -> None:
        """Reads every byte of the volume, including the ranges that were never written."""
        with (
            core.Client(mds) as client,
            client.open_volume(name, read_only=True, io_timeout=600, open_timeout=600) as volume,
        ):
            assert volume.info().size == self.size, f"the size of {name} changed"
            found = bytearray(MIB)
            for index in range(self.size // MIB):
                assert volume.readinto(found, index * MIB) == MIB
                expected = self.pages.get(index, _ZEROS)
                if found != expected:
                    first = next(i for i in range(MIB) if found[i] != expected[i])
                    raise AssertionError(f"{name} differs first at byte {index * MIB + first}")


if __name__ == "__main__":
    apply(sys.argv[1], [Change(*item) for item in json.load(sys.stdin)])
