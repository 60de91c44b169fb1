# SPDX-License-Identifier: BSD-3-Clause
"""Translates the kernel's requests on open files to the operations of a Mount."""

import asyncio
import contextlib
import errno
import fcntl
import itertools
import os
import stat

from gateway.fs.client import callers
from gateway.fs.client.dispatch import Counters
from gateway.fs.client.files import File, Handle, Stat
from gateway.fs.client.locks import END
from gateway.fs.client.lowlevel import Request
from gateway.fs.client.mount import Mount
from gateway.fs.client.session import EndedError, now_s
from gateway.fs.layout import FILE_MAX
from gateway.proto import fs_pb2 as pb

MAPPED_S = 5.0
"""How often the kernel is made to write the pages that programs have changed through mappings."""
_KEEP_SIZE, _PUNCH_HOLE, _ZERO_RANGE = 0x01, 0x02, 0x10
_FCNTL = {fcntl.F_UNLCK: pb.Lock.NONE, fcntl.F_RDLCK: pb.Lock.SHARED}
_FCNTL[fcntl.F_WRLCK] = pb.Lock.EXCLUSIVE
_FLOCK = {fcntl.LOCK_UN: pb.Lock.NONE, fcntl.LOCK_SH: pb.Lock.SHARED}
_FLOCK[fcntl.LOCK_EX] = pb.Lock.EXCLUSIVE


def precedes_syncfs(flags: int) -> bool:
    """FUSE is not told of syncfs, but that needs a descriptor. `sync -f` opens one like this."""
    return flags & (os.O_ACCMODE | os.O_NONBLOCK | os.O_DIRECTORY | os.O_NOFOLLOW) == os.O_NONBLOCK


