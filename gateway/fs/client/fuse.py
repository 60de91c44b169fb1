# SPDX-License-Identifier: BSD-3-Clause
"""Translates the kernel's requests on names and attributes to the operations of a Mount."""

import asyncio
import contextlib
import errno
import os
import stat

from gateway.fs.client import callers
from gateway.fs.client.files import Stat
from gateway.fs.client.fuse_files import FileOperations, precedes_syncfs
from gateway.fs.client.invalidator import RELOAD_NS
from gateway.fs.client.listers import Listers
from gateway.fs.client.listing import Listing
from gateway.fs.client.lowlevel import Request
from gateway.fs.client.mount import Mount
from gateway.fs.client.nodes import Nodes
from gateway.fs.layout import BLOCK, NAME_MAX
from gateway.proto import fs_pb2 as pb

THREADS_MAX = 4096
INODES_FREE = 1 << 30
TIME_MAX_NS = (1 << 63) - 1
_RENAME_NOREPLACE, _RENAME_EXCHANGE = 1, 2
_NOTHING = 0, 0, 0, b""
_ON_HANDLE = {"read", "write", "write_back", "flush", "fsync", "fallocate", "lseek"}
_ON_HANDLE |= {"getlk", "setlk", "flock"}
_ON_NODE = {"getattr", "setattr", "readlink", "getxattr", "listxattr", "setxattr", "removexattr"}


