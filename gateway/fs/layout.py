# SPDX-License-Identifier: BSD-3-Clause
"""How a file's bytes map to slices. Pure functions."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from gateway.proto import fs_pb2 as pb

PROTOCOL = 1
"""With locks, turns and leases. A mount needs a service of at least its own."""
FORMAT = 1
"""With staged slices. Callers state it, and are refused records of a later one."""
STUCK = (1 << 32) - 1
"""The `staged_s` of a slice that cannot leave the stage."""
ROOT = 1
CHUNK = 4 << 20
PAGE = 64 << 10
"""Each page of a slice has a checksum."""
BLOCK = 4096
"""Slices begin at multiples of it, so that a volume can free them."""
BUNDLE = 64 << 20
"""Addresses are reserved in aligned bundles of this size."""
ADDRESS_MAX = 1 << 50
CLAIM_AT = ADDRESS_MAX - BLOCK
"""The last block of a volume has its claim, so the last bundle is not given out."""
FILE_MAX = 1 << 50
NAME_MAX = 255

MOVES_MAX = 40
MOVE_BYTES = 16 << 20
"""A batch of staged slices ends when it has reached one of these."""

SLICES_WANTED = 16
PIECES_WANTED = CHUNK // BLOCK + 64
"""A chunk with more slices or pieces is compacted."""

Span = tuple[int, int]
"""Start and end."""
Piece = tuple[int, int, int]
"""Position in the chunk, length, and offset in the slice."""


def padded(length: int) -> int:
    """The addresses that a slice of this length takes."""
    return -(-length // BLOCK) * BLOCK


def span_of(part: pb.Slice) -> Span:
    return part.address, part.address + padded(part.length)


def size_of(spans: Iterable[Span]) -> int:
    return sum(end - start for start, end in spans)


def queue_key(part: pb.Slice) -> bytes:
    """The position of a staged slice in the queue."""
    return part.staged_s.to_bytes(4, "big") + part.address.to_bytes(8, "big")


def pieces_of(part: pb.Slice) -> Iterator[Piece]:
    numbers = iter(part.pieces)
    return zip(numbers, numbers, numbers, strict=True)


def is_valid(part: pb.Slice) -> bool:
    """Whether the slice is well formed."""
    if part.address % BLOCK or not 0 < part.length <= CHUNK or len(part.pieces) % 3:
        return False
    end = 0
    for position, length, offset in pieces_of(part):
        if position < end or not length or offset + length > part.length:
            return False
        end = position + length
    return 0 < end <= CHUNK and len(part.checksums) == 4 * -(-part.length // PAGE)


def end_of(part: pb.Slice) -> int:
    """The position in the chunk after the slice's last byte."""
    return part.pieces[-3] + part.pieces[-2]


def shown(part: pb.Slice) -> int:
    """The bytes of the slice that can be read."""
    return sum(part.pieces[1::3])


def used(chunk: pb.Chunk) -> int:
    return sum(map(shown, chunk.slices))


def stored(chunk: pb.Chunk) -> int:
    return sum(padded(part.length) for part in chunk.slices)


def covered(parts: Iterable[pb.Slice]) -> list[Span]:
    """The positions that these slices of one chunk show, in order."""
    return sorted((at, at + length) for part in parts for at, length, _ in pieces_of(part))


def merged(spans: Iterable[Span], gap: int = 0) -> list[Span]:
    """The union of the spans, with gaps up to `gap` closed."""
    found: list[Span] = []
    for start, end in sorted(spans):
        if found and start <= found[-1][1] + gap:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((start, end))
    return found


def outside(span: Span, holes: Sequence[Span]) -> Iterator[Span]:
    """The parts of a span that are not in the holes, which are ordered and disjoint."""
    start, end = span
    for index in range(bisect_right(holes, start, key=lambda hole: hole[1]), len(holes)):
        low, high = holes[index]
        if low >= end:
            break
        if low > start:
            yield start, low
        start = high
    if start < end:
        yield start, end


