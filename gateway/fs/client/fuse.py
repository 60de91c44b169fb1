# SPDX-License-Identifier: BSD-3-Clause
"""Translates the kernel's FUSE requests to the operations of a Mount."""

# pyfuse3 fixes the signatures. Its integer types are distinct only for a type checker.
# mypy: disable-error-code="override"
# ruff: noqa: PLR0917

from __future__ import annotations

import contextlib
import errno
import functools
import itertools
import logging
import os
import stat
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Concatenate, ParamSpec, TypeVar

import pyfuse3
from pyfuse3 import EntryAttributes, FileInfo, FUSEError, RequestContext

from gateway.fs.client.files import File, Stat
from gateway.fs.client.listing import Listing
from gateway.fs.client.mount import Mount
from gateway.fs.data.backend import Bytes
from gateway.fs.layout import BLOCK, NAME_MAX
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

_P = ParamSpec("_P")
_T = TypeVar("_T")

IO_SIZE = 1 << 20
"""What programs are told to read and write at a time."""
REMEMBERED_MAX = 50_000
INODES_FREE = 1 << 30
TIME_MAX_NS = (1 << 63) - 1
_WRITES = 1
"""The lowest bit of a file handle. The others are the inode."""
_SETTABLE = {"mode": "mode", "uid": "uid", "gid": "gid", "size": "size"}
_SETTABLE |= {"atime": "atime_ns", "mtime": "mtime_ns"}


@dataclass
class Counters:
    requests: Counter[str]
    io_errors: int = 0
    read_bytes: int = 0
    written_bytes: int = 0


def _request(
    handler: Callable[Concatenate[Operations, _P], Awaitable[_T]],
) -> Callable[Concatenate[Operations, _P], Coroutine[Any, Any, _T]]:
    """pyfuse3 would leave the caller waiting after any exception but FUSEError."""

    @functools.wraps(handler)
    async def handle(self: Operations, /, *arguments: _P.args, **options: _P.kwargs) -> _T:
        self.counters.requests[handler.__name__] += 1
        try:
            return await handler(self, *arguments, **options)
        except OSError as error:
            self.counters.io_errors += error.errno == errno.EIO
            raise FUSEError(error.errno or errno.EIO) from None
        except Exception:
            log.exception("%s failed", handler.__name__)
            self.counters.io_errors += 1
            raise FUSEError(errno.EIO) from None

    return handle


class _Remembered(OrderedDict[int, int]):
    """Forgets its oldest entries."""

    def put(self, key: int, value: int) -> None:
        self[key] = value
        if len(self) > REMEMBERED_MAX:
            self.popitem(last=False)


