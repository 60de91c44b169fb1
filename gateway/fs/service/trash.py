# SPDX-License-Identifier: BSD-3-Clause
"""Deleted names that can still be restored. An entry has the path, and the directories in it."""

import errno
import stat
from collections.abc import Callable, Iterable
from functools import cache, partial

from gateway.fs.layout import ROOT
from gateway.fs.service import entries, namespace
from gateway.fs.service.expiry import EXPIRE_MAX
from gateway.fs.service.tree import STEP_KEYS, Tree, is_directory, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

PAGE = 1000
PAGE_BYTES = 256 << 10


def list_entries(tree: Tree, request: pb.Page) -> pb.Response:
    """A page, oldest first."""
    response, size = pb.Response(), 0
    child = cache(partial(_child_directory, tree))
    page = tree.scan(Space.FS_TRASH, after=request.after, limit=PAGE)
    for count, (key, value) in enumerate(page, 1):
        entry = pb.TrashEntry.FromString(value)
        if request.with_directories or not entry.is_directory:
            _complete(tree, entry, child)
            response.trash.append(entry)
        if (size := size + len(value)) > PAGE_BYTES or count == PAGE:
            response.next = key
            break
    return response


def _complete(tree: Tree, entry: pb.TrashEntry, child: Callable[[int, bytes], int]) -> None:
    """Counts the directories that still exist. An earlier version has stored neither their IDs
    nor the time of the last write."""
    number = ROOT
    for name, former in zip(entry.path.split(b"/"), entry.directories, strict=False):
        if not (number := child(number, name)) or former.id not in (0, number):
            break
        entry.surviving += 1
    if not entry.changed_ns and (inode := tree.find(entry.inode)) is not None:
        written_ns = min(inode.mtime_ns, inode.ctime_ns)
        entry.changed_ns = written_ns if 0 < written_ns < entry.deleted_ns else 0


def _child_directory(tree: Tree, parent: int, name: bytes) -> int:
    """0 if there is none."""
    value = tree.get(Space.FS_ENTRIES, u64(parent) + name)
    inode = tree.find(int.from_bytes(value, "big")) if value else None
    return inode.id if inode is not None and is_directory(inode) else 0


def leave_out(tree: Tree, request: pb.TrashEntries) -> pb.Response:
    """Stores `left_out` of the named entries, if they still exist."""
    if len(request.entries) > STEP_KEYS:
        raise refusal(errno.EINVAL)
    for given in request.entries:
        if (value := tree.get(Space.FS_TRASH, key := entries.trash_key(given))) is not None:
            entry = pb.TrashEntry.FromString(value)
            entry.left_out = given.left_out
            tree.put(Space.FS_TRASH, key, entry.SerializeToString())
    return pb.Response()


def restore(tree: Tree, request: pb.Restore) -> pb.Response:
    """Gives a file a name again, and creates the directories above it that are missing.

    A directory gets a new inode, because a kernel may still know the former one as removed."""
    key, inode = entries.trash_key(request.entry), tree.find(request.entry.inode)
    *names, last = request.path.split(b"/")
    if len(request.path) > 2 * entries.TRASH_PATH_MAX:
        raise refusal(errno.ENAMETOOLONG)
    if (value := tree.get(Space.FS_TRASH, key)) is None or inode is None:
        if inode is not None and _resolve(tree, [*names, last]) is inode:
            return pb.Response()  # the request is repeated
        raise refusal(errno.ENOENT, "the file is no longer in the trash")
    tree.txn.require_space(urgent=True)  # waiting for space could evict this very file
    former = list(pb.TrashEntry.FromString(value).directories)
    if is_directory(inode):
        names, former = [*names, last], [*former, inode]
    added = pb.Inode(mode=stat.S_IFDIR | 0o755, uid=inode.uid, gid=inode.gid)
    models = [added] * len(names) + former
    parent = tree.inode(ROOT)
    for name, model in zip(names, models[len(models) - len(names) :], strict=True):
        found = entries.find(tree, parent.id, name) or _make_directory(tree, parent, name, model)
        parent = entries.directory(tree, found.id)
    if not is_directory(inode):
        if (present := entries.find(tree, parent.id, last)) is None:
            entries.add(tree, parent, last, inode)
        elif present is not inode:
            raise refusal(errno.EEXIST)
    entries.expire(tree, request.entry)
    return pb.Response(inodes=[inode, tree.save(parent)])


def expire(tree: Tree, request: pb.TrashEntries) -> pb.Response:
    """Deletes the named entries for good, if they still exist."""
    if len(request.entries) > EXPIRE_MAX:
        raise refusal(errno.EINVAL)
    for entry in request.entries:
        if tree.get(Space.FS_TRASH, entries.trash_key(entry)) is not None:
            entries.expire(tree, entry)
    return pb.Response()


def _resolve(tree: Tree, names: Iterable[bytes]) -> pb.Inode | None:
    found = tree.find(ROOT)
    for name in names:
        found = found and entries.find(tree, found.id, name)
    return found


def _make_directory(tree: Tree, parent: pb.Inode, name: bytes, model: pb.Inode) -> pb.Inode:
    inode = namespace.new_inode(tree, model)
    inode.id = tree.system.next_inode
    tree.system.next_inode += 1
    tree.save_system()
    entries.add(tree, parent, name, inode)
    tree.save(parent)
    return tree.save(inode)
