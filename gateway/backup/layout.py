# SPDX-License-Identifier: BSD-3-Clause
"""Which piece of a backup has which part of the volume. Pure functions; offsets and lengths are
bytes, ranges are in order and do not overlap."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, Protocol

PIECE = 4 << 20
"""Bytes of a volume that a piece has at most."""
SMALL = 16
"""A range of less than one part in so many of that has no piece of its own."""
WORN = 2
"""A piece of which less than one part in so many is still needed is replaced."""

Range = tuple[int, int]
"""Offset and length."""


class Part(NamedTuple):
    """Some bytes of a piece, and where in the volume they belong."""

    offset: int
    length: int
    start: int
    """Where they are in the piece."""


@dataclass(frozen=True, slots=True)
class Piece:
    """An object with content of the volume."""

    name: str
    """The backup that wrote it, a slash, and the digest of its content."""
    stored: int
    """Bytes that the object has."""
    length: int
    """Bytes of its content."""
    parts: tuple[Part, ...]
    """What a backup needs of it."""


class Source(Protocol):
    """Whoever has the pieces of backups."""

    def pieces(self, name: str) -> list[Piece]:
        """Those that a backup needs."""

    def content(self, piece: Piece) -> bytes:
        """What is in a piece."""


def intersection(left: Iterable[Range], right: Iterable[Range]) -> Iterator[Range]:
    """What is in both."""
    others = iter(right)
    start, end = 0, 0
    for offset, length in left:
        while True:
            low, high = max(offset, start), min(offset + length, end)
            if low < high:
                yield low, high - low
            if end >= offset + length:
                break
            found = next(others, None)
            if found is None:
                return
            start, end = found[0], sum(found)


def union(ranges: Iterable[Range]) -> list[Range]:
    """What is in any of them; they may overlap, and have any order."""
    found: list[Range] = []
    for offset, length in sorted(ranges):
        start, end = found[-1][0] if found else 0, sum(found[-1]) if found else -1
        if offset <= end:
            found[-1] = (start, max(end, offset + length) - start)
        else:
            found.append((offset, length))
    return found


def cut(ranges: Iterable[Range], length: int = PIECE) -> Iterator[tuple[Part, ...]]:
    """The ranges as pieces of ``length`` at most. Each has what lies between two multiples of that,
    so that the same content at the same place makes the same piece; small ranges share some."""
    shared: list[Part] = []
    size = 0
    for offset, total in ranges:
        at, end = offset, offset + total
        while at < end:
            step = min(end, at - at % length + length) - at
            if step * SMALL >= length:
                yield (Part(at, step, 0),)
            else:
                if size + step > length:
                    yield tuple(shared)
                    shared, size = [], 0
                shared.append(Part(at, step, size))
                size += step
            at += step
    if shared:
        yield tuple(shared)


def without(pieces: Sequence[Piece], changed: Iterable[Range]) -> tuple[list[Piece], list[Range]]:
    """What of the pieces is still right when these ranges have changed; and what else is to be
    read, because too little of its piece would be left."""
    kept, worn = [], []
    for piece in remaining(pieces, changed):
        if sum(part.length for part in piece.parts) * WORN < piece.length:
            worn += [(part.offset, part.length) for part in piece.parts]
        else:
            kept.append(piece)
    return kept, sorted(worn)


def remaining(pieces: Sequence[Piece], ranges: Iterable[Range]) -> list[Piece]:
    """The pieces that have parts outside of the ranges, with only those parts."""
    left: dict[int, list[Part]] = defaultdict(list)
    for part, number in _outside(pieces, ranges):
        left[number].append(part)
    return [replace(pieces[number], parts=tuple(parts)) for number, parts in left.items()]


def covered(pieces: Iterable[Piece]) -> list[Range]:
    """The ranges of the volume that the pieces have."""
    return union((part.offset, part.length) for piece in pieces for part in piece.parts)


def _outside(pieces: Sequence[Piece], changed: Iterable[Range]) -> Iterator[tuple[Part, int]]:
    """The parts less the ranges, in the volume's order, with the numbers of their pieces."""
    cuts = iter(changed)
    begin, end = 0, 0  # of the range that comes next, or that was last
    for part, number in sorted((part, i) for i, piece in enumerate(pieces) for part in piece.parts):
        at, stop = part.offset, part.offset + part.length
        while at < stop:
            while end <= at:
                found = next(cuts, None)
                begin, end = (found[0], sum(found)) if found else (1 << 64, 1 << 65)
            if at < begin:
                length = min(stop, begin) - at
                yield Part(at, length, part.start + at - part.offset), number
                at += length
            else:
                at = min(stop, end)


def encode(pieces: Iterable[Piece]) -> bytes:
    """A line of JSON for each piece."""
    lines = (
        json.dumps([p.name, p.stored, p.length, p.parts], separators=(",", ":")) for p in pieces
    )
    return "".join(line + "\n" for line in lines).encode()


def decode(text: bytes) -> list[Piece]:
    """What encode made. Raises ValueError or TypeError if it is something else."""
    return [_piece(*json.loads(line)) for line in text.splitlines()]


def _piece(name: str, stored: int, length: int, parts: list[list[int]]) -> Piece:
    found = tuple(Part(*part) for part in parts)
    for part in found:
        if min(part) < 0 or part.start + part.length > length:
            raise ValueError(f"{part} is outside object {name}")
    return Piece(name, stored, length, found)
