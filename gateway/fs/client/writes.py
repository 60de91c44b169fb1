# SPDX-License-Identifier: BSD-3-Clause
"""Writing through handles: appends between mounts, the memory limit, and reporting errors.

A mount appends while it has the file's turn, and gives that up when the service asks for it. It
does so only between system calls, of which the kernel may make several requests.
"""

import asyncio
import contextlib
import errno
import mmap
import os
import time
from dataclasses import dataclass, field

from gateway.fs.client.files import File, Files, Handle
from gateway.fs.client.lowlevel import IO_SIZE
from gateway.fs.client.writer import Outcome, Writer
from gateway.fs.layout import CHUNK, FILE_MAX
from gateway.proto import fs_pb2 as pb

MEMORY_MAX = 64 << 20
SHARE, RESERVE = CHUNK + IO_SIZE, 16 << 20
"""A file with less than its share in memory can use the reserve, so that a stuck one is no bar."""
SLICES_MAX = 1024
"""A write waits while its file has so many uncommitted slices."""
STALLED_S = 3.0
"""The store counts as stalled when data has waited for so long."""
CONTINUATION_S = 1.0
"""How long the next request of a system call is waited for."""
BUSY_STEPS, BUSY_STEP_S = 25, 0.002
ATOMIC_MAX = 64 << 20
"""Another mount may append in the middle of a larger write."""


