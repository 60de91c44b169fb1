# SPDX-License-Identifier: BSD-3-Clause
"""A mount's side of fcntl and flock locks. The service decides, also between local processes."""

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable
from dataclasses import dataclass, field

from gateway.fs.client.files import Files, Handle
from gateway.fs.client.session import EndedError, now_s
from gateway.proto import fs_pb2 as pb

END = 1 << 63
"""A lock that ends here covers whatever the file grows to."""


@dataclass
class _Owner:
    """One that may have locks on a file."""

    handle: Handle
    granted: set[Handle] = field(default_factory=set)
    """The handles through which it has set them."""
    is_exclusive: bool = False
    """It has an exclusive lock, under which it may write through a mapping."""


@dataclass
class _Locked:
    owners: dict[tuple[bool, int], _Owner] = field(default_factory=dict)
    order: asyncio.Lock = field(default_factory=asyncio.Lock)
    """A lock that follows a close must not find the lock that the close has removed."""


class Locks:
    """Methods raise OSError."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._session = files.shared.session
        self._pages = files.shared.pages
        self._locked: dict[int, _Locked] = {}

    async def test(self, handle: Handle, lock: pb.Lock) -> pb.Lock:
        """A lock that conflicts, or else one of the kind NONE."""
        locking = pb.Locking(inode=handle.file.number, lock=lock)
        async with self._of(handle).order:
            return (await self._session.call(pb.Request(test_lock=locking))).lock

    async def set(
        self, handle: Handle, lock: pb.Lock, interrupted: asyncio.Event | None = None
    ) -> None:
        """With `interrupted`, it waits for the lock until that is set. Afterwards reads show what
        the previous holder has written."""
        number, locked = handle.file.number, self._of(handle)
        while True:
            retry, asked_s = self._session.expect_retry(number), now_s()
            try:
                await self._session.ensure()
                async with locked.order:
                    handle.check()
                    had_lock = (lock.flock, lock.owner) in locked.owners
                    inode = await self._change(handle, lock, wait=interrupted is not None)
                break
            except EndedError:  # so has the lock, if it was granted
                handle.check()
                continue
            except BlockingIOError:
                if interrupted is None:
                    raise
            if lock.flock and had_lock:  # two holders that both convert would wait for each other
                await self._remove(handle, lambda key, _: key == (True, lock.owner))
            await self._session.pause(retry, interrupted)
            if interrupted.is_set():
                raise OSError(errno.EINTR, "interrupted")
        if inode is not None:
            self._files.doubt(asked_s)
            self._files.learn(inode, asked_s)
            await self._pages.revalidate(handle.file)
            await self._session.ensure()  # the mount may have been paused since the reply
            handle.check()

    async def close(self, handle: Handle, owner: int) -> None:
        """Closing any descriptor of a file removes the process's fcntl locks."""
        locked = self._locked.get(handle.file.number)
        if locked is not None and (False, owner) in locked.owners:
            await asyncio.shield(self._remove(handle, lambda key, _: key == (False, owner)))

    async def release(self, handle: Handle) -> None:
        """Removes the locks that belong to the open file description."""
        if handle.file.number in self._locked:
            with contextlib.suppress(OSError):  # the session has ended, and its locks with it
                await self._remove(handle, lambda _, owner: owner.handle is handle)

    def end_session(self) -> None:
        for locked in self._locked.values():
            for owner in locked.owners.values():
                for handle in owner.granted:
                    handle.is_lost = True
            locked.owners.clear()

    def tidy(self) -> None:
        """Forgets the files that are closed."""
        self._locked = {n: one for n, one in self._locked.items() if n in self._files.open}

    def _of(self, handle: Handle) -> _Locked:
        number = handle.file.number
        return self._locked.get(number) or self._locked.setdefault(number, _Locked())

    async def _remove(
        self, handle: Handle, is_meant: Callable[[tuple[bool, int], _Owner], bool]
    ) -> None:
        locked = self._of(handle)
        async with locked.order:
            for key in [key for key, owner in locked.owners.items() if is_meant(key, owner)]:
                await self._change(handle, pb.Lock(flock=key[0], owner=key[1], end=END))

    async def _change(
        self, handle: Handle, lock: pb.Lock, *, wait: bool = False
    ) -> pb.Inode | None:
        """Returns the inode if a lock was taken."""
        file, owners, key = handle.file, self._of(handle).owners, (lock.flock, lock.owner)
        if (known := owners.get(key)) is None and not lock.kind:
            return None
        if known is not None and lock.kind != pb.Lock.EXCLUSIVE:
            # The mapping can be that of another descriptor than the one with the lock.
            may_be_mapped = file.readers > (1 if handle.access == os.O_RDONLY else 0)
            if known.is_exclusive and may_be_mapped:  # the kernel writes pages before it drops them
                await self._pages.kernel.drop_pages(file.number)
            await file.writer.flush()
            handle.check()
        owner = owners.setdefault(key, _Owner(handle))
        locking = pb.Locking(inode=file.number, lock=lock, wait=wait)
        try:
            response = await self._session.change(pb.Request(set_lock=locking))
        except OSError:
            if known is None:
                owners.pop(key, None)
            raise
        owner.handle = handle
        owner.granted.add(handle)
        owner.is_exclusive = response.lock.kind == pb.Lock.EXCLUSIVE
        if not response.lock.kind:
            del owners[key]
        return response.inodes[0] if lock.kind else None
