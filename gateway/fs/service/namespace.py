# SPDX-License-Identifier: BSD-3-Clause
"""Operations on names and attributes. The kernel of each mount checks permissions."""

import errno
import stat

from gateway.fs.service import content, entries, incomplete
from gateway.fs.service.tree import Tree, is_directory, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

LIST_PAGE = 256
TARGET_MAX = 4095
_TYPES = {
    *(stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO),
    *(stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK),
}


def lookup(tree: Tree, request: pb.Name) -> pb.Response:
    if (inode := entries.find(tree, request.parent, request.name)) is None:
        raise refusal(errno.ENOENT)
    return pb.Response(inodes=[inode])


def resolve(tree: Tree, request: pb.Name) -> pb.Response:
    """The directory, and then the inode if the name exists."""
    parent, inode = tree.inode(request.parent), entries.find(tree, request.parent, request.name)
    return pb.Response(inodes=[parent] if inode is None else [parent, inode])


def get(tree: Tree, request: pb.OfInode) -> pb.Response:
    return pb.Response(inodes=[tree.inode(request.inode)])


def list_directory(tree: Tree, request: pb.Page) -> pb.Response:
    """The directory, then a page of its entries by name."""
    page = list(tree.scan(Space.FS_ENTRIES, u64(request.inode), request.after, LIST_PAGE))
    return pb.Response(
        inodes=[tree.inode(request.inode), *(entries.child(tree, value) for _, value in page)],
        names=[name for name, _ in page],
        next=page[-1][0] if len(page) == LIST_PAGE else b"",
        listed_ns=tree.service_ns,
    )


def create(tree: Tree, request: pb.Create) -> pb.Response:
    if request.or_existing and (found := entries.find(tree, request.at.parent, request.at.name)):
        return pb.Response(inodes=[found, tree.inode(request.at.parent)])
    parent, given = _free_place(tree, request.at), request.inode
    if len(given.target) > TARGET_MAX:
        raise refusal(errno.ENAMETOOLONG)
    is_free = 1 < given.id < tree.system.next_inode and tree.find(given.id) is None
    if not is_free or stat.S_IFMT(given.mode) not in _TYPES:
        raise refusal(errno.EINVAL)
    inode = new_inode(tree, given)
    if parent.mode & stat.S_ISGID:
        inode.gid = parent.gid
        inode.mode |= stat.S_ISGID if is_directory(inode) else 0
    entries.add(tree, parent, request.at.name, inode)
    return _saved(tree, inode, parent)


def new_inode(tree: Tree, given: pb.Inode) -> pb.Inode:
    """An inode without a name, with the ID, mode, owner, device and target of `given`."""
    return pb.Inode(
        id=given.id,
        mode=given.mode,
        uid=given.uid,
        gid=given.gid,
        rdev=given.rdev,
        target=given.target,
        size=len(given.target),
        atime_ns=tree.now_ns,
        mtime_ns=tree.now_ns,
        ctime_ns=tree.now_ns,
    )


def link(tree: Tree, request: pb.Link) -> pb.Response:
    parent, inode = _free_place(tree, request.at), tree.inode(request.inode)
    if is_directory(inode):
        raise refusal(errno.EPERM)
    if not inode.nlink:
        raise refusal(errno.ENOENT)
    entries.add(tree, parent, request.at.name, inode)
    return _saved(tree, inode, parent)


def unlink(tree: Tree, request: pb.Name) -> pb.Response:
    return _remove(tree, request, directory=False)


def rmdir(tree: Tree, request: pb.Name) -> pb.Response:
    return _remove(tree, request, directory=True)


def rename(tree: Tree, request: pb.Rename) -> pb.Response:
    old, new = request.source, request.target
    source, moved = _existing(tree, old)
    target = entries.directory(tree, new.parent)
    other = entries.find(tree, target.id, new.name)
    if other is not None and request.no_replace:
        raise refusal(errno.EEXIST)
    if other is None and request.exchange:
        raise refusal(errno.ENOENT)
    if other is moved:
        return pb.Response()
    _refuse_cycle(tree, moved, target)
    incomplete.follow_rename(moved, new, replaces=other is not None)
    if other is None and len(new.name) > len(old.name):
        tree.require_reserve()
    if other is not None and not request.exchange:  # first, because it may be the source's parent
        _check_removable(tree, other, directory=is_directory(moved))
    entries.take(tree, source, old.name, moved)
    if other is not None and request.exchange:
        _refuse_cycle(tree, other, source)
        incomplete.follow_rename(other, old, replaces=True)
        entries.take(tree, target, new.name, other)
        entries.add(tree, source, old.name, other)
    elif other is not None:
        entries.drop(tree, target, new, other, replaced=True)
    entries.add(tree, target, new.name, moved)
    return _saved(tree, moved, source, target, *([] if other is None else [other]))


def set_attributes(tree: Tree, request: pb.SetAttributes) -> pb.Response:
    inode, values = tree.inode(request.inode), request.values
    if "size" in request.fields:
        content.truncate(tree, inode, values.size)
    if "grow" in request.fields:
        content.grow(tree, inode, values.size)
    if "mode" in request.fields:
        inode.mode = stat.S_IFMT(inode.mode) | stat.S_IMODE(values.mode)
    for name in {"uid", "gid", "atime_ns", "mtime_ns"}.intersection(request.fields):
        setattr(inode, name, getattr(values, name))
    inode.ctime_ns = tree.now_ns
    return _saved(tree, inode)


def _saved(tree: Tree, *inodes: pb.Inode) -> pb.Response:
    distinct = {inode.id: inode for inode in inodes}
    return pb.Response(inodes=[tree.save(inode) for inode in distinct.values()])


def _free_place(tree: Tree, at: pb.Name) -> pb.Inode:
    parent = entries.directory(tree, at.parent)
    if entries.find(tree, parent.id, at.name) is not None:
        raise refusal(errno.EEXIST)
    tree.require_space()
    return parent


def _existing(tree: Tree, at: pb.Name) -> tuple[pb.Inode, pb.Inode]:
    parent = entries.directory(tree, at.parent)
    if (inode := entries.find(tree, parent.id, at.name)) is None:
        raise refusal(errno.ENOENT)
    return parent, inode


def _remove(tree: Tree, at: pb.Name, *, directory: bool) -> pb.Response:
    parent, inode = _existing(tree, at)
    _check_removable(tree, inode, directory=directory)
    entries.drop(tree, parent, at, inode)
    return _saved(tree, inode, parent)


def _check_removable(tree: Tree, inode: pb.Inode, *, directory: bool) -> None:
    if is_directory(inode) != directory:
        raise refusal(errno.ENOTDIR if directory else errno.EISDIR)
    if directory and not entries.is_empty(tree, inode):
        raise refusal(errno.ENOTEMPTY)


def _refuse_cycle(tree: Tree, moved: pb.Inode, destination: pb.Inode) -> None:
    """Each kernel checks this too, but does not know the renames of other mounts."""
    if is_directory(moved) and any(one is moved for one in entries.ancestors(tree, destination)):
        raise refusal(errno.EINVAL)
