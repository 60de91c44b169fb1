# SPDX-License-Identifier: BSD-3-Clause
"""Directory entries, and what happens to an inode when it gains or loses a name."""

import errno
from collections.abc import Iterator, Sequence

from gateway.errors import NoSpaceError
from gateway.fs.layout import NAME_MAX, ROOT
from gateway.fs.service.tree import Tree, is_directory, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

LINKS_MAX = 1 << 30
TRASH_PATH_MAX = 4096


def directory(tree: Tree, number: int) -> pb.Inode:
    """A directory that has not been removed."""
    found = tree.inode(number)
    if not is_directory(found):
        raise refusal(errno.ENOTDIR)
    if not found.nlink:
        raise refusal(errno.ENOENT)
    return found


def find(tree: Tree, parent: int, name: bytes) -> pb.Inode | None:
    if len(name) > NAME_MAX:
        raise refusal(errno.ENAMETOOLONG)
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise refusal(errno.EINVAL)
    value = tree.get(Space.FS_ENTRIES, u64(parent) + name)
    return None if value is None else child(tree, value)


def child(tree: Tree, value: bytes) -> pb.Inode:
    """The inode that an entry names."""
    if (inode := tree.find(int.from_bytes(value, "big"))) is None:
        raise refusal(errno.EIO, "a directory entry has no inode; run `copygate fs check`")
    return inode


def is_empty(tree: Tree, inode: pb.Inode) -> bool:
    return next(tree.scan(Space.FS_ENTRIES, u64(inode.id), limit=1), None) is None


def add(tree: Tree, parent: pb.Inode, name: bytes, inode: pb.Inode) -> None:
    """Gives the inode a free name. The caller saves both inodes."""
    if max(inode.nlink, parent.nlink) >= LINKS_MAX:
        raise refusal(errno.EMLINK)
    tree.put(Space.FS_ENTRIES, u64(parent.id) + name, u64(inode.id))
    if is_directory(inode):
        inode.parent, inode.name, inode.nlink = parent.id, name, inode.nlink or 2
        parent.nlink += 1
    else:
        inode.nlink += 1
    inode.named_ns = tree.service_ns
    parent.mtime_ns = parent.ctime_ns = inode.ctime_ns = tree.now_ns


def take(tree: Tree, parent: pb.Inode, name: bytes, inode: pb.Inode) -> None:
    """The reverse of `add`, for an inode that gets another name next."""
    tree.delete(Space.FS_ENTRIES, u64(parent.id) + name)
    (parent if is_directory(inode) else inode).nlink -= 1
    inode.lost_names += 1
    parent.mtime_ns = parent.ctime_ns = inode.ctime_ns = tree.now_ns


def drop(
    tree: Tree, parent: pb.Inode, at: pb.Name, inode: pb.Inode, *, replaced: bool = False
) -> None:
    """Removes a name. It goes to the trash. The caller saves both inodes."""
    if tree.system.trash_s and not (replaced and is_directory(inode)):
        entry = _trash_entry(tree, parent, at, inode)
        entry.replaced = replaced
        _keep_in_trash(tree, entry, inode)
    take(tree, parent, at.name, inode)
    if is_directory(inode):
        inode.nlink = 0
    _settle(tree, inode)


def oldest(tree: Tree) -> pb.TrashEntry | None:
    """The oldest entry of the trash."""
    return next((pb.TrashEntry.FromString(v) for _, v in tree.scan(Space.FS_TRASH, limit=1)), None)


def expire(tree: Tree, entry: pb.TrashEntry) -> None:
    """Removes an entry that is in the trash, and saves its inode."""
    tree.delete(Space.FS_TRASH, trash_key(entry))
    if (inode := tree.find(entry.inode)) is not None:
        inode.trash_entries = max(0, inode.trash_entries - 1)
        if inode.state != pb.Inode.LINKED:  # in the middle of a rename, nlink can be 0
            _settle(tree, inode)
        tree.save(inode)


def _settle(tree: Tree, inode: pb.Inode) -> None:
    """An inode without names and without entries in the trash is purged once it is not open."""
    if inode.nlink:
        inode.state = pb.Inode.LINKED
    elif inode.trash_entries:
        inode.state = pb.Inode.TRASHED
    else:
        inode.state = pb.Inode.UNLINKED
        tree.put(Space.FS_UNLINKED, u64(inode.id))


def trash_key(entry: pb.TrashEntry) -> bytes:
    return u64(entry.deleted_ns) + u64(entry.inode)


def ancestors(tree: Tree, inode: pb.Inode) -> Iterator[pb.Inode]:
    """The directory and those above it, without the root."""
    found = set()
    while inode.id != ROOT:
        if inode.id in found:
            raise refusal(errno.EIO, "directories contain each other; run `copygate fs check`")
        found.add(inode.id)
        yield inode
        inode = tree.inode(inode.parent)


def _keep_in_trash(tree: Tree, entry: pb.TrashEntry, inode: pb.Inode) -> None:
    try:
        tree.txn.require_space(urgent=True)
    except NoSpaceError:  # deleting must not make a full store grow
        if (first := oldest(tree)) is not None:
            expire(tree, first)
    while inode.trash_entries and tree.get(Space.FS_TRASH, trash_key(entry)) is not None:
        entry.deleted_ns += 1
    inode.trash_entries += 1
    tree.put(Space.FS_TRASH, trash_key(entry), entry.SerializeToString())


def _trash_entry(tree: Tree, parent: pb.Inode, at: pb.Name, file: pb.Inode) -> pb.TrashEntry:
    """A path that is too long loses its beginning."""
    above, length = [], len(at.name)
    for inode in ancestors(tree, parent):
        if (length := length + 1 + len(inode.name)) > TRASH_PATH_MAX:
            break
        above.append(inode)
    written_ns = min(file.mtime_ns, file.ctime_ns) + tree.service_ns - tree.now_ns
    return pb.TrashEntry(
        inode=file.id,
        is_directory=is_directory(file),
        size=file.size,
        deleted_ns=tree.service_ns,
        named_ns=file.named_ns,
        changed_ns=min(max(file.named_ns, written_ns), tree.service_ns),
        path=b"/".join([*(inode.name for inode in reversed(above)), at.name]),
        directories=[
            pb.Inode(id=inode.id, mode=inode.mode, uid=inode.uid, gid=inode.gid)
            for inode in reversed(above)
        ],
        listed=_have_shown(at.listed, [file, *above]),
    )


def _have_shown(listings: Sequence[pb.Listed], inodes: Sequence[pb.Inode]) -> Iterator[pb.Listed]:
    """A listing is no evidence for a name that is younger, such as a temporary file's."""
    for one, inode in zip(listings, inodes, strict=False):
        if inode.named_ns >= one.read_ns:
            return
        yield pb.Listed(began_ns=one.began_ns, is_walk=one.is_walk, is_single=one.is_single)
