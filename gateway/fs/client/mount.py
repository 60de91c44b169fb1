# SPDX-License-Identifier: BSD-3-Clause
"""A mounted file system: its parts, operations on inodes, and background work."""

import asyncio
import contextlib
import math
from collections.abc import Mapping
from typing import Any

from gateway.fs.client import health
from gateway.fs.client.files import File, Files, Stat
from gateway.fs.client.housekeeping import Housekeeping
from gateway.fs.client.kernel import Kernel
from gateway.fs.client.locks import Locks
from gateway.fs.client.namespace import Namespace
from gateway.fs.client.pages import Pages
from gateway.fs.client.session import RETRY_S, MountSession, now_s
from gateway.fs.client.space import Space
from gateway.fs.client.storage import Storage
from gateway.fs.client.writer import Shared
from gateway.fs.client.writes import Writes
from gateway.proto import fs_pb2 as pb

TICK_S = 0.5


class Mount:
    """`maintain` and the session's `keep` must run while it is used. Methods raise OSError."""

    def __init__(self, session: MountSession, storage: Storage, cache_s: float) -> None:
        self.session = session
        self.storage = storage
        self.space = Space(session, self.storage)
        self.pages = Pages(Kernel())
        self.files = Files(Shared(session, self.storage, self.pages), cache_s)
        self.namespace = Namespace(session, self.files)
        self.writes = Writes(self.files)
        self.locks = Locks(self.files)
        self.housekeeping = Housekeeping(self.files)

    def report(self) -> pb.Renew:
        """What the service keeps only in memory."""
        told = health.describe(self.storage, is_full=self.writes.is_full)
        renewal = pb.Renew(open=self.files.open, appending=self.writes.appending(), health=told)
        writers = (file.writer for file in self.files.open.values() if file.writer.held)
        times = (batch.last_ns for writer in writers for batch in writer.batches)
        renewal.waiting_ns = min(filter(None, times), default=0)
        return renewal

    async def call(self, **operation: Any) -> pb.Response:
        """Takes one field of Request, for an operation that only reads."""
        return await self.session.call(pb.Request(**operation))

    async def change(self, **operation: Any) -> Stat:
        """Takes one field of Request, for an operation on one inode."""
        asked_s = now_s()
        response = await self.session.change(pb.Request(**operation))
        return self.files.learn(response.inodes[0], asked_s)

    async def stat(self, number: int) -> Stat:
        await self.session.ensure()
        if (found := self.files.recent(number)) is None:
            asked_s = now_s()
            response = await self.call(get=pb.OfInode(inode=number))
            found = self.files.learn(response.inodes[0], asked_s)
        return found

    async def has_xattrs(self, number: int) -> bool:
        """The kernel asks before each write, so an open file is answered from memory."""
        file = self.files.open.get(number)
        known = file.maps.inode if file is not None and file.writer.held else None
        return bool((known or (await self.stat(number)).inode).xattr_bytes)

    async def revalidate(self, file: File) -> Stat:
        """Always asks the service, and so sees what other mounts have closed."""
        asked_s = now_s()
        await file.maps.fetch(0)
        return self.files.learn(file.maps.inode, asked_s)

    async def set_attributes(self, number: int, values: Mapping[str, int]) -> Stat:
        """`values` has fields of Inode."""
        file = self.files.open.get(number)
        if file is not None and "size" not in values and file.writer.defer(values):
            return self.files.recent(number) or self.files.learn(file.maps.inode, -math.inf)
        inode: dict[str, Any] = dict(values)
        request = pb.SetAttributes(inode=number, values=pb.Inode(**inode), fields=values)
        if file is not None and "size" in values and file.writer.is_beyond(values["size"]):
            asked_s = now_s()
            found = self.files.learn(await file.writer.truncate(request), asked_s)
        else:
            if file is not None and (file.writer.attributes or {"size", "mtime_ns"} & set(values)):
                await file.writer.flush()
            found = await self.change(set_attributes=request)
        if "size" in values:
            await self.pages.follow_truncation(found.inode)
        return found

    async def grow(self, file: File, size: int) -> None:
        """Never shortens the file, whatever other mounts have written."""
        await file.writer.flush()
        values = pb.Inode(size=size)
        await self.change(
            set_attributes=pb.SetAttributes(inode=file.number, values=values, fields=["grow"])
        )

    async def punch(self, file: File, start: int, end: int) -> None:
        await file.writer.flush()
        while start < end:
            asked_s, hole = now_s(), pb.Punch(inode=file.number, start=start, end=end)
            response = await self.session.change(pb.Request(punch=hole))
            self.files.learn(response.inodes[0], asked_s)
            start = response.offset

    async def seek(self, file: File, offset: int, *, hole: bool) -> int:
        """The next data or hole."""
        await file.writer.flush()
        while True:
            asked_s = now_s()
            response = await self.call(seek=pb.Seek(inode=file.number, offset=offset, hole=hole))
            self.files.learn(response.inodes[0], asked_s)
            if not response.next:
                return response.offset
            offset = response.offset

    async def maintain(self) -> None:
        """Runs until it is cancelled: answers notices, writes back, compacts, deletes objects."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.housekeeping.run())
            group.create_task(self.storage.remote.watch())
            if self.storage.disk is not None:
                group.create_task(self.storage.disk.tend())
            group.create_task(self._watch(group))
            while True:
                await asyncio.sleep(TICK_S)
                if self.session.is_lost:
                    self.storage.fail_reads()
                self.files.write_back()
                self.namespace.names.tidy()
                self.locks.tidy()

    async def _watch(self, group: asyncio.TaskGroup) -> None:
        while True:
            try:
                for notice in (await self.call(watch=pb.Empty())).notices:
                    group.create_task(self._answer(notice))
            except OSError:
                await asyncio.sleep(RETRY_S)

    async def _answer(self, notice: pb.Notice) -> None:
        with contextlib.suppress(OSError):  # the service does not wait for ever
            if notice.kind == pb.Notice.RETRY:
                self.session.retry(notice.inode)
            elif notice.kind == pb.Notice.YIELD:
                await self.writes.give_up_turn(notice.inode)
            elif notice.kind == pb.Notice.RECALL:
                notice.released = await self.namespace.names.recall(notice.inode, notice.names)
                await self.call(recalled=notice)
