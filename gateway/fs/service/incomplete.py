# SPDX-License-Identifier: BSD-3-Clause
"""Files that lack data which a mount had accepted. The mark stays until the file is emptied."""

from __future__ import annotations

import errno
from collections.abc import Iterable

from gateway.fs import late
from gateway.fs.service import entries
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

LISTED_MAX = 256
"""The totals list so many. Further files have only their mark."""
NAMED_MAX = 5


def mark(tree: Tree, losses: Iterable[pb.Loss]) -> None:
    for loss in losses:
        inode = tree.find(loss.inode)
        if inode is None or not late.limit(inode, loss.data_version):  # it has been emptied since
            continue
        inode.incomplete.CopyFrom(loss.at)
        tree.save(inode)
        others = [one.id for one in _listed(tree) if one is not inode]
        tree.totals.incomplete[:] = [*others, inode.id][-LISTED_MAX:]


def follow_rename(inode: pb.Inode, to: pb.Name, *, replaces: bool) -> None:
    """The program that wrote the file may have ignored the error, and must not lose the old one."""
    if inode.HasField("incomplete"):
        if replaces:
            raise refusal(errno.EIO, "the file lacks data that could not be stored")
        inode.incomplete.CopyFrom(to)


def describe(tree: Tree, description: pb.Description) -> None:
    if found := [inode for inode in _listed(tree) if inode.nlink]:
        description.health.incomplete_files = len(found)
        description.health.incomplete_paths.extend(_path(tree, one) for one in found[:NAMED_MAX])


def _listed(tree: Tree) -> list[pb.Inode]:
    found = map(tree.find, tree.totals.incomplete)
    return [inode for inode in found if inode is not None and inode.HasField("incomplete")]


def _path(tree: Tree, inode: pb.Inode) -> str:
    at = inode.incomplete
    if tree.get(Space.FS_ENTRIES, u64(at.parent) + at.name) != u64(inode.id):
        return f"inode {inode.id}"
    names = [at.name, *(one.name for one in entries.ancestors(tree, tree.inode(at.parent)))]
    return b"/".join([b"", *reversed(names)]).decode(errors="backslashreplace")
