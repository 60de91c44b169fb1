# SPDX-License-Identifier: BSD-3-Clause
"""The chunks of files: reading their maps, committing slices, truncation and compaction."""

from __future__ import annotations

import errno
import stat
from collections.abc import Callable, Iterator
from functools import partial

from gateway.fs import layout
from gateway.fs.layout import CHUNK, Span
from gateway.fs.service import reservations
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

READ_MAX = 64
COMMIT_MAX = 16
RECORD_MAX = 512 << 10
"""Mounts compact a chunk long before its record has this size."""


def chunks(tree: Tree, number: int, first: int = 0, limit: int = -1) -> Iterator[pb.Chunk]:
    """The chunks of a file that have data, from an index on."""
    found = tree.scan(Space.FS_CHUNKS, u64(number), u64(first - 1) if first else b"", limit)
    return (pb.Chunk.FromString(value) for _, value in found)


def read(tree: Tree, request: pb.ChunkRange) -> pb.Response:
    if request.count > READ_MAX:
        raise refusal(errno.EINVAL)
    inode, end = tree.inode(request.inode), request.first + request.count
    found = chunks(tree, inode.id, request.first, request.count) if inode.stored else ()
    return pb.Response(inodes=[inode], chunks=[chunk for chunk in found if chunk.index < end])


def commit(tree: Tree, request: pb.Commit) -> pb.Response:
    """Makes slices a part of a file. The caller has made them durable."""
    inode, changed = _file(tree, request.inode), {}
    used_before = inode.used
    if len(request.chunks) > COMMIT_MAX:
        raise refusal(errno.EINVAL)
    tree.txn.require_space()
    reservations.consume(tree, [_new_slice(given) for given in request.chunks])
    for given in request.chunks:
        new = given.slices[0]
        chunk = changed[given.index] = _chunk(tree, inode, given.index)
        _edit(tree, inode, chunk, partial(layout.overlay, new=new))
        inode.size = max(inode.size, given.index * CHUNK + layout.end_of(new))
    inode.mtime_ns, inode.ctime_ns = request.mtime_ns, max(inode.ctime_ns, request.mtime_ns)
    inode.data_version += 1
    tree.save(inode)
    # Deleted files do not count, so that deleting helps immediately.
    capacity = tree.system.capacity
    if capacity and inode.used > used_before and tree.totals.linked.used > capacity:
        raise refusal(errno.ENOSPC, "the file system has reached its capacity")
    return pb.Response(inodes=[inode], chunks=changed.values())


def compact(tree: Tree, request: pb.Compact) -> pb.Response:
    """Replaces slices by their copy. The content, the times and the data version stay."""
    new, inode = _new_slice(request.chunk), tree.find(request.inode)
    reservations.consume(tree, [new])
    if inode is None or inode.state == pb.Inode.PURGING or inode.truncations != request.truncations:
        tree.discard([layout.span_of(new)])
        return pb.Response()
    chunk = _chunk(tree, inode, request.chunk.index)
    _edit(tree, inode, chunk, lambda chunk: layout.substitute(chunk, new, request.replaces))
    return pb.Response(inodes=[tree.save(inode)], chunks=[chunk])


def truncate(tree: Tree, inode: pb.Inode, size: int) -> None:
    """Sets the size. The caller saves the inode."""
    _file(tree, inode.id)
    if size > layout.FILE_MAX:
        raise refusal(errno.EFBIG)
    if size < inode.size:
        inode.truncations += 1
        for chunk in chunks(tree, inode.id, size // CHUNK):
            cut(tree, inode, chunk, max(0, size - chunk.index * CHUNK))
    inode.size, inode.mtime_ns = size, tree.now_ns
    inode.data_version += 1


def cut(tree: Tree, inode: pb.Inode, chunk: pb.Chunk, position: int) -> None:
    """Removes what a chunk has from a position on."""
    _edit(tree, inode, chunk, lambda chunk: layout.erase(chunk, [(position, CHUNK)]))


def _edit(
    tree: Tree, inode: pb.Inode, chunk: pb.Chunk, change: Callable[[pb.Chunk], list[Span]]
) -> None:
    """Changes and stores a chunk, and updates the inode's counts."""
    key, was_fragmented = u64(inode.id) + u64(chunk.index), bool(layout.to_compact(chunk))
    inode.used -= layout.used(chunk)
    inode.stored -= layout.stored(chunk)
    tree.discard(change(chunk))
    inode.used += layout.used(chunk)
    inode.stored += layout.stored(chunk)
    if chunk.ByteSize() > RECORD_MAX:
        raise refusal(errno.ENOSPC, "a part of the file is too fragmented")
    if chunk.slices:
        tree.put(Space.FS_CHUNKS, key, chunk.SerializeToString())
    else:
        tree.delete(Space.FS_CHUNKS, key)
    if layout.to_compact(chunk):
        tree.put(Space.FS_FRAGMENTED, key)
    elif was_fragmented:
        tree.delete(Space.FS_FRAGMENTED, key)


def _file(tree: Tree, number: int) -> pb.Inode:
    inode = tree.inode(number)
    if not stat.S_ISREG(inode.mode):
        raise refusal(errno.EISDIR if stat.S_ISDIR(inode.mode) else errno.EINVAL)
    return inode


def _chunk(tree: Tree, inode: pb.Inode, index: int) -> pb.Chunk:
    value = tree.get(Space.FS_CHUNKS, u64(inode.id) + u64(index))
    return pb.Chunk(index=index) if value is None else pb.Chunk.FromString(value)


def _new_slice(given: pb.Chunk) -> pb.Slice:
    if len(given.slices) != 1 or not layout.is_valid(given.slices[0]):
        raise refusal(errno.EINVAL)
    if given.index >= layout.FILE_MAX // CHUNK:
        raise refusal(errno.EFBIG)
    return given.slices[0]
