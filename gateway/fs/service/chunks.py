# SPDX-License-Identifier: BSD-3-Clause
"""The records of a file's chunks, and their removal in bounded steps after a truncation.

A truncation adds a *cut* to the inode, which hides the records from an index on that were written
before it. `sweep` removes them later. Callers save the inode.
"""

import copy
import errno
from collections.abc import Callable, Sequence

from gateway.fs import layout
from gateway.fs.layout import Span
from gateway.fs.service.tree import STEP_KEYS, Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

STEP_CHUNKS = STEP_KEYS // 2
STEP_BYTES = 64 << 10
"""A step ends after the record that exceeds this."""
RECORD_MAX = 512 << 10
"""Mounts compact a chunk long before its record has this size."""


def is_cut(inode: pb.Inode, chunk: pb.Chunk) -> bool:
    """Whether a truncation has removed the chunk from the file."""
    return any(c.first <= chunk.index and chunk.truncations < c.truncations for c in inode.cuts)


def visible(tree: Tree, inode: pb.Inode, first: int, count: int) -> list[pb.Chunk]:
    """The chunks in a range that have data."""
    found = map(pb.Chunk.FromString, _records(tree, inode, first, count))
    return [chunk for chunk in found if chunk.index < first + count and not is_cut(inode, chunk)]


def step(
    tree: Tree, inode: pb.Inode, first: int, limit: int = STEP_CHUNKS
) -> tuple[list[pb.Chunk], int | None]:
    """The next records, including those that are cut, and the index at which more may follow."""
    found, size = [], 0
    for value in _records(tree, inode, first, limit):
        found.append(pb.Chunk.FromString(value))
        if (size := size + len(value)) > STEP_BYTES or len(found) == limit:
            return found, found[-1].index + 1
    return found, None


def edit(
    tree: Tree,
    inode: pb.Inode,
    index: int,
    change: Callable[[pb.Chunk], list[Span]],
    added: pb.Slice | None = None,
) -> pb.Chunk:
    """Changes and stores a chunk, and updates the inode's counts. `change` returns the addresses
    that are no longer needed. `added` is the slice that it adds."""
    key = u64(inode.id) + u64(index)
    chunk = pb.Chunk.FromString(tree.get(Space.FS_CHUNKS, key) or b"")
    chunk.index = index
    if is_cut(inode, chunk):
        drop(tree, inode, chunk)
        del chunk.slices[:]
    was_fragmented, size_before = bool(layout.to_compact(chunk)), chunk.ByteSize()
    inode.used -= layout.used(chunk)
    inode.stored -= layout.stored(chunk)
    staged = [copy.copy(part) for part in chunk.slices if part.staged_s]
    if added is not None and added.staged_s:
        staged.append(added)
        tree.enqueue(added, key)
    dropped = change(chunk)
    tree.discard(dropped)
    for part in staged if dropped else ():
        if layout.span_of(part) in dropped:
            tree.dequeue(part)
    inode.used += layout.used(chunk)
    inode.stored += layout.stored(chunk)
    if chunk.ByteSize() > max(RECORD_MAX, size_before):
        raise refusal(errno.ENOSPC, "a part of the file is too fragmented")
    chunk.truncations = inode.truncations
    if chunk.slices:
        tree.put(Space.FS_CHUNKS, key, chunk.SerializeToString())
    else:
        tree.delete(Space.FS_CHUNKS, key)
    if layout.to_compact(chunk):
        tree.put(Space.FS_FRAGMENTED, key)
    elif was_fragmented:
        tree.delete(Space.FS_FRAGMENTED, key)
    return chunk


def drop(tree: Tree, inode: pb.Inode, chunk: pb.Chunk) -> None:
    """Removes a record that is cut, or one of an inode that is being purged."""
    counted = min(inode.cut_bytes, used := layout.used(chunk))
    inode.cut_bytes -= counted
    inode.used -= used - counted
    inode.stored -= layout.stored(chunk) - counted
    release(tree, chunk.slices)
    for space in (Space.FS_CHUNKS, Space.FS_FRAGMENTED):
        tree.delete(space, u64(inode.id) + u64(chunk.index))


def release(tree: Tree, parts: Sequence[pb.Slice]) -> None:
    """Has slices deleted. A staged one may be an object too."""
    tree.discard([layout.span_of(part) for part in parts])
    for part in parts:
        if part.staged_s:
            tree.dequeue(part)


def cut(tree: Tree, inode: pb.Inode, first: int) -> None:
    """Removes the chunks from an index on. The inode has its new size and count of truncations."""
    del inode.cuts[sum(one.first < first for one in inode.cuts) :]
    inode.cuts.add(first=first, truncations=inode.truncations)
    sweep(tree, inode)
    if inode.cuts:
        tree.put(Space.FS_TRUNCATED, u64(inode.id))
        # Without reading all records, only this much is known to be free.
        freed = max(0, inode.used - inode.size)
        inode.cut_bytes += freed
        inode.used -= freed
        inode.stored -= freed


def sweep(tree: Tree, inode: pb.Inode) -> None:
    """Removes some of the records that are cut. The cuts begin after them, or end."""
    found, following = step(tree, inode, inode.cuts[0].first)
    for chunk in found:
        if is_cut(inode, chunk):
            drop(tree, inode, chunk)
    if following is None:
        del inode.cuts[:]
        tree.delete(Space.FS_TRUNCATED, u64(inode.id))
    else:
        del inode.cuts[: sum(one.first <= following for one in inode.cuts) - 1]
        inode.cuts[0].first = following


def _records(tree: Tree, inode: pb.Inode, first: int, limit: int) -> list[bytes]:
    found = tree.scan(Space.FS_CHUNKS, u64(inode.id), u64(first - 1) if first else b"", limit)
    return [value for _, value in found]
