# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the kernel's pages and sizes of files in step with other mounts.

Each notification makes the kernel discard the attributes of the requests in flight, and it then
reads with the size that it had. So there is only one notification for each change, and it is
followed by the new size.

If a reply changes the size, the kernel zeroes a part of the last page while programs can read it.
A notification does not. So a file that has readers grows by notification before a reply tells its
size.
"""

import asyncio
import errno
import stat
import time
from collections import OrderedDict
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from gateway.fs.client import callers
from gateway.fs.client.kernel import Kernel
from gateway.proto import fs_pb2 as pb

REMEMBERED_MAX = 50_000
APPLY_S, APPLY_STEP_S = 0.2, 0.002
"""The CPU time that a thread which does not go to sleep is given to take the size from a reply."""
APPLY_HIDDEN_S = 0.05
"""The wait for a thread that /proc does not show, which always costs the whole time."""


class Reply(NamedTuple):
    """The kernel takes its size when the thread next runs, even if it has a larger one by then."""

    size: int
    pid: int
    sent_s: float
    cpu_s: float

    @property
    def may_be_pending(self) -> bool:
        age_s = time.monotonic() - self.sent_s
        if (caller := callers.find(self.pid)) is None:
            return age_s < APPLY_HIDDEN_S and not callers.is_gone(self.pid)
        ran_s = callers.cpu_seconds(self.pid) - self.cpu_s if self.cpu_s else age_s
        return caller.is_running and 0 <= ran_s < APPLY_S


class OpenFile(Protocol):
    unapplied: Reply | None

    @property
    def inode(self) -> pb.Inode:
        """The newest one that the mount knows."""

    @property
    def size(self) -> int:
        """With the uncommitted writes."""

    @property
    def has_other_writer(self) -> bool: ...


@dataclass(slots=True)
class _Cached:
    """The kernel has nothing that is older than these versions."""

    data_version: int
    version: int = 0
    spoiled: int = 0
    cleaned: int = 0
    dropping: asyncio.Task[None] | None = None
    truncated: pb.Inode | None = None
    """The result of this mount's last truncation."""
    size_max: int = 0
    """The kernel's size is not larger, apart from uncommitted writes."""
    size_set: int | None = None
    """The size in the last reply to a change of attributes, which the kernel may take late."""
    size_raised: int = 0
    """The size in the last notification."""


class Pages:
    """The kernel's pages also have this mount's uncommitted writes."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self._cached: OrderedDict[int, _Cached] = OrderedDict()
        self._has_forgotten = False

    async def refresh(self, file: OpenFile) -> None:
        """Drops outdated pages. See Kernel.drop_pages for who may wait for that."""
        cached = self._find(file.inode)
        data_version, spoiled = file.inode.data_version, cached.spoiled
        while cached.data_version < data_version or cached.cleaned < spoiled:
            cached.dropping = cached.dropping or asyncio.create_task(self._drop(file, cached))
            await asyncio.shield(cached.dropping)

    async def revalidate(self, file: OpenFile, *, locks_directory: bool = False) -> None:
        """Also drops outdated attributes. `locks_directory` says that the caller holds the
        kernel's lock of a directory. It repeats an open without the lock after ESTALE."""
        inode, size = file.inode, file.size
        size_max = self._find(inode).size_max  # growth from now on is no reason for a reload
        await self.refresh(file)
        if (cached := self._find(inode)).version < inode.version:
            await self._raise_size(file, cached, size)
            cached.version = max(cached.version, inode.version)
            self.kernel.drop_attributes(inode.id)
        if size < min(size_max, cached.size_max) or cached.size_set not in (None, size):
            if locks_directory:
                raise OSError(errno.ESTALE, "the kernel must look the name up again")
            if not await self.kernel.reload_size(inode.id) and file.has_other_writer:
                raise OSError(errno.ESTALE, "the kernel's size cannot be corrected")
            if file.inode.version == inode.version:
                cached.size_max, cached.size_set = inode.size, None

    async def prepare_reply(self, file: OpenFile, inode: pb.Inode, pid: int) -> int:
        """For attributes that the kernel never discards. Returns the size that they must have,
        and that it has already. Send them at once. It waits as `refresh`."""
        await self.refresh(file)
        cached = self._find(file.inode)
        size = max(inode.size, cached.size_raised if cached.version > inode.version else 0)
        file.unapplied = Reply(size, pid, time.monotonic(), callers.cpu_seconds(pid))
        return size

    def note_attributes_set(self, inode: pb.Inode) -> None:
        """The kernel is about to get the inode as the result of a change of attributes."""
        if stat.S_ISREG(inode.mode):
            self._find(inode).size_set = inode.size

    def assume(self, inode: pb.Inode) -> None:
        """The kernel empties the file itself, or has no pages of it."""
        cached = self._find(inode)
        cached.size_max, cached.size_set = inode.size, None
        cached.data_version, cached.cleaned = inode.data_version, cached.spoiled

    def follow(self, inode: pb.Inode) -> None:
        """Takes the result of a change that the kernel has made to its pages too."""
        if (cached := self._find(inode)).data_version == inode.data_version - 1:
            cached.data_version = inode.data_version

    async def follow_truncation(self, inode: pb.Inode) -> None:
        """Must return before the kernel gets the new size. Nothing could lower it again for
        certain if an earlier size arrived later, and readers would get zeros past the end."""
        self.follow(inode)
        cached = self._find(inode)
        cached.truncated, cached.size_max = inode, inode.size
        await self.kernel.finish_raises(inode.id)

    def spoil(self, inode: pb.Inode) -> None:
        """The pages differ from the file."""
        self._find(inode).spoiled += 1

    async def _drop(self, file: OpenFile, cached: _Cached) -> None:
        inode, size, spoiled = file.inode, file.size, cached.spoiled
        try:
            await self.kernel.finish_raises(inode.id)  # another mount may have truncated the file
            await self.kernel.drop_pages(inode.id)
            await self._raise_size(file, cached, size)
        finally:
            cached.dropping = None
        cached.data_version = max(cached.data_version, inode.data_version)
        cached.version = max(cached.version, inode.version)
        cached.cleaned = max(cached.cleaned, spoiled)

    async def _raise_size(self, file: OpenFile, cached: _Cached, size: int) -> None:
        def committed() -> int:
            """Uncommitted data can still be dropped. A file that was closed is not updated."""
            newest = max(file.inode, cached.truncated or file.inode, key=lambda one: one.version)
            return min(size, newest.size)

        while (reply := file.unapplied) is not None and reply.size < committed():
            if reply.may_be_pending:
                await asyncio.sleep(APPLY_STEP_S)
            else:
                file.unapplied = None
        await self.kernel.raise_size(file.inode.id, committed)
        cached.size_raised = committed()

    def _find(self, inode: pb.Inode) -> _Cached:
        """A file that has never been open has no pages."""
        cached = self._cached.pop(inode.id, None)
        cached = cached or _Cached(inode.data_version, spoiled=int(self._has_forgotten))
        cached.size_max = max(cached.size_max, inode.size)
        self._cached[inode.id] = cached
        if len(self._cached) > REMEMBERED_MAX:
            self._cached.popitem(last=False)
            self._has_forgotten = True
        return cached
