# SPDX-License-Identifier: BSD-3-Clause
"""Files that lack data which a mount had accepted. The mark stays until the file is emptied.

A check gives damaged files the same mark, with their path as the name. On the root, it means that
there may be others. A deep check replaces these marks.
"""

import errno
from collections.abc import Iterable

from gateway.fs import late
from gateway.fs.layout import ROOT
from gateway.fs.service import entries
from gateway.fs.service.tree import Tree, refusal
from gateway.health.filesystems import DAMAGED, UNCHECKED
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

LISTED_MAX = 256
"""The totals list so many. Further files have only their mark."""
NAMED_MAX = 5
DAMAGED_MAX = 32
"""A check marks so many files."""


def mark(tree: Tree, losses: Iterable[pb.Loss]) -> None:
    for loss in losses:
        inode = tree.find(loss.inode)
        if inode is None or not late.limit(inode, late.Order(loss.data_version)):
            continue  # it has been emptied since
        inode.incomplete.CopyFrom(loss.at)
        tree.save(inode)
        others = [one.id for one in _listed(tree) if one is not inode]
        tree.totals.incomplete[:] = [*others, inode.id][-LISTED_MAX:]


def require_check(tree: Tree) -> None:
    """Files may be damaged, and only a deep check can tell."""
    root = tree.inode(ROOT)
    root.incomplete.name = b"/"
    tree.save(root)


def record_check(tree: Tree, damaged: Iterable[pb.Loss], *, is_deep: bool) -> None:
    """The mark of dropped data stays, because no check can detect that loss."""
    for inode in filter(_is_damaged, [tree.inode(ROOT), *_listed(tree)]) if is_deep else ():
        inode.ClearField("incomplete")
        tree.save(inode)
    for loss in damaged:
        if loss.inode == ROOT:
            require_check(tree)
        elif (found := tree.find(loss.inode)) and not found.HasField("incomplete"):
            mark(tree, [loss])


def follow_rename(inode: pb.Inode, to: pb.Name, *, replaces: bool) -> None:
    """The program that wrote the file may have ignored the error, and must not lose the old one."""
    if inode.HasField("incomplete") and not _is_damaged(inode):
        if replaces:
            raise refusal(errno.EIO, "the file lacks data that could not be stored")
        inode.incomplete.CopyFrom(to)


def describe(tree: Tree, description: pb.Description) -> None:
    linked = [one for one in _listed(tree) if one.nlink]
    command = f"`copygate fs check {tree.system.name} --deep`"
    if (root := tree.find(ROOT)) is not None and _is_damaged(root):
        cause = f"{UNCHECKED}: its metadata is an old copy, or many files were damaged"
        description.health.problems.add(cause=cause, hint=f"run {command}")
    if damaged := sorted(one.incomplete.name for one in linked if _is_damaged(one)):
        paths = b", ".join(damaged[:NAMED_MAX] + [b"..."] * (len(damaged) > NAMED_MAX))
        description.health.problems.add(
            cause=f"{DAMAGED}: {paths.decode(errors='backslashreplace')}",
            hint=f"replace or delete them; {command} names them all",
        )
    if found := [inode for inode in linked if not _is_damaged(inode)]:
        description.health.incomplete_files = len(found)
        description.health.incomplete_paths.extend(_path(tree, one) for one in found[:NAMED_MAX])


def _is_damaged(inode: pb.Inode) -> bool:
    return inode.incomplete.name.startswith(b"/")


def _listed(tree: Tree) -> list[pb.Inode]:
    found = map(tree.find, tree.totals.incomplete)
    return [inode for inode in found if inode is not None and inode.HasField("incomplete")]


def _path(tree: Tree, inode: pb.Inode) -> str:
    at = inode.incomplete
    if tree.get(Space.FS_ENTRIES, u64(at.parent) + at.name) != u64(inode.id):
        return f"inode {inode.id}"
    names = [at.name, *(one.name for one in entries.ancestors(tree, tree.inode(at.parent)))]
    return b"/".join([b"", *reversed(names)]).decode(errors="backslashreplace")
