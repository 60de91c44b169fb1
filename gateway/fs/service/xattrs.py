# SPDX-License-Identifier: BSD-3-Clause
"""Extended attributes."""

import errno

from gateway.fs.layout import NAME_MAX
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

VALUE_MAX = 64 << 10
INODE_MAX = 256 << 10
OVERHEAD = 1024
"""Each attribute counts as this much larger. That keeps the list of names within Linux's limit."""


def get(tree: Tree, request: pb.Xattr) -> pb.Response:
    tree.inode(request.inode)
    if (value := tree.get(Space.FS_XATTRS, u64(request.inode) + request.name)) is None:
        raise refusal(errno.ENODATA)
    return pb.Response(value=value)


def list_names(tree: Tree, request: pb.OfInode) -> pb.Response:
    tree.inode(request.inode)
    return pb.Response(names=[name for name, _ in tree.scan(Space.FS_XATTRS, u64(request.inode))])


def put(tree: Tree, request: pb.Xattr) -> pb.Response:
    if not 0 < len(request.name) <= NAME_MAX or b"\0" in request.name:
        raise refusal(errno.ERANGE)
    if len(request.value) > VALUE_MAX:
        raise refusal(errno.E2BIG)
    exists = tree.get(Space.FS_XATTRS, u64(request.inode) + request.name) is not None
    if request.must_create if exists else request.must_replace:
        raise refusal(errno.EEXIST if exists else errno.ENODATA)
    tree.require_space()
    return _replace(tree, request, request.value)


def remove(tree: Tree, request: pb.Xattr) -> pb.Response:
    get(tree, request)
    return _replace(tree, request, None)


def cost(value: bytes | None) -> int:
    """What an attribute adds to Inode.xattr_bytes."""
    return 0 if value is None else OVERHEAD + len(value)


def _replace(tree: Tree, request: pb.Xattr, value: bytes | None) -> pb.Response:
    inode, key = tree.inode(request.inode), u64(request.inode) + request.name
    inode.xattr_bytes += cost(value) - cost(tree.get(Space.FS_XATTRS, key))
    if inode.xattr_bytes > INODE_MAX:
        raise refusal(errno.ENOSPC)
    if value is None:
        tree.delete(Space.FS_XATTRS, key)
    else:
        tree.put(Space.FS_XATTRS, key, value)
    inode.ctime_ns = tree.now_ns
    return pb.Response(inodes=[tree.save(inode)])
