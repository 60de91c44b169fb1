# SPDX-License-Identifier: BSD-3-Clause
"""Late data: writes that still wait for the store when their program or their mount has ended.

Nobody can know that they are on their way, so they must not overwrite what other mounts do
afterwards. They take effect as if they had been committed directly after the data version that
their mount knew. Slices record the version that added them, and the inode its latest erasures.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

from gateway.fs import layout
from gateway.fs.layout import CHUNK, FILE_MAX, Span
from gateway.proto import fs_pb2 as pb

ERASURES_MAX = 8
_Record = TypeVar("_Record", pb.Slice, pb.Erasure)


def note_erasure(inode: pb.Inode, start: int, end: int = FILE_MAX) -> None:
    """For a hole, or without `end` a truncation. The inode has its new data version."""
    kept = [one for one in inode.erasures if one.start < start or one.end > end]
    if len(kept) >= ERASURES_MAX:
        first, second = kept[:2]
        low, high = min(first.start, second.start), max(first.end, second.end)
        kept[:2] = [pb.Erasure(start=low, end=high, version=second.version, is_merged=True)]
    new = pb.Erasure(start=start, end=end, version=inode.data_version)
    del inode.erasures[:]
    inode.erasures.extend([*kept, new])


def changed(
    inode: pb.Inode, chunk: pb.Chunk, after: int, *, merged: bool | None = None
) -> list[Span]:
    """The positions in a chunk that have changed after a data version. A merged record has the
    version of its latest part, so it may include others; `merged` selects one kind of record."""
    base = chunk.index * CHUNK
    spans = layout.covered(_later(chunk.slices, after, merged))
    for one in _later(inode.erasures, after, merged):
        spans.append((max(0, one.start - base), min(CHUNK, one.end - base)))
    return layout.merged(span for span in spans if span[0] < span[1])


def limit(inode: pb.Inode, after: int, *, merged: bool | None = None) -> int:
    """The smallest size to which the file has been truncated after a data version."""
    cuts = (one.start for one in _later(inode.erasures, after, merged) if one.end == FILE_MAX)
    return min(cuts, default=FILE_MAX)


def doubted(inode: pb.Inode, chunk: pb.Chunk, part: pb.Slice, after: int) -> int:
    """The bytes of a committed late slice that only merged records have kept out of the file."""
    certain, merged = (changed(inode, chunk, after, merged=kind) for kind in (False, True))
    rest = [span for whole in layout.covered([part]) for span in layout.outside(whole, certain)]
    shown = [span for whole in rest for span in layout.outside(whole, merged)]
    end = min(chunk.index * CHUNK + layout.end_of(part), limit(inode, after, merged=False))
    return max(layout.size_of(rest) - layout.size_of(shown), end - inode.size)


def _later(records: Iterable[_Record], after: int, merged: bool | None) -> Iterator[_Record]:
    return (one for one in records if one.version > after and merged in (None, one.is_merged))