class Operations(pyfuse3.Operations):
    """Inode numbers are never reused, so the kernel's references need no counting."""

    supports_dot_lookup = False

    def __init__(self, mount: Mount, on_ready: Callable[[], None]) -> None:
        super().__init__()
        self.counters = Counters(Counter())
        self._mount = mount
        self._files = mount.files
        self._on_ready = on_ready
        self._listings: dict[int, Listing] = {}
        self._numbers = itertools.count(1)
        self._sizes = _Remembered()
        """By inode: the size that the kernel was last told."""
        self._lost_names = _Remembered()
        """By inode: that count when the kernel last learned a name of it."""
        self._page_cache = _Remembered()
        """By inode: the data version that the kernel's pages have."""
        self._retrying = _Remembered()
        """The threads whose open is being repeated."""

    def init(self) -> None:
        self._on_ready()

    def _attributes(self, found: Stat) -> EntryAttributes:
        inode, entry = found.inode, EntryAttributes()
        result: Any = entry
        result.st_ino, result.st_mode, result.st_nlink = inode.id, inode.mode, inode.nlink
        entry.st_uid, entry.st_gid, entry.st_rdev = inode.uid, inode.gid, inode.rdev
        entry.st_size = BLOCK if stat.S_ISDIR(inode.mode) else found.size
        entry.st_blksize, entry.st_blocks = IO_SIZE, -(-found.used // BLOCK) * (BLOCK // 512)
        entry.st_atime_ns, entry.st_mtime_ns = inode.atime_ns, found.mtime_ns
        entry.st_ctime_ns = found.ctime_ns
        entry.entry_timeout = entry.attr_timeout = found.valid_s
        self._sizes.put(inode.id, found.size)
        return entry

    def _entry(self, found: Stat) -> EntryAttributes:
        if found.inode.lost_names:
            self._lost_names.put(found.inode.id, found.inode.lost_names)
        return self._attributes(found)

    # Names

    @_request
    async def lookup(self, parent: int, name: bytes, ctx: RequestContext) -> EntryAttributes:
        return self._entry(await self._mount.lookup(parent, name))

    async def _make(
        self, parent: int, name: bytes, ctx: RequestContext, *, keep_open: bool = False, **more: Any
    ) -> EntryAttributes:
        inode = pb.Inode(uid=ctx.uid, gid=ctx.gid, **more)
        return self._attributes(await self._mount.make(parent, name, inode, keep_open=keep_open))

    @_request
    async def mknod(
        self, parent: int, name: bytes, mode: int, rdev: int, ctx: RequestContext
    ) -> EntryAttributes:
        return await self._make(parent, name, ctx, mode=mode, rdev=rdev)

    @_request
    async def mkdir(
        self, parent: int, name: bytes, mode: int, ctx: RequestContext
    ) -> EntryAttributes:
        return await self._make(parent, name, ctx, mode=mode)

    @_request
    async def symlink(
        self, parent: int, name: bytes, target: bytes, ctx: RequestContext
    ) -> EntryAttributes:
        return await self._make(parent, name, ctx, mode=stat.S_IFLNK | 0o777, target=target)

    @_request
    async def link(
        self, inode: int, parent: int, name: bytes, ctx: RequestContext
    ) -> EntryAttributes:
        request = pb.Link(at=pb.Name(parent=parent, name=name), inode=inode)
        return self._attributes((await self._mount.change(link=request))[0])

    @_request
    async def unlink(self, parent: int, name: bytes, ctx: RequestContext) -> None:
        await self._mount.change(unlink=pb.Name(parent=parent, name=name))

    @_request
    async def rmdir(self, parent: int, name: bytes, ctx: RequestContext) -> None:
        await self._mount.change(rmdir=pb.Name(parent=parent, name=name))

    @_request
    async def rename(
        self, source: int, old: bytes, target: int, new: bytes, flags: int, ctx: RequestContext
    ) -> None:
        if flags & ~(pyfuse3.RENAME_NOREPLACE | pyfuse3.RENAME_EXCHANGE):
            raise OSError(errno.EINVAL, "whiteouts are not supported")
        request = pb.Rename(
            source=pb.Name(parent=source, name=old),
            target=pb.Name(parent=target, name=new),
            no_replace=bool(flags & pyfuse3.RENAME_NOREPLACE),
            exchange=bool(flags & pyfuse3.RENAME_EXCHANGE),
        )
        for moved in (await self._mount.change(rename=request))[:1]:
            self._entry(moved)

    # Directories

    @_request
    async def opendir(self, inode: int, ctx: RequestContext) -> int:
        self._listings[handle := next(self._numbers)] = Listing(self._mount, inode)
        return handle

    @_request
    async def readdir(self, handle: int, position: int, token: Any) -> None:
        reply: Any = pyfuse3.readdir_reply
        for following, name, found in await self._listings[handle].read(position):
            if not reply(token, name, self._entry(found), following):
                break

    @_request
    async def releasedir(self, handle: int) -> None:
        del self._listings[handle]

    @_request
    async def fsyncdir(self, handle: int, datasync: bool) -> None:
        await self._mount.session.ensure()  # each change of a directory is durable already

    # Attributes

    @_request
    async def getattr(self, inode: int, ctx: RequestContext) -> EntryAttributes:
        return self._attributes(await self._mount.stat(inode))

    @_request
    async def setattr(
        self,
        inode: int,
        given: EntryAttributes,
        asked: Any,
        handle: int | None,
        ctx: RequestContext,
    ) -> EntryAttributes:
        fields = [name for flag, name in _SETTABLE.items() if getattr(asked, f"update_{flag}")]
        numbers: dict[str, Any] = {
            name: max(-TIME_MAX_NS, min(getattr(given, f"st_{name}"), TIME_MAX_NS))
            for name in fields
        }
        return self._attributes(
            await self._mount.set_attributes(inode, pb.Inode(**numbers), fields)
        )

    @_request
    async def readlink(self, inode: int, ctx: RequestContext) -> bytes:
        return (await self._mount.stat(inode)).inode.target

    @_request
    async def getxattr(self, inode: int, name: bytes, ctx: RequestContext) -> bytes:
        _refuse_acl(name)
        if not await self._mount.has_xattrs(inode):
            raise OSError(errno.ENODATA, "no attribute")
        return (await self._mount.call(get_xattr=pb.Xattr(inode=inode, name=name))).value

    @_request
    async def listxattr(self, inode: int, ctx: RequestContext) -> list[bytes]:
        if not await self._mount.has_xattrs(inode):
            return []
        names = (await self._mount.call(list_xattrs=pb.OfInode(inode=inode))).names
        return [name for name in names if not ctx.uid or not name.startswith(b"trusted.")]

    @_request
    async def setxattr(self, inode: int, name: bytes, value: bytes, ctx: RequestContext) -> None:
        _refuse_acl(name)
        await self._mount.change(set_xattr=pb.Xattr(inode=inode, name=name, value=value))

    @_request
    async def removexattr(self, inode: int, name: bytes, ctx: RequestContext) -> None:
        _refuse_acl(name)
        await self._mount.change(remove_xattr=pb.Xattr(inode=inode, name=name))

    @_request
    async def statfs(self, ctx: RequestContext) -> pyfuse3.StatvfsData:
        (used, free, inodes), result = await self._mount.space(), pyfuse3.StatvfsData()
        result.f_bsize = result.f_frsize = BLOCK
        result.f_blocks = (used + free) // BLOCK
        result.f_bfree = result.f_bavail = free // BLOCK
        result.f_files, result.f_ffree, result.f_favail = inodes + INODES_FREE, *[INODES_FREE] * 2
        result.f_namemax = NAME_MAX
        return result

    # Files

    @_request
    async def create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: RequestContext
    ) -> tuple[FileInfo, EntryAttributes]:
        self._retrying.pop(ctx.pid, None)
        try:
            entry = await self._make(parent, name, ctx, mode=mode, keep_open=True)
        except FileExistsError:
            if flags & os.O_EXCL:
                raise
            raise self._retry(ctx) from None  # another mount has just created it
        return _info(entry.st_ino, flags, keep_cache=False), entry

    @_request
    async def open(self, inode: int, flags: int, ctx: RequestContext) -> FileInfo:
        is_retry = self._retrying.pop(ctx.pid, None) is not None
        _, found = await self._mount.open(inode)
        try:
            # The name by which the kernel has found the file may belong to another one now.
            is_replaced = self._lost_names.get(inode, 0) != found.inode.lost_names
            # The kernel appends at the size that it has cached.
            is_misplaced = flags & os.O_APPEND and self._sizes.get(inode) != found.size
            if (is_replaced or is_misplaced) and not is_retry:
                raise self._retry(ctx)
            if flags & os.O_TRUNC:
                found = await self._truncate(found.inode, ctx)
        except OSError:
            await self._files.release(inode)
            raise
        invalidate: Any = pyfuse3.invalidate_inode
        with contextlib.suppress(OSError):
            invalidate(inode, attr_only=True)
        is_cached = self._page_cache.get(inode) == found.inode.data_version
        self._page_cache.put(inode, found.inode.data_version)
        return _info(inode, flags, keep_cache=is_cached)

    def _retry(self, ctx: RequestContext) -> OSError:
        """After ESTALE the kernel looks the path up again and repeats the open, but only once."""
        self._retrying.put(ctx.pid, 1)
        self._mount.lookahead.forget()
        return OSError(errno.ESTALE, "the kernel's view is outdated")

    async def _truncate(self, inode: pb.Inode, ctx: RequestContext) -> Stat:
        """For O_TRUNC, the kernel leaves it to the file system to drop privileges."""
        privileges = stat.S_ISUID | (stat.S_ISGID if inode.mode & stat.S_IXGRP else 0)
        fields = ["size", "mode"] if ctx.uid and inode.mode & privileges else ["size"]
        values = pb.Inode(mode=inode.mode & ~privileges)
        return await self._mount.set_attributes(inode.id, values, fields)

    def _file(self, handle: int) -> File:
        return self._files.open[handle >> 1]

    @_request
    async def read(self, handle: int, offset: int, length: int) -> Bytes:
        await self._mount.session.ensure()
        data = await self._file(handle).reader.read(offset, length)
        self.counters.read_bytes += len(data)
        return data

    @_request
    async def write(self, handle: int, offset: int, data: bytes) -> int:
        self._page_cache.pop(handle >> 1, None)
        self._sizes.pop(handle >> 1, None)
        await self._files.write(self._file(handle), offset, data)
        self.counters.written_bytes += len(data)
        return len(data)

    @_request
    async def flush(self, handle: int) -> None:
        if handle & _WRITES:
            await self._mount.flush(self._file(handle))

    @_request
    async def fsync(self, handle: int, datasync: bool) -> None:
        await self._mount.flush(self._file(handle))

    @_request
    async def release(self, handle: int) -> None:
        await self._files.release(handle >> 1)


def _info(inode: int, flags: int, *, keep_cache: bool) -> FileInfo:
    handle: Any = inode << 1 | (_WRITES if flags & os.O_ACCMODE != os.O_RDONLY else 0)
    return FileInfo(fh=handle, keep_cache=keep_cache)


def _refuse_acl(name: bytes) -> None:
    """An access control list would be stored, but not enforced."""
    if name.startswith(b"system."):
        raise OSError(errno.EOPNOTSUPP, "access control lists are not supported")