@dataclass
class _Unfinished:
    """An append that the kernel may continue with another request."""

    pid: int
    length: int
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Writes:
    """Methods raise OSError."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._shared = files.shared
        self._unfinished: dict[int, _Unfinished] = {}
        self._yielding: set[int] = set()

    async def write(self, handle: Handle, offset: int, data: bytes, flags: int, pid: int) -> None:
        """Reports a failure of earlier writes once."""
        handle.file.writing += 1
        handle.file.unapplied = None  # the kernel's lock of the file has passed to this request
        try:
            await self._write(handle, offset, data, flags, pid)
        except OSError:  # the kernel has already copied the data into its pages
            self._shared.pages.spoil(handle.file.inode)
            self._shared.pages.kernel.drop_attributes(handle.file.number)
            raise
        finally:
            handle.file.writing -= 1
            handle.file.replied_s = time.monotonic()

    async def _write(self, handle: Handle, offset: int, data: bytes, flags: int, pid: int) -> None:
        file, writer, is_append = handle.file, handle.file.writer, bool(flags & os.O_APPEND)
        async with file.order:
            fits = await self._admit(handle, len(data), is_append=is_append)
            _report(handle)
            position = (writer.end or file.maps.inode.size) if is_append else offset
            if position + len(data) > FILE_MAX:
                raise OSError(errno.EFBIG, "the file would be too large")
            writer.write(position, data, handle)
            writer.has_shrunk |= position < offset
            if handle.is_direct or position != offset:
                self._shared.pages.spoil(file.inode)
                writer.has_bypassed_pages = True
            begun = self._unfinished.get(file.number)
            length = len(data) + (begun.length if begun is not None and begun.pid == pid else 0)
            self.end_append(file.number)
            if is_append and length < ATOMIC_MAX and _may_continue(handle, offset, len(data)):
                self._unfinished[file.number] = _Unfinished(pid, length)
            writer.has_long_append |= begun is not None
            extends = is_append or writer.end > file.inode.size
            if not fits:
                await self._write_through(handle)
            elif extends and handle.is_direct and file.cached_readers:
                await self._confirm(file, handle)
        # The reply extends the kernel's file, which would show the zeros in a cached last page.
        if handle.is_direct and file.readers:
            with contextlib.suppress(asyncio.CancelledError):  # after EINTR it would be repeated
                await self._shared.pages.refresh(file)
        # The kernel follows only synchronous writes into its pages with an fsync.
        if flags & os.O_DSYNC and (flags & os.O_DIRECT or handle.is_direct):
            await self.sync(handle)

    async def write_back(self, handle: Handle, offset: int, data: bytes) -> None:
        """Takes pages of a mapping. It must not wait for pages to be dropped."""
        file = handle.file
        try:
            async with file.order:
                fits = await self._admit(handle, len(data), is_append=False)
                handle.is_lost |= file.has_old_pages
                handle.check()
                file.writer.write(offset, data, handle)
                if not fits:
                    await self._write_through(handle)
        except OSError as error:
            file.writer.note_loss(error)
            raise

    async def _admit(self, handle: Handle, length: int, *, is_append: bool) -> bool:
        """Waits for memory, and for the turn to append. Returns whether the write may be buffered.
        If not, the file has no other uncommitted data."""
        file = handle.file
        await self._shared.session.ensure()
        while not self._has_room(file.writer):
            writers = (one.writer for one in self._files.open.values())
            max(writers, key=lambda writer: writer.memory).relieve()
            if file.writer.memory >= SHARE:
                file.writer.relieve()
            await self._shared.relieved.wait()
        length += 0 if file.inode.nlink else file.inode.used  # the room omits deleted files
        if file.writer.is_appending != is_append or not self._shared.fits(length):
            await file.writer.flush()
            file.writer.is_appending = is_append
        if is_append and not file.writer.held:
            await file.maps.take_turn()
        handle.check()
        return bool(file.writer.held) or self._shared.fits(length)

    @property
    def is_full(self) -> bool:
        """Whether a write to some open file would wait for room."""
        writers = (file.writer for file in self._files.open.values() if file.writer.held)
        return bool(self._shared.held) and not all(map(self._has_room, writers))

    def _has_room(self, writer: Writer) -> bool:
        limit = MEMORY_MAX + (RESERVE if writer.memory < SHARE else 0)
        return self._shared.memory <= limit and writer.slices < SLICES_MAX

    async def _write_through(self, handle: Handle) -> None:
        """Lets the write itself fail for lack of space, because many programs ignore `close`."""
        writer, trial = handle.file.writer, Outcome()
        writer.outcomes, writer.is_tentative = {trial}, True
        try:
            await self._confirm(handle.file, trial)
        finally:
            writer.is_tentative = False
        if writer.held:  # a signal has ended the wait
            writer.outcomes.add(handle)

    async def _confirm(self, file: File, outcome: Outcome) -> None:
        """Commits a write before the kernel extends the file. If it failed later, nothing could
        shorten the file again for certain, and readers would get zeros."""
        file.is_unconfirmed = True
        try:
            with contextlib.suppress(asyncio.CancelledError):  # after EINTR it would be repeated
                await file.writer.flush()
        finally:
            file.is_unconfirmed = False
        _report(outcome)

    def appending(self) -> list[int]:
        """The files whose turn this mount still needs."""
        return [
            number
            for number, file in self._files.open.items()
            if number in self._unfinished or (file.writer.is_appending and file.writer.held)
        ]

    def end_append(self, number: int, pid: int | None = None) -> None:
        """The system call is over if its thread, `pid`, makes a request of another kind."""
        if (unfinished := self._unfinished.get(number)) and pid in (None, unfinished.pid):
            self._unfinished.pop(number).ended.set()

    async def close(self, handle: Handle) -> None:
        """Each copy of a descriptor is closed, and the first may be that of a child process that
        ignores the result. The error therefore stays."""
        if handle in handle.file.writer.outcomes:
            await handle.file.writer.flush()
        handle.check()
        if handle.error is not None:
            await self._shared.session.report_losses()  # the rename may follow on another mount
            raise OSError(handle.error.errno, handle.error.strerror)
        if handle.access != os.O_RDONLY and self._shared.session.is_lost:
            raise OSError(errno.EIO, "the mount has lost its lease")

    def release(self, handle: Handle) -> None:
        """A killed program's data becomes late with the last handle that has written. Other
        handles do not wait for that data, however long they keep the file open."""
        writer = handle.file.writer
        writer.outcomes.discard(handle)
        if writer.is_interrupted and not any(isinstance(one, Handle) for one in writer.outcomes):
            writer.abandon()

    async def sync(self, handle: Handle) -> None:
        """Commits the writes of all handles. Reports an error once."""
        writer, others = handle.file.writer, Outcome()
        await self._shared.session.ensure()
        if writer.held:
            writer.outcomes.add(others)
            try:
                await writer.flush()
            except asyncio.CancelledError:
                writer.interrupt()
                raise
        handle.check()
        error, handle.error = handle.error or others.error, None
        if error is not None:
            raise OSError(error.errno, error.strerror)

    async def publish(self, file: File) -> None:
        """Commits what has been written, before the file gets another name. Raises an error that
        this causes, which the handles still get too."""
        if file.readers and file.writers:  # the kernel writes mapped pages before it drops them
            await self._shared.pages.kernel.drop_pages(file.number)
        if file.writer.held:
            file.writer.outcomes.add(outcome := Outcome())
            await file.writer.flush()
            _report(outcome)

    async def sync_all(self, *, is_certain: bool) -> None:
        """For an open that may precede syncfs. Other programs open files in the same way, so they
        do not wait for a stalled store."""
        flushing = asyncio.ensure_future(self._files.flush_all())
        try:
            while not flushing.done():
                left_s = STALLED_S - self._shared.storage.backlog.age_s
                if left_s <= 0 and not is_certain:
                    return
                await asyncio.wait([flushing], timeout=None if is_certain else left_s)
        finally:
            flushing.cancel()

    async def give_up_turn(self, number: int) -> None:
        """Commits the appends, and lets the next mount append."""
        if number in self._yielding:
            return
        self._yielding.add(number)
        file = self._files.acquire(number)
        yielding = asyncio.create_task(self._commit_and_yield(file))
        try:
            while not (await asyncio.wait([yielding], timeout=STALLED_S))[0]:
                is_stuck = self._shared.storage.remote.problem and number not in self._unfinished
                if is_stuck and file.writer.leave_turn():
                    yielding.cancel()
                    await self._yield(number)  # the appends will move to the end of the file
                    return
            yielding.result()
        finally:
            yielding.cancel()
            self._yielding.remove(number)
            self._files.release(file)

    async def _yield(self, number: int) -> None:
        answer = pb.Notice(kind=pb.Notice.YIELD, inode=number)
        await self._shared.session.call(pb.Request(recalled=answer))

    async def _commit_and_yield(self, file: File) -> None:
        await self._use_up_turn(file)
        while True:
            async with file.order:
                if (unfinished := self._unfinished.get(file.number)) is None:
                    await file.writer.flush()
                    await self._yield(file.number)
                    return
            try:
                async with asyncio.timeout(CONTINUATION_S):
                    await unfinished.ended.wait()
            except TimeoutError:
                if not file.writing and time.monotonic() > file.replied_s + CONTINUATION_S:
                    self.end_append(file.number)

    async def _use_up_turn(self, file: File) -> None:
        """A change of turn costs a commit, so a busy appender first gets a number of writes in."""
        for _ in range(BUSY_STEPS):
            async with file.order:
                written_s = file.writer.written_s
            await asyncio.sleep(BUSY_STEP_S)
            if not file.writer.held or file.writer.written_s == written_s:
                return


def _report(handle: Outcome) -> None:
    if handle.error is not None and not handle.has_failed_write:
        handle.has_failed_write = True
        raise OSError(handle.error.errno, handle.error.strerror)


def _may_continue(handle: Handle, offset: int, length: int) -> bool:
    """The kernel splits a write at its largest request, and one into its pages at their ends."""
    ends_a_page = not handle.is_direct and not (offset + length) % mmap.PAGESIZE
    return ends_a_page or length > IO_SIZE - mmap.PAGESIZE