def _hide(part: pb.Slice, holes: Sequence[Span]) -> None:
    left = [
        (start, end - start, offset + start - position)
        for position, length, offset in pieces_of(part)
        for start, end in outside((position, position + length), holes)
    ]
    part.pieces[:] = list(chain.from_iterable(left))


def _drop_empty(chunk: pb.Chunk) -> list[Span]:
    empty = [index for index, part in enumerate(chunk.slices) if not part.pieces]
    spans = [span_of(chunk.slices[index]) for index in empty]
    for index in reversed(empty):
        del chunk.slices[index]
    return spans


def erase(chunk: pb.Chunk, holes: Sequence[Span]) -> list[Span]:
    """Makes holes in the chunk. Returns the addresses of the slices that it no longer needs."""
    for part in chunk.slices:
        _hide(part, holes)
    return _drop_empty(chunk)


def overlay(chunk: pb.Chunk, new: pb.Slice, kept: Sequence[Span] = ()) -> list[Span]:
    """Adds a slice that hides what it overlaps. It loses its pieces at the positions `kept`.
    Returns as `erase`."""
    dropped = erase(chunk, [span for whole in covered([new]) for span in outside(whole, kept)])
    chunk.slices.append(new)
    if kept:
        _hide(chunk.slices[-1], kept)
        dropped += _drop_empty(chunk)
    return dropped


def substitute(chunk: pb.Chunk, new: pb.Slice, addresses: Iterable[int]) -> list[Span]:
    """Replaces slices by their compacted copy, which stays below all others: those may be newer.
    Returns as `erase`."""
    replaced = set(addresses)
    new.version, new.is_merged = 0, len(replaced) > 1
    for part in chunk.slices:
        if part.address in replaced:
            new.version = max(new.version, part.version)
            new.is_merged |= part.is_merged
            del part.pieces[:]
    others = covered(chunk.slices)
    chunk.slices.append(new)
    _hide(chunk.slices[-1], others)
    return _drop_empty(chunk)


def locate(chunk: pb.Chunk, start: int, end: int) -> Iterator[tuple[pb.Slice, Piece]]:
    """The pieces that the chunk shows between two positions."""
    for part in chunk.slices:
        for position, length, offset in pieces_of(part):
            if position >= end:
                break
            low, high = max(position, start), min(position + length, end)
            if low < high:
                yield part, (low, high - low, offset + low - position)


def _is_wasteful(part: pb.Slice) -> bool:
    return 3 * padded(shown(part)) < 2 * padded(part.length)


def to_compact(chunk: pb.Chunk) -> list[pb.Slice]:
    """The slices that should be rewritten as one. Empty if the chunk is in good shape."""
    parts = sorted(chunk.slices, key=shown, reverse=True)
    if sum(len(part.pieces) for part in parts) > 3 * PIECES_WANTED:
        return parts
    if len(parts) <= SLICES_WANTED:
        wasteful = [part for part in parts if _is_wasteful(part)]
        # Closing the gaps between the pieces may need all the space that would be freed.
        size = sum(end - start for start, end in compacted(wasteful))
        return wasteful if padded(size) < sum(padded(part.length) for part in wasteful) else []
    # A slice that is larger than all smaller ones together stays. Otherwise a file that grows by
    # small synced writes would be rewritten all the time.
    rest, kept = used(chunk), 0
    while kept < SLICES_WANTED // 2 and 2 * shown(parts[kept]) > rest:
        rest -= shown(parts[kept])
        kept += 1
    return parts[kept:]


def compacted(parts: Iterable[pb.Slice]) -> list[Span]:
    """The positions that the compacted copy of these slices holds."""
    return merged(covered(parts), BLOCK - 1)


def pack(spans: Iterable[Span]) -> list[int]:
    """The pieces of a slice that holds these positions one after the other."""
    pieces, offset = [], 0
    for start, end in spans:
        pieces += [start, end - start, offset]
        offset += end - start
    return pieces