class FileOperations:
    """For a Dispatcher."""

    def __init__(self, mount: Mount) -> None:
        self.counters = Counters()
        self._mount = mount
        self._files = mount.files
        self._handles: dict[int, Handle] = {}
        self._numbers = itertools.count(1)
        self._dropping: set[asyncio.Task[None]] = set()
        mount.session.on_end.append(self._end_session)

    def _end_session(self) -> None:
        """Handles without locks and without unwritten data continue to work."""
        self._mount.locks.end_session()
        for file in self._files.open.values():
            file.writer.end_session()
        for handle in self._handles.values():
            handle.file.has_lost_handle |= handle.is_lost
            if handle.is_lost or handle.access == os.O_RDWR:
                handle.file.has_old_pages = True
        for file in (one for one in self._files.open.values() if one.has_old_pages):
            self._dropping.add(task := asyncio.create_task(self._drop_old_pages(file)))
            task.add_done_callback(self._dropping.discard)

    async def _drop_old_pages(self, file: File) -> None:
        """The kernel first writes those that mappings have changed, which is refused."""
        with contextlib.suppress(OSError):
            await self._mount.pages.kernel.drop_pages(file.number)
        file.has_old_pages = False

    async def _usable(self, number: int) -> Handle:
        await self._mount.session.ensure()
        (handle := self._handles[number]).check()
        return handle

    async def write_mapped_pages(self) -> None:
        """Runs until it is cancelled."""
        while True:
            await asyncio.sleep(MAPPED_S)
            await self.write_mapped_pages_now(now_s() - 1)

    async def write_mapped_pages_now(self, opened_before_s: float = float("inf")) -> None:
        """FUSE is not told of mappings either. A writable one keeps an O_RDWR handle open."""
        handles = self._handles.values()
        if any(one.access == os.O_RDWR and one.opened_s < opened_before_s for one in handles):
            await self._mount.pages.kernel.write_mapped_pages()

    async def open(self, request: Request, number: int, flags: int) -> None:
        if precedes_syncfs(flags):
            await self._sync_all(request)
        handle = self._new_handle(number, flags)
        try:
            await self._prepare(request, handle.file, flags)
        except BaseException:
            self._end_handle(handle)
            raise
        request.reply_open(self._add(handle), handle.is_direct)

    async def _sync_all(self, request: Request) -> None:
        if self._files.shared.held:
            caller = callers.find(request.pid)
            if caller is None or caller.parent != os.getpid():  # that one is for mapped pages
                await self._mount.writes.sync_all(is_certain=not caller or caller.name == b"sync")

    async def _publish(self, number: int) -> None:
        """A file must not get another name without its data, or after losing it unnoticed."""
        if (file := self._files.open.get(number)) is None:
            return
        self._files.acquire(number)
        try:
            await self._mount.writes.publish(file)
        finally:
            self._files.release(file)
        for handle in self._handles.values() if file.writer.has_shrunk else ():
            if handle.file is file and handle.error is not None and not handle.has_failed_write:
                raise OSError(handle.error.errno, handle.error.strerror)

    async def _prepare(
        self, request: Request, file: File, flags: int, *, locks_directory: bool = False
    ) -> Stat:
        """Brings the file up to date, and truncates it for O_TRUNC."""
        found = await self._mount.revalidate(file)
        if not flags & os.O_TRUNC:
            await self._mount.pages.revalidate(file, locks_directory=locks_directory)
            return found
        # The kernel drops its pages, but leaves it to the file system to drop privileges.
        values = {"size": 0, **_unprivileged(request, found.inode)}
        found = await self._mount.set_attributes(file.number, values)
        self._mount.pages.assume(found.inode)
        self._mount.pages.kernel.drop_attributes(file.number)
        return found

    def _new_handle(self, number: int, flags: int) -> Handle:
        access, kernel = flags & os.O_ACCMODE, self._mount.pages.kernel
        file, appends = self._files.acquire(number), flags & os.O_APPEND and access != os.O_RDONLY
        size_is_unsure = file.writer.is_appending or file.writer.has_shrunk
        is_direct = bool(appends or size_is_unsure) and kernel.can_bypass_pages(access)
        handle = Handle(file=file, access=access, is_direct=is_direct, opened_s=now_s())
        handle.count(1)
        return handle

    def _add(self, handle: Handle) -> int:
        self._handles[number := next(self._numbers)] = handle
        return number

    def _end_handle(self, handle: Handle) -> None:
        handle.count(-1)
        if handle.file.users == 1:
            self._mount.writes.end_append(handle.file.number)
        self._files.release(handle.file)

    async def read(self, request: Request, number: int, offset: int, length: int) -> None:
        handle = self._handles[number]
        if handle.is_direct:  # the kernel does not ask whether the file has changed
            await self._mount.stat(handle.file.number)
        await self._usable(number)
        data = await handle.file.reader.read(offset, length)
        self.counters.read_bytes += len(data)
        request.reply_data(data)

    async def write(
        self, request: Request, number: int, offset: int, data: bytes, flags: int
    ) -> None:
        handle = self._handles[number]
        if handle.is_direct:
            await self._drop_privileges(request, handle.file.inode)
        await self._mount.writes.write(handle, offset, data, flags, request.pid)
        self.counters.written_bytes += len(data)
        request.reply_written(len(data))

    async def write_back(self, request: Request, number: int, offset: int, data: bytes) -> None:
        await self._mount.writes.write_back(self._handles[number], offset, data)
        self.counters.written_bytes += len(data)
        request.reply_written(len(data))

    async def _drop_privileges(self, request: Request, inode: pb.Inode) -> None:
        """The kernel does this only for writes into its pages."""
        if values := _unprivileged(request, inode):
            await self._mount.set_attributes(inode.id, values)
            self._mount.pages.kernel.drop_attributes(inode.id)
        if inode.xattr_bytes:
            capability = pb.Xattr(inode=inode.id, name=b"security.capability")
            if capability.name in (await self._mount.call(list_xattrs={"inode": inode.id})).names:
                await self._mount.change(remove_xattr=capability)

    async def flush(self, request: Request, number: int, owner: int) -> None:
        handle = self._handles[number]
        self._mount.writes.end_append(handle.file.number, request.pid)
        try:
            with contextlib.suppress(EndedError):  # so have the locks
                await self._mount.locks.close(handle, owner)
            await self._mount.writes.close(handle)
        except asyncio.CancelledError:
            handle.file.writer.interrupt()
            raise

    async def fsync(self, request: Request, number: int) -> None:
        handle = self._handles[number]
        self._mount.writes.end_append(handle.file.number, request.pid)
        await self._mount.writes.sync(handle)

    async def release(self, request: Request, number: int) -> None:
        handle = self._handles.pop(number)
        request.reply_error(0)  # the kernel admits only a few such requests at a time
        try:
            self._mount.writes.release(handle)  # first, because unlocking waits for the store
            await self._mount.locks.release(handle)
        finally:
            self._end_handle(handle)

    # Holes

    async def fallocate(
        self, request: Request, handle: int, mode: int, offset: int, length: int
    ) -> None:
        """Slices are never overwritten, so no space can be set aside for later writes."""
        file, end = (await self._usable(handle)).file, offset + length
        if mode & ~(_KEEP_SIZE | _PUNCH_HOLE | _ZERO_RANGE):
            raise OSError(errno.EOPNOTSUPP, "the mode is not supported")
        if not mode & _PUNCH_HOLE:
            if end > FILE_MAX:
                raise OSError(errno.EFBIG, "the file would be too large")
            if not await self._mount.space.fits(length - file.maps.inode.used):
                raise OSError(errno.ENOSPC, "the range is larger than the free space")
        if mode & (_PUNCH_HOLE | _ZERO_RANGE):
            await self._mount.punch(file, offset, min(end, FILE_MAX))
        if not mode & _KEEP_SIZE:
            await self._mount.grow(file, end)

    async def lseek(self, request: Request, handle: int, offset: int, whence: int) -> None:
        if offset < 0:
            raise OSError(errno.ENXIO, "the offset is negative")
        file = (await self._usable(handle)).file
        request.reply_offset(await self._mount.seek(file, offset, hole=whence == os.SEEK_HOLE))

    # Locks

    async def getlk(self, request: Request, handle: int, given: tuple[int, ...]) -> None:
        found = await self._mount.locks.test(self._handles[handle], _range_lock(*given))
        kind = next(number for number, kind in _FCNTL.items() if kind == found.kind)
        length = 0 if found.end == END else found.end - found.start
        request.reply_lock(kind, found.start, length, found.pid)

    async def setlk(
        self, request: Request, handle: int, given: tuple[int, ...], wait: bool
    ) -> None:
        await self._lock(request, handle, _range_lock(*given), wait=wait)

    async def flock(self, request: Request, handle: int, owner: int, operation: int) -> None:
        lock = pb.Lock(kind=_FLOCK[operation & ~fcntl.LOCK_NB], flock=True, owner=owner, end=END)
        await self._lock(request, handle, lock, wait=not operation & fcntl.LOCK_NB)

    async def _lock(self, request: Request, handle: int, lock: pb.Lock, *, wait: bool) -> None:
        """Any signal ends the wait. The kernel restarts the call if the handler asks for that."""
        interrupted = asyncio.Event()
        request.when_interrupted(interrupted.set)
        await self._mount.locks.set(self._handles[handle], lock, interrupted if wait else None)


def _unprivileged(request: Request, inode: pb.Inode) -> dict[str, int]:
    """The attributes to set when the caller changes the file's content."""
    privileges = stat.S_ISUID | (stat.S_ISGID if inode.mode & stat.S_IXGRP else 0)
    return {"mode": inode.mode & ~privileges} if request.uid and inode.mode & privileges else {}


def _range_lock(owner: int, kind: int, start: int, length: int, pid: int) -> pb.Lock:
    end = start + length if length else END
    return pb.Lock(kind=_FCNTL[kind], owner=owner, pid=pid, start=start, end=end)
