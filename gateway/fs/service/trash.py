# SPDX-License-Identifier: BSD-3-Clause
"""Deleted files that can still be restored. An entry has the path, and the directories in it."""

from __future__ import annotations

import errno
import stat
from collections.abc import Iterable

from gateway.fs.layout import ROOT
from gateway.fs.service import entries, namespace
from gateway.fs.service.tree import STEP_KEYS, Tree, refusal
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

PAGE = 1000
EXPIRE_MAX = STEP_KEYS // 3


def list_entries(tree: Tree, request: pb.Page) -> pb.Response:
    """A page, oldest first."""
    page = list(tree.scan(Space.FS_TRASH, after=request.after, limit=PAGE))
    return pb.Response(
        trash=[pb.TrashEntry.FromString(value) for _, value in page],
        next=page[-1][0] if len(page) == PAGE else b"",
    )


def restore(tree: Tree, request: pb.Restore) -> pb.Response:
    """Gives a file a name again, and creates the directories above it that are missing."""
    key, inode = entries.trash_key(request.entry), tree.find(request.entry.inode)
    if (value := tree.get(Space.FS_TRASH, key)) is None or inode is None:
        if inode is not None and inode.state == pb.Inode.LINKED:
            return pb.Response()  # the request is repeated
        raise refusal(errno.ENOENT, "the file is no longer in the trash")
    tree.txn.require_space()
    *names, last = request.path.split(b"/")
    former = list(pb.TrashEntry.FromString(value).directories)
    added = pb.Inode(mode=stat.S_IFDIR | 0o755, uid=inode.uid, gid=inode.gid)
    models = [added] * len(names) + former
    parent = tree.inode(ROOT)
    for name, model in zip(names, models[len(models) - len(names) :], strict=True):
        found = entries.find(tree, parent.id, name) or _make_directory(tree, parent, name, model)
        parent = entries.directory(tree, found.id)
    if entries.find(tree, parent.id, last) is not None:
        raise refusal(errno.EEXIST)
    tree.delete(Space.FS_TRASH, key)
    inode.state = pb.Inode.LINKED
    entries.add(tree, parent, last, inode)
    return pb.Response(inodes=[tree.save(inode), tree.save(parent)])


def expire(tree: Tree, request: pb.TrashEntries) -> pb.Response:
    """Deletes the named entries for good, if they still exist."""
    if len(request.entries) > EXPIRE_MAX:
        raise refusal(errno.EINVAL)
    _expire(tree, request.entries)
    return pb.Response()


def expire_old(tree: Tree) -> bool:
    """Deletes some entries whose time is over. Returns whether there may be more."""
    oldest = (pb.TrashEntry.FromString(v) for _, v in tree.scan(Space.FS_TRASH, limit=EXPIRE_MAX))
    limit_ns = tree.service_ns - tree.system.trash_s * 10**9
    due = [entry for entry in oldest if entry.deleted_ns <= limit_ns]
    _expire(tree, due)
    return len(due) == EXPIRE_MAX


def _expire(tree: Tree, due: Iterable[pb.TrashEntry]) -> None:
    for entry in due:
        if tree.get(Space.FS_TRASH, key := entries.trash_key(entry)) is not None:
            tree.delete(Space.FS_TRASH, key)
            if (inode := tree.find(entry.inode)) is not None:
                entries.mark_unlinked(tree, inode)
                tree.save(inode)


def _make_directory(tree: Tree, parent: pb.Inode, name: bytes, model: pb.Inode) -> pb.Inode:
    inode = namespace.new_inode(tree, model)
    inode.id = tree.system.next_inode
    tree.system.next_inode += 1
    tree.save_system()
    entries.add(tree, parent, name, inode)
    tree.save(parent)
    return tree.save(inode)
