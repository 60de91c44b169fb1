# SPDX-License-Identifier: BSD-3-Clause
"""The operations of a mounted file system, independent of FUSE. They raise OSError."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import math
import time
from collections.abc import Sequence
from typing import Any

from gateway.fs import layout
from gateway.fs.client.compaction import compact
from gateway.fs.client.files import File, Files, Stat
from gateway.fs.client.lookahead import Lookahead
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.fs.data.backend import DamagedError
from gateway.fs.data.slices import Slices
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

MAINTENANCE_S = 2.0
FREE_SPACE_S = 5.0


class Mount:
    """`maintain` and the session's `keep` must run while it is used."""

    def __init__(self, session: MountSession, slices: Slices, cache_s: float) -> None:
        self.session = session
        self.storage = Storage(slices, session)
        self.files = Files(session, self.storage, cache_s)
        self.changes = 0
        """Grows with each change that this mount makes."""
        self.compactions = 0
        self.lookahead = Lookahead(cache_s)
        self._free: tuple[int | None, float] = None, -math.inf

    async def call(self, **operation: Any) -> pb.Response:
        """Takes one field of Request, for an operation that only reads."""
        return await self.session.call(pb.Request(**operation))

    async def change(self, **operation: Any) -> list[Stat]:
        """Takes one field of Request. Returns the inodes that have changed, its subject first."""
        asked_s = time.monotonic()
        try:
            response = await self.session.change(pb.Request(**operation))
        finally:
            self._note_change()
        return [self.files.learn(inode, asked_s) for inode in response.inodes]

    async def lookup(self, parent: int, name: bytes) -> Stat:
        await self.session.ensure()
        if (ahead := self.lookahead.take(parent, name)) is not None:
            return self.files.learn(*ahead)
        found = await self._ask(lookup=pb.Name(parent=parent, name=name))
        if self.lookahead.wants_page(parent, name):
            asked_s = time.monotonic()
            page = await self.call(list=pb.Page(inode=parent, after=name))
            self.lookahead.add(parent, page, asked_s)
            return self.files.learn(found.inode, -math.inf)
        return found

    async def stat(self, number: int) -> Stat:
        await self.session.ensure()
        return self.files.recent(number) or await self._ask(get=pb.OfInode(inode=number))

    async def has_xattrs(self, number: int) -> bool:
        """The kernel asks before each write, so an open file is answered from memory."""
        file = self.files.open.get(number)
        known = file.maps.inode if file is not None and file.writer.held else None
        return bool((known or (await self.stat(number)).inode).xattr_bytes)

    async def make(self, parent: int, name: bytes, inode: pb.Inode, *, keep_open: bool) -> Stat:
        """Creates an inode of any type. With `keep_open`, the caller must release it."""
        inode.id = await self.session.new_inode()
        if keep_open:
            self.files.acquire(inode.id)
        try:
            at = pb.Name(parent=parent, name=name)
            return (await self.change(create=pb.Create(at=at, inode=inode)))[0]
        except OSError:
            if keep_open:
                await self.files.release(inode.id)
            raise

    async def open(self, number: int) -> tuple[File, Stat]:
        """Always asks the service, and so sees what other mounts have closed."""
        file, asked_s = self.files.acquire(number), time.monotonic()
        try:
            await file.maps.fetch(0)
        except OSError:
            await self.files.release(number)
            raise
        return file, self.files.learn(file.maps.inode, asked_s)

    async def flush(self, file: File) -> None:
        await self.session.ensure()
        if file.writer.held:
            await file.writer.flush()
            self._note_change()

    async def set_attributes(self, number: int, values: pb.Inode, fields: Sequence[str]) -> Stat:
        file = self.files.open.get(number)
        if file is not None and ("size" in fields or "mtime_ns" in fields):
            if "size" in fields and not values.size:  # this has to work on a full file system
                await file.writer.discard()
            await self.flush(file)
        request = pb.SetAttributes(inode=number, values=values, fields=fields)
        return (await self.change(set_attributes=request))[0]

    async def space(self) -> tuple[int, int, int]:
        """Bytes that are used and free, and the number of inodes."""
        described = (await self.call(describe=pb.Empty())).descriptions[0]
        if self._free[1] < time.monotonic() - FREE_SPACE_S:
            free = await asyncio.to_thread(self.storage.slices.backend.free_bytes)
            self._free = self._free[0] if free is None else free, time.monotonic()
        usage, capacity = described.totals.linked, described.file_system.capacity
        free = layout.ADDRESS_MAX if self._free[0] is None else self._free[0]
        return usage.used, max(0, min(free, (capacity or 1 << 62) - usage.used)), usage.inodes

    async def finish(self) -> None:
        """Commits what is left, after the kernel has let go of the file system."""
        for number, file in list(self.files.open.items()):
            try:
                await file.writer.flush()
            except OSError as error:
                log.error("the unwritten data of inode %d is lost: %s", number, error.strerror)

    async def maintain(self) -> None:
        """Runs until it is cancelled: writes back, compacts and deletes objects."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._tidy_always())
            while True:
                await asyncio.sleep(1)
                self.files.write_back()

    def _note_change(self) -> None:
        self.changes += 1
        self.lookahead.forget()

    async def _ask(self, **operation: Any) -> Stat:
        asked_s = time.monotonic()
        return self.files.learn((await self.call(**operation)).inodes[0], asked_s)

    async def _tidy_always(self) -> None:
        problem = ""
        while not (self.session.read_only or self.session.is_lost):
            await asyncio.sleep(MAINTENANCE_S)
            try:
                await self._tidy()
                problem = ""
            except OSError as error:
                if problem != (problem := str(error.strerror)):
                    log.warning("cannot free space: %s", problem)

    async def _tidy(self) -> None:
        await self.session.return_abandoned()
        after = b""
        while True:
            work = await self.call(get_work=pb.Page(after=after))
            if work.garbage:
                await self.storage.reclaim(list(work.garbage))
                await self.call(reclaimed=pb.Keys(keys=[one.key for one in work.garbage]))
                continue
            for place in work.fragmented:
                with contextlib.suppress(DamagedError):
                    await self._compact(place)
            if not (after := work.next):
                return

    async def _compact(self, place: pb.ChunkRange) -> None:
        try:
            found = await self.call(read_chunks=place)
        except OSError as error:
            if error.errno == errno.ESTALE:
                return
            raise
        for chunk in found.chunks if found.inodes[0].state != pb.Inode.UNLINKED else ():
            response = await compact(self.session, self.storage, found.inodes[0], chunk)
            self.compactions += 1
            if response.inodes and (file := self.files.open.get(place.inode)) is not None:
                file.maps.learn(response.inodes[0], response.chunks)
