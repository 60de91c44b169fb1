# SPDX-License-Identifier: BSD-3-Clause
"""Late data: writes that are committed after changes which other mounts have made since.

It takes effect as if it had been committed before them. A change is later than a batch of writes if
the mount had not seen its data version at the last of them, and if it began after that by the
service's clock. Earlier releases tell no times, so then only the version counts, and only for data
whose program or mount has ended.

Slices record their version and time. A chunk keeps those of the slices that compaction has
replaced, and the inode those of its latest erasures.
"""

from collections.abc import Container, Iterable, Iterator
from typing import NamedTuple

from gateway.fs import layout
from gateway.fs.layout import CHUNK, FILE_MAX, Span
from gateway.proto import fs_pb2 as pb

ERASURES_MAX = 8
COMPACTED_BYTES = 32 << 10
"""Half the size at which a mount compacts a chunk's record."""
AHEAD_NS = 10**9
"""A record that is further ahead of the clock is from before the clock was set back."""


class Order(NamedTuple):
    """Selects the records of the changes that hide some data."""

    after: int
    """They have a higher data version."""
    times: range | None = None
    merged: bool | None = None
    """Selects one kind. A merged record stands for several changes, and some may be earlier."""


def order_of(batch: pb.Batch, abandoned: int | None, now_ns: int) -> Order:
    """`abandoned` is the data version at the end of the program. While that runs, its data prevails
    where the order is not known."""
    if batch.last_ns:
        times = range(batch.last_ns + 1, now_ns + AHEAD_NS)
        return Order(batch.seen, times, False if abandoned is None else None)
    return Order(1 << 64 if abandoned is None else abandoned)


def note_erasure(inode: pb.Inode, now_ns: int, start: int, end: int = FILE_MAX) -> None:
    """For a hole, or without `end` a truncation. The inode has its new data version."""
    kept = [one for one in inode.erasures if one.start < start or one.end > end]
    if len(kept) >= ERASURES_MAX:
        first, second = kept.pop(0), kept[0]
        second.start, second.end = min(first.start, second.start), max(first.end, second.end)
        second.is_merged = True
    new = pb.Erasure(start=start, end=end, version=inode.data_version, written_ns=now_ns)
    del inode.erasures[:]
    inode.erasures.extend([*kept, new])


def note_compaction(chunk: pb.Chunk, addresses: Container[int], waiting_ns: int) -> None:
    """Precedes the replacement of slices. No mount has uncommitted data from before the time."""
    new = [
        pb.Slice(pieces=one.pieces, version=one.version, written_ns=one.written_ns)
        for one in chunk.slices
        if one.address in addresses and one.written_ns > waiting_ns
    ]
    former = pb.Chunk(slices=[one for one in chunk.compacted if one.written_ns > waiting_ns])
    layout.erase(former, layout.covered(new))
    kept, forgotten, size = list[pb.Slice](), list[pb.Slice](), 0
    for one in sorted([*former.slices, *new], key=lambda one: -one.written_ns):
        size += one.ByteSize()
        (kept if size <= COMPACTED_BYTES else forgotten).append(one)
    if forgotten:
        pieces = layout.pack(layout.merged(layout.covered(forgotten), CHUNK))
        version, time_ns = max(one.version for one in forgotten), forgotten[0].written_ns
        kept.append(pb.Slice(pieces=pieces, version=version, written_ns=time_ns, is_merged=True))
    del chunk.compacted[:]
    chunk.compacted.extend(kept)


def changed(inode: pb.Inode, chunk: pb.Chunk, order: Order) -> list[Span]:
    """The positions in a chunk that later changes have written or erased."""
    if order.after >= inode.data_version:
        return []
    base, compacted = chunk.index * CHUNK, () if order.times is None else chunk.compacted
    spans = layout.covered(_later([*chunk.slices, *compacted], order))
    for one in _later(inode.erasures, order):
        spans.append((max(0, one.start - base), min(CHUNK, one.end - base)))
    return layout.merged(span for span in spans if span[0] < span[1])


def limit(inode: pb.Inode, order: Order) -> int:
    """The smallest size to which later changes have truncated the file."""
    cuts = (one.start for one in _later(inode.erasures, order) if one.end == FILE_MAX)
    return min(cuts, default=FILE_MAX)


def doubted(inode: pb.Inode, chunk: pb.Chunk, part: pb.Slice, order: Order) -> int:
    """The bytes of a committed late slice that only merged records have kept out of the file."""
    exact = order._replace(merged=False)
    certain, merged = (changed(inode, chunk, one) for one in (exact, order._replace(merged=True)))
    rest = [span for whole in layout.covered([part]) for span in layout.outside(whole, certain)]
    shown = [span for whole in rest for span in layout.outside(whole, merged)]
    end = min(chunk.index * CHUNK + layout.end_of(part), limit(inode, exact))
    return max(layout.size_of(rest) - layout.size_of(shown), end - inode.size)


def _later[Record: (pb.Slice, pb.Erasure)](
    records: Iterable[Record], order: Order
) -> Iterator[Record]:
    after, times, merged = order
    for one in records:
        is_later = one.version > after and (times is None or one.written_ns in times)
        if is_later and merged in (None, one.is_merged):
            yield one
