# SPDX-License-Identifier: BSD-3-Clause
"""Operations on the content of files: maps, commits, compaction, truncation and holes."""

import errno
import stat
from functools import partial

from gateway.errors import NoSpaceError
from gateway.fs import late, layout
from gateway.fs.layout import CHUNK
from gateway.fs.service import chunks, expiry, reservations
from gateway.fs.service.tree import Tree, postponement, refusal
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

READ_MAX = 64
COMMIT_MAX = 16
EVICT_MAX = 8
"""A commit expires up to so many entries of the trash itself, and the collector the rest."""
CUTS_MAX = 64


def read(tree: Tree, request: pb.ChunkRange) -> pb.Response:
    if request.count > READ_MAX:
        raise refusal(errno.EINVAL)
    inode = tree.inode(request.inode)
    found = chunks.visible(tree, inode, request.first, request.count) if inode.stored else ()
    return pb.Response(inodes=[inode], chunks=found)


def seek(tree: Tree, request: pb.Seek) -> pb.Response:
    """Finds the next data or hole. The end of the file counts as a hole."""
    inode, offset = _file(tree, request.inode), request.offset
    if offset >= inode.size:
        raise refusal(errno.ENXIO)
    found, following = chunks.step(tree, inode, offset // CHUNK)
    spans = (
        (chunk.index * CHUNK + start, chunk.index * CHUNK + end)
        for chunk in found
        if not chunks.is_cut(inode, chunk)
        for start, end in layout.covered(chunk.slices)
    )
    for start, end in spans:
        if end <= offset:
            continue
        if not request.hole:
            return pb.Response(inodes=[inode], offset=max(start, offset))
        if start > offset:
            break
        offset = end
    searched = inode.size if following is None else following * CHUNK
    if searched < inode.size and (not request.hole or offset == searched):
        return pb.Response(inodes=[inode], offset=searched, next=b"more")
    if not request.hole:
        raise refusal(errno.ENXIO)
    return pb.Response(inodes=[inode], offset=offset)


def commit(tree: Tree, request: pb.Commit) -> pb.Response:
    """Makes slices a part of a file. The caller has made them durable."""
    inode, changed = _file(tree, request.inode), {}
    used_before = inode.used
    batches = request.batches or [pb.Batch()] * len(request.chunks)
    if len(request.chunks) > COMMIT_MAX or len(batches) != len(request.chunks):
        raise refusal(errno.EINVAL)
    try:
        tree.require_space()
    except NoSpaceError:
        if not request.is_accepted:
            raise
        tree.require_reserve()
    reservations.consume(tree, [_new_slice(tree, given) for given in request.chunks])
    is_overtaken = 0 < request.before_version <= inode.data_version
    inode.data_version += 1
    abandoned = request.before_version - 1 if request.before_version else None
    estimate_ns = max(1, tree.service_ns - (tree.now_ns - request.mtime_ns))

    def add(chunk: pb.Chunk, new: pb.Slice, batch: pb.Batch) -> list[layout.Span]:
        nonlocal is_overtaken
        order = late.order_of(batch, abandoned, tree.service_ns)
        new.version, new.is_merged = inode.data_version if abandoned is None else abandoned, False
        new.written_ns = min(batch.first_ns or estimate_ns, tree.service_ns)
        if (end := chunk.index * CHUNK + layout.end_of(new)) > inode.size:
            inode.size = max(inode.size, min(end, late.limit(inode, order)))
        kept = late.changed(inode, chunk, order)
        is_overtaken |= bool(kept)
        return layout.overlay(chunk, new, kept)

    for given, batch in zip(request.chunks, batches, strict=True):
        index, new = given.index, given.slices[0]
        changed[index] = chunks.edit(tree, inode, index, partial(add, new=new, batch=batch), new)
    inode.mtime_ns = max(inode.mtime_ns, request.mtime_ns) if is_overtaken else request.mtime_ns
    inode.ctime_ns = max(inode.ctime_ns, request.mtime_ns)
    tree.save(inode)
    if tree.system.capacity and inode.used > used_before:
        _keep_capacity(tree, inode, is_accepted=request.is_accepted)
    return pb.Response(inodes=[inode], chunks=changed.values())


def compact(tree: Tree, request: pb.Compact, waiting_ns: int = 0) -> pb.Response:
    """Replaces slices by their copy. The content, the times and the data version stay. No mount has
    uncommitted data from before `waiting_ns`."""
    new, inode = _new_slice(tree, request.chunk), tree.find(request.inode)
    reservations.consume(tree, [new])
    if inode is None or inode.state == pb.Inode.PURGING or inode.truncations != request.truncations:
        if new.staged_s:
            tree.enqueue(new, b"")  # only to be released like any other
        chunks.release(tree, [new])
        return pb.Response()

    def substitute(chunk: pb.Chunk) -> list[layout.Span]:
        late.note_compaction(chunk, set(request.replaces), waiting_ns)
        return layout.substitute(chunk, new, request.replaces)

    chunk = chunks.edit(tree, inode, request.chunk.index, substitute, new)
    return pb.Response(inodes=[tree.save(inode)], chunks=[chunk])


def punch(tree: Tree, request: pb.Punch) -> pb.Response:
    """Erases the first part of a range. The reply tells where the rest begins."""
    inode, start, end = _file(tree, request.inode), request.start, request.end
    found, following = chunks.step(tree, inode, start // CHUNK)
    used_before = inode.used
    for chunk in found:
        low, high = max(0, start - chunk.index * CHUNK), min(CHUNK, end - chunk.index * CHUNK)
        if low < high and not chunks.is_cut(inode, chunk):
            if low > 0 and high < CHUNK:  # it can split a piece
                tree.require_reserve()
            chunks.edit(tree, inode, chunk.index, partial(layout.erase, holes=[(low, high)]))
    if inode.used < used_before:
        inode.truncations += 1  # a compacted copy that is on its way has the erased data
    inode.mtime_ns = inode.ctime_ns = tree.now_ns
    inode.data_version += 1
    if following is not None and following * CHUNK < inode.size:
        end = min(end, following * CHUNK)
    late.note_erasure(inode, tree.service_ns, start, min(end, layout.FILE_MAX - 1))
    return pb.Response(inodes=[tree.save(inode)], offset=end)


def truncate(tree: Tree, inode: pb.Inode, size: int) -> None:
    """Sets the size. The caller saves the inode."""
    _resize(tree, inode, size)
    late.note_erasure(inode, tree.service_ns, size)
    if not size:
        inode.ClearField("incomplete")


def grow(tree: Tree, inode: pb.Inode, size: int) -> None:
    """As `truncate`, but a larger file stays as it is."""
    if size > _file(tree, inode.id).size:
        _resize(tree, inode, size)


def _resize(tree: Tree, inode: pb.Inode, size: int) -> None:
    _file(tree, inode.id)
    if size > layout.FILE_MAX:
        raise refusal(errno.EFBIG)
    former, inode.size, inode.mtime_ns = inode.size, size, tree.now_ns
    inode.data_version += 1
    if size < former:
        inode.truncations += 1
        index, position = divmod(size, CHUNK)
        if position:
            chunks.edit(tree, inode, index, partial(layout.erase, holes=[(position, CHUNK)]))
            index += 1
        if index * CHUNK < former:
            chunks.cut(tree, inode, index)
    if len(inode.cuts) > CUTS_MAX:
        raise postponement("earlier truncations of the file are unfinished")


def _keep_capacity(tree: Tree, grown: pb.Inode, *, is_accepted: bool) -> None:
    """The trash gives way. Other deleted files do not count, so that deleting helps immediately."""
    capacity, totals = tree.system.capacity, tree.totals
    if not is_accepted and totals.linked.used + (0 if grown.nlink else grown.used) > capacity:
        if not tree.is_empty(Space.FS_TRUNCATED):
            raise postponement("the file system is full until a truncation is finished")
        raise refusal(errno.ENOSPC, "the file system has reached its capacity")
    if totals.linked.used + totals.trashed.used > capacity:
        expiry.expire_due(tree, EVICT_MAX)


def _file(tree: Tree, number: int) -> pb.Inode:
    inode = tree.inode(number)
    if not stat.S_ISREG(inode.mode):
        raise refusal(errno.EISDIR if stat.S_ISDIR(inode.mode) else errno.EINVAL)
    return inode


def _new_slice(tree: Tree, given: pb.Chunk) -> pb.Slice:
    """A staged one gets the time of the service."""
    if len(given.slices) != 1 or not layout.is_valid(given.slices[0]):
        raise refusal(errno.EINVAL)
    if given.index >= layout.FILE_MAX // CHUNK:
        raise refusal(errno.EFBIG)
    if given.slices[0].staged_s:
        if not tree.system.stage_id:
            raise refusal(errno.EINVAL, "the file system has no stage")
        given.slices[0].staged_s = tree.service_ns // 10**9
    return given.slices[0]
