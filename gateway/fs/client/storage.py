# SPDX-License-Identifier: BSD-3-Clause
"""A mount's access to slices: their checksums, their addresses, and the caches."""

import asyncio
import errno
import logging
import time
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial

from gateway.core import page_checksums
from gateway.daemon.backoff import Backoff
from gateway.fs.client.disk import Disk
from gateway.fs.client.remote import Problem, Remote
from gateway.fs.client.room import Room
from gateway.fs.client.session import MountSession
from gateway.fs.client.staging import Staging
from gateway.fs.data.backend import Bytes, DamagedError, TakenError
from gateway.fs.data.slices import matches, pages_of
from gateway.fs.data.threads import Threads
from gateway.fs.layout import PAGE
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

AHEAD_BYTES = 64 << 20
WHOLE_FACTOR = 16
"""A read of a slice's beginning caches all of it, if that is at most so many times more."""
INLINE_MAX = 256 << 10
"""A thread computes the checksums of more bytes."""
TAKEN_S = 1.0
LOST_PAUSES_S = 0.01, 0.5
"""After a write to a lost chunk. Its segment may have more of them, but new segments have none."""


class Backlog:
    """The written data that waits for the store."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[object, tuple[int, float]] = OrderedDict()
        self.bytes = 0

    @property
    def age_s(self) -> float:
        return next((time.monotonic() - since_s for _, since_s in self._waiting.values()), 0.0)

    def add(self, key: object, length: int) -> None:
        self._waiting[key] = length, time.monotonic()
        self.bytes += length

    def remove(self, key: object) -> None:
        self.bytes -= self._waiting.pop(key, (0, 0))[0]


@dataclass(eq=False)
class _Fetch:
    """Pages that are on their way. It is cancelled when its last user leaves."""

    part: pb.Slice
    start: int
    end: int
    task: asyncio.Task[Bytes]
    users: int = 0


class Storage:
    """Methods wait for the store and can be cancelled. They raise OSError, and reads also
    DamagedError."""

    def __init__(self, remote: Remote, session: MountSession, disk: Disk | None = None) -> None:
        self.remote = remote
        self.disk = disk
        self.staging: Staging | None = None
        """For data in S3 or a directory, which can get a stage at any time."""
        self.backlog = Backlog()
        self.cache_hits = self.cache_misses = 0
        self._session = session
        self._room = Room(session, self.reclaim)
        self._threads = Threads()
        self._fetches: dict[int, list[_Fetch]] = {}
        self._ahead: OrderedDict[int, _Fetch] = OrderedDict()
        self._ahead_bytes = 0

    @property
    def problem(self) -> Problem | None:
        """Why requests wait or writes fail. The cluster reports a full pool itself."""
        if self.staging is None:
            return self.remote.problem
        return self.remote.problem or self.staging.problem or self._room.problem

    @property
    def lacks_space(self) -> bool:
        return self._room.is_short

    @property
    def queued_bytes(self) -> int:
        """The written data that waits for the store, in memory or on the local disk."""
        return self.backlog.bytes

    @property
    def queued_since(self) -> float | None:
        """When the oldest of that data began to wait, as `time.time` counts."""
        return time.time() - self.backlog.age_s if self.backlog.bytes else None

    async def write(self, data: Bytes, pieces: list[int]) -> pb.Slice:
        """Stores a slice at a new address. The caller commits or abandons it. If the place is
        full, this waits for as long as trash or garbage can make room."""
        if len(data) > INLINE_MAX:
            checksums = await self._threads.run(page_checksums, data, PAGE)
        else:
            checksums = page_checksums(data, PAGE)
        part = pb.Slice(length=len(data), checksums=checksums, pieces=pieces)
        if self.staging is None:
            part.address = await self._write_direct(data)
        else:
            part.address, is_staged = await self.staging.write(data, self._write_direct)
            part.staged_s = int(is_staged)  # the service sets the time
        return part

    async def put(self, address: int, data: Bytes) -> None:
        """As `Remote.write`, but it waits for room."""
        await self._room.insist(partial(self.remote.write, address, data), len(data))

    async def _write_direct(self, data: Bytes) -> int:
        pauses = Backoff(*LOST_PAUSES_S)
        while True:
            address = await self._session.new_address(len(data))
            try:
                await self.put(address, data)
            except TakenError as error:
                log.error("%s; writing to another address", error)
                await asyncio.shield(self._session.disown(address, len(data)))
                await asyncio.sleep(TAKEN_S)
            except DamagedError as error:
                log.warning("%s; writing to another address", error)
                self._session.abandon_bundle(address, len(data))
                await asyncio.sleep(pauses.take())
            except BaseException:
                self._session.abandon(address, len(data))
                raise
            else:
                return address

    def abandon(self, part: pb.Slice) -> None:
        self._session.abandon(part.address, part.length)
        if self.staging is not None:
            self.staging.forget(part.address)

    async def reclaim(self, garbage: list[pb.Garbage]) -> None:
        """Deletes the slices, and tells the service."""
        deleted = await self.remote.reclaim(garbage)
        if self.disk is not None:
            self.disk.discard(address for address, _ in deleted)
        await self._session.call(pb.Request(reclaimed=pb.Keys(keys=[one.key for one in garbage])))

    async def read(self, part: pb.Slice, offset: int, length: int) -> memoryview:
        """Never returns data that does not match the checksums."""
        start, end = pages_of(part, offset, length)
        if (ahead := self._ahead.get(part.address)) is not None:
            self._ahead.move_to_end(part.address)
            if ahead.task.done() and not ahead.task.cancelled() and not ahead.task.exception():
                return memoryview(ahead.task.result())[offset : offset + length]
        # A download of more pages may be stuck, so the disk comes before it.
        if (data := await self._cached(part, start, end)) is None:
            if self.disk is not None and not start and part.length <= WHOLE_FACTOR * length:
                end = part.length
            fetch = self._join(part, start, end)
            try:
                await asyncio.wait([fetch.task])
            finally:
                self._leave(fetch)
            if fetch.task.cancelled():
                raise OSError(errno.EIO, "the mount has lost its lease")
            start, data = fetch.start, fetch.task.result()
        return memoryview(data)[offset - start : offset - start + length]

    def prefetch(self, part: pb.Slice) -> None:
        """Begins to read a whole slice into memory."""
        if part.address in self._ahead:
            return
        self._ahead[part.address] = self._join(part, 0, part.length, may_be_cached=True)
        self._ahead_bytes += max(part.length, PAGE)
        while self._ahead_bytes > AHEAD_BYTES:
            oldest = self._ahead.popitem(last=False)[1]
            self._ahead_bytes -= max(oldest.end, PAGE)
            self._leave(oldest)

    def fail_reads(self) -> None:
        """For a mount that has lost its lease."""
        for fetches in self._fetches.values():
            for fetch in fetches:
                fetch.task.cancel()

    def _join(self, part: pb.Slice, start: int, end: int, *, may_be_cached: bool = False) -> _Fetch:
        """One download serves all readers of its pages that have the same record."""
        fetches = self._fetches.setdefault(part.address, [])
        for fetch in fetches:
            covers = fetch.start <= start and end <= fetch.end
            if covers and not fetch.task.done() and fetch.part == part:
                break
        else:
            task = asyncio.create_task(self._fetch(part, start, end, may_be_cached=may_be_cached))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
            fetches.append(fetch := _Fetch(part, start, end, task))
        fetch.users += 1
        return fetch

    def _leave(self, fetch: _Fetch) -> None:
        fetch.users -= 1
        if not fetch.users:
            fetch.task.cancel()
            self._fetches[fetch.part.address].remove(fetch)
            if not self._fetches[fetch.part.address]:
                del self._fetches[fetch.part.address]

    async def _cached(self, part: pb.Slice, start: int, end: int) -> Bytes | None:
        data = None if self.disk is None else await self.disk.read(part, start, end)
        self.cache_hits += data is not None
        return data

    async def _fetch(self, part: pb.Slice, start: int, end: int, *, may_be_cached: bool) -> Bytes:
        if may_be_cached and (data := await self._cached(part, start, end)) is not None:
            return data
        data = await self.download(part, start, end)
        if self.disk is not None:
            self.cache_misses += 1
            self.disk.put(part, start, data)
        return data

    async def download(self, part: pb.Slice, start: int, end: int) -> Bytes:
        """Verified pages, from the place that the record names."""
        remote = await self.staging.remote() if part.staged_s and self.staging else self.remote
        is_right = partial(matches, part, start=start, end=end)
        return await remote.read(part.address, start, end, is_right)