class Operations(FileOperations):
    """For a Dispatcher."""

    def __init__(self, mount: Mount) -> None:
        super().__init__(mount)
        self.nodes = Nodes()
        self._namespace = mount.namespace
        self._looked_up: dict[int, tuple[int, int, int, bytes]] = {}
        """The inode that each thread has found last, how many names that had lost, and where."""
        self._listings: dict[int, Listing] = {}
        self._listers = Listers()

    def if_stale(self, request: Request) -> int:
        """The error for a request whose inode is gone. A file's name may belong to another file by
        now, so ENOENT would be wrong. After ESTALE the kernel resolves the path again."""
        operation = request.operation
        if operation in _ON_HANDLE:
            return errno.EIO
        if operation not in _ON_NODE or self.nodes.is_directory(node := request.arguments[0]):
            return errno.ESTALE if operation in ("open", "create", "getattr") else errno.ENOENT
        if operation in ("getattr", "setattr") and request.arguments[-1] in self._handles:
            return errno.EIO
        # Calls such as fstat name no handle, but only a call with a path follows a lookup.
        has_path = self._looked_up.get(request.pid, _NOTHING)[0] == node
        return errno.EIO if node in self._files.open and not has_path else errno.ESTALE

    def _at(self, parent: int, name: bytes) -> pb.Name:
        return pb.Name(parent=self.nodes.inode(parent), name=name)

    def _entry(
        self, parent: int, name: bytes, found: Stat
    ) -> tuple[int, tuple[int, ...], float, float]:
        """The kernel asks for the name of a file each time that it resolves a path."""
        node, name_s = found.inode.id, 0.0
        if stat.S_ISDIR(found.inode.mode):
            name_s = self._namespace.names.lend(self.nodes.inode(parent), name, node)
            node = self.nodes.directory(parent, node)
        return node, _attributes(found.inode), found.valid_s, name_s

    async def _refresh_pages(self, found: Stat) -> None:
        """The kernel drops outdated pages only after it has taken a new size. Meanwhile readers
        would get the zeros that follow the former end of the file."""
        if (file := self._files.open.get(found.inode.id)) is not None and file.readers:
            await self._mount.pages.refresh(file)

    async def _as_result(self, request: Request, found: Stat) -> Stat:
        """As `_refresh_pages`, for the reply to a change. The kernel takes that even if it has
        newer attributes."""
        if (file := self._files.open.get(found.inode.id)) is None or not file.readers:
            return found
        inode = pb.Inode()
        inode.CopyFrom(found.inode)
        inode.size = await self._mount.pages.prepare_reply(file, found.inode, request.pid)
        return found if inode.size == found.inode.size else Stat(inode, 0.0)

    # Names

    async def lookup(self, request: Request, parent: int, name: bytes) -> None:
        if (number := self._mount.pages.kernel.take_reload_name(name)) is not None:
            await self._refresh_pages(found := await self._mount.stat(number))
            request.reply_entry(self._entry(parent, name, found))
            return
        found = await self._namespace.lookup(self.nodes.inode(parent), name)
        await self._refresh_pages(found)
        if self._hides_rename(request.pid, parent, name, found.inode):
            alias = self.nodes.directory(-next(self._numbers), found.inode.id)
            request.reply_entry((alias, _attributes(found.inode), 0.0, 0.0))
        else:
            request.reply_entry(self._entry(parent, name, found))

    def _hides_rename(self, pid: int, parent: int, name: bytes, inode: pb.Inode) -> bool:
        """If another mount renames a file between the lookups of the source and the target, the
        kernel finds one node twice, and reports success without a request. So the target gets a
        node of its own."""
        number, lost_names, *_ = self._looked_up.get(pid, _NOTHING)
        if number == inode.id and lost_names != inode.lost_names and callers.is_renaming(pid):
            return True
        self._looked_up.pop(pid, None)
        self._looked_up[pid] = inode.id, inode.lost_names, parent, name
        if len(self._looked_up) > THREADS_MAX:
            del self._looked_up[next(iter(self._looked_up))]
        return False

    async def _make(self, request: Request, parent: int, name: bytes, inode: pb.Inode) -> None:
        inode.id = await self._mount.session.new_inode()
        inode.uid, inode.gid = request.uid, request.gid
        found = await self._namespace.create(self._at(parent, name), inode)
        request.reply_entry(self._entry(parent, name, found))

    async def mknod(self, request: Request, parent: int, name: bytes, mode: int, rdev: int) -> None:
        await self._make(request, parent, name, pb.Inode(mode=mode, rdev=rdev))

    async def mkdir(self, request: Request, parent: int, name: bytes, mode: int) -> None:
        await self._make(request, parent, name, pb.Inode(mode=stat.S_IFDIR | mode))

    async def symlink(self, request: Request, parent: int, name: bytes, target: bytes) -> None:
        await self._make(request, parent, name, pb.Inode(mode=stat.S_IFLNK | 0o777, target=target))

    async def create(
        self, request: Request, parent: int, name: bytes, mode: int, flags: int
    ) -> None:
        """Opens the file if another mount has just created it."""
        number = await self._mount.session.new_inode()
        inode = pb.Inode(id=number, mode=mode, uid=request.uid, gid=request.gid)
        at, handle = self._at(parent, name), self._new_handle(number, flags)
        try:
            found = await self._namespace.create(at, inode, or_existing=not flags & os.O_EXCL)
            if found.inode.id == number:
                self._mount.pages.assume(found.inode)
            else:
                _check_open(request, found.inode, flags)
                self._end_handle(handle)
                handle = self._new_handle(found.inode.id, flags)
                found = await self._prepare(request, handle.file, flags, locks_directory=True)
                found = await self._as_result(request, found)
        except BaseException:
            self._end_handle(handle)
            raise
        handle.file.parent, handle.file.writer.at = parent, at
        request.reply_create(self._entry(parent, name, found), self._add(handle), handle.is_direct)

    async def open(self, request: Request, number: int, flags: int) -> None:
        found, _, parent, name = self._looked_up.pop(request.pid, _NOTHING)
        await super().open(request, number, flags)
        if found == number:
            self._locate(number, parent, name)

    def _locate(self, number: int, parent: int, name: bytes) -> None:
        if (file := self._files.open.get(number)) is not None:
            file.parent = parent
            with contextlib.suppress(KeyError):  # the kernel has forgotten the directory
                file.writer.at = self._at(parent, name)

    async def link(self, request: Request, parent: int, name: bytes, node: int) -> None:
        await self._publish(self.nodes.inode(node))
        found = await self._namespace.link(self._at(parent, name), self.nodes.inode(node))
        request.reply_entry(self._entry(parent, name, await self._as_result(request, found)))

    async def unlink(self, request: Request, parent: int, name: bytes) -> None:
        at = self._at(parent, name)
        at.listed.extend(self._listers.behind(request.pid, at.parent))
        await self._namespace.remove(at, directory=False)

    async def rmdir(self, request: Request, parent: int, name: bytes) -> None:
        replaced = self._take_lookup(request.pid, parent, name)
        await self._namespace.remove(self._at(parent, name), directory=True)
        self.nodes.retire(replaced, parent)

    def _take_lookup(self, pid: int, parent: int, name: bytes) -> int:
        """The inode that the thread has just found under this name, or 0."""
        number, _, *place = self._looked_up.pop(pid, _NOTHING)
        is_current = self._namespace.names.find(self.nodes.inode(parent), name) in (None, number)
        return number if place == [parent, name] and is_current else 0

    async def rename(
        self, request: Request, old: tuple[int, bytes], new: tuple[int, bytes], flags: int
    ) -> None:
        replaced = self._take_lookup(request.pid, *new)
        if flags & ~(_RENAME_NOREPLACE | _RENAME_EXCHANGE):
            raise OSError(errno.EINVAL, "whiteouts are not supported")
        rename = pb.Rename(
            source=self._at(*old),
            target=self._at(*new),
            no_replace=bool(flags & _RENAME_NOREPLACE),
            exchange=bool(flags & _RENAME_EXCHANGE),
        )
        for at in (rename.source, rename.target) if rename.exchange else (rename.source,):
            await self._publish_all(at)
        other, moved = await self._namespace.rename(rename)
        if not rename.exchange:
            self.nodes.retire(replaced, new[0])
        self._locate(moved, *new)
        self._locate(other, *old)
        self.nodes.move(moved, old[0], new[0])
        self.nodes.move(other, new[0], old[0])

    async def _publish_all(self, at: pb.Name) -> None:
        """For the file of this name, or those below the directory."""
        written = [one for one in self._files.open.values() if one.writers or one.writer.held]
        if not written:
            return
        inode = (await self._namespace.lookup(at.parent, at.name)).inode
        if not stat.S_ISDIR(inode.mode):
            await self._publish(inode.id)
            return
        below = [file for file in written if self.nodes.is_below(file.parent, inode.id)]
        for file in below:
            file.writer.seal_all()
        for file in below:
            await self._publish(file.number)

    # Directories

    async def opendir(self, request: Request, node: int, flags: int) -> None:
        if precedes_syncfs(flags | os.O_NONBLOCK):
            await self._sync_all(request)
        handle = next(self._numbers)
        self._listings[handle] = Listing(self._namespace, self.nodes.inode(node))
        request.reply_open(handle)

    async def readdir(self, request: Request, handle: int, position: int, size: int) -> None:
        """Gives the kernel no attributes and no names to cache: a page may be old by now."""
        await self._mount.session.ensure()
        listing = self._listings[handle]
        former, found = listing.current, await listing.read(position)
        if listing.current is not None and listing.current is not former:
            self._listers.note(request.pid, listing.current)
        request.reply_listing(size, found)

    async def releasedir(self, request: Request, handle: int) -> None:
        self._listings.pop(handle).close()

    async def fsyncdir(self, request: Request) -> None:
        await self._mount.session.ensure()  # each change of a directory is durable already

    # Attributes

    async def getattr(self, request: Request, node: int, handle: int) -> None:
        """A deleted directory is stale if it may be the root of a bind mount. ENOENT would tell a
        kubelet that the mount point is gone, and it would never unmount it."""
        if handle in self._handles:
            await self._usable(handle)
        try:
            found = await self._mount.stat(self.nodes.inode(node))
        except OSError as error:
            is_gone = error.errno == errno.ESTALE and self.nodes.is_directory(node)
            if not is_gone or await asyncio.to_thread(self._mount.pages.kernel.has_bound_parts):
                raise
            raise OSError(errno.ENOENT, "it has been deleted") from error
        await self._refresh_pages(found)
        request.reply_attributes(_attributes(found.inode), found.valid_s)

    async def setattr(
        self, request: Request, node: int, values: dict[str, int], handle: int
    ) -> None:
        await (self._usable(handle) if handle in self._handles else self._mount.session.ensure())
        is_reload = not values and self._mount.pages.kernel.is_reloading(node)
        if is_reload or values == {"atime_ns": RELOAD_NS, "mtime_ns": RELOAD_NS}:
            found = await self._as_result(request, await self._mount.stat(node))
            request.reply_attributes(_attributes(found.inode), found.valid_s)
            return
        values = {name: max(-TIME_MAX_NS, min(one, TIME_MAX_NS)) for name, one in values.items()}
        found = await self._mount.set_attributes(self.nodes.inode(node), values)
        if "size" not in values:  # no page can be dropped during a truncation
            found = await self._as_result(request, found)
        self._mount.pages.note_attributes_set(found.inode)
        request.reply_attributes(_attributes(found.inode), found.valid_s)

    async def readlink(self, request: Request, node: int) -> None:
        request.reply_data((await self._mount.stat(node)).inode.target)

    async def getxattr(self, request: Request, node: int, name: bytes, size: int) -> None:
        xattr = self._xattr(node, name)
        self._mount.writes.end_append(xattr.inode, request.pid)  # a cached write begins with this
        if not await self._mount.has_xattrs(xattr.inode):
            raise OSError(errno.ENODATA, "no attribute")
        _reply_value(request, (await self._mount.call(get_xattr=xattr)).value, size)

    async def listxattr(self, request: Request, node: int, size: int) -> None:
        number, names = self.nodes.inode(node), list[bytes]()
        if await self._mount.has_xattrs(number):
            names += (await self._mount.call(list_xattrs=pb.OfInode(inode=number))).names
        shown = (name for name in names if not request.uid or not name.startswith(b"trusted."))
        _reply_value(request, b"".join(name + b"\0" for name in shown), size)

    async def setxattr(
        self, request: Request, node: int, name: bytes, value: bytes, flags: int
    ) -> None:
        xattr = self._xattr(node, name)
        xattr.value, xattr.must_create = value, bool(flags & os.XATTR_CREATE)
        xattr.must_replace = bool(flags & os.XATTR_REPLACE)
        await self._mount.change(set_xattr=xattr)

    async def removexattr(self, request: Request, node: int, name: bytes) -> None:
        await self._mount.change(remove_xattr=self._xattr(node, name))

    def _xattr(self, node: int, name: bytes) -> pb.Xattr:
        if name.startswith(b"system."):  # it would be stored, but not enforced
            raise OSError(errno.EOPNOTSUPP, "access control lists are not supported")
        return pb.Xattr(inode=self.nodes.inode(node), name=name)

    async def statfs(self, request: Request) -> None:
        used, free, inodes = await self._mount.space.measure()
        blocks, files = (used + free) // BLOCK, inodes + INODES_FREE
        request.reply_space(BLOCK, blocks, free // BLOCK, files, INODES_FREE, NAME_MAX)


def _attributes(inode: pb.Inode) -> tuple[int, ...]:
    size = BLOCK if stat.S_ISDIR(inode.mode) else inode.size
    blocks = -(-inode.used // BLOCK) * (BLOCK // 512)
    return (
        *(inode.id, inode.mode, inode.nlink, inode.uid, inode.gid, inode.rdev, size, blocks),
        *(inode.atime_ns, inode.mtime_ns, inode.ctime_ns),
    )


def _reply_value(request: Request, value: bytes, size: int) -> None:
    if not size:
        request.reply_size(len(value))
    elif len(value) > size:
        raise OSError(errno.ERANGE, "the buffer is too small")
    else:
        request.reply_data(value)


def _check_open(request: Request, inode: pb.Inode, flags: int) -> None:
    """The kernel checks nothing for a file that it believes to have created."""
    if stat.S_ISDIR(inode.mode):
        raise OSError(errno.EISDIR, "it is a directory")
    if not stat.S_ISREG(inode.mode):
        raise OSError(errno.ESTALE, "the kernel must look the name up again")
    if not request.uid:
        return
    access, caller = flags & os.O_ACCMODE, callers.find(request.pid)
    needed = os.R_OK if access != os.O_WRONLY else 0
    needed |= os.W_OK if access != os.O_RDONLY or flags & os.O_TRUNC else 0
    is_member = inode.gid == request.gid or (caller is not None and inode.gid in caller.groups)
    granted = inode.mode >> (6 if inode.uid == request.uid else 3 if is_member else 0)
    if needed & ~granted:
        raise OSError(errno.EACCES, "the mode does not allow it")
