# SPDX-License-Identifier: BSD-3-Clause
"""A mount's cache directory, from its event loop. A disk that fails or hangs only causes misses."""

import asyncio
import errno
import logging
import math
import resource
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from gateway.errors import CopygateError
from gateway.fs.data.backend import Bytes
from gateway.fs.data.cache import DiskCache, Queued
from gateway.fs.data.slices import matches
from gateway.fs.data.threads import Threads
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")


THREADS = 4
CACHE_PATIENCE_S, QUEUE_PATIENCE_S = 3.0, 20.0
PENDING_MAX = 32 << 20
"""Bytes on their way into the cache. More are not cached."""
TEND_S = 5.0
WARN_S = 600.0


class _Threads:
    """Runs a few jobs at a time, and notices when one hangs."""

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._threads = Threads()
        self._places = asyncio.Semaphore(THREADS)
        self._jobs: set[asyncio.Future[Any]] = set()
        self.overdue: set[asyncio.Future[Any]] = set()

    def submit[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        self._jobs.add(job := asyncio.create_task(self._execute(work)))
        job.add_done_callback(self._end)
        return job

    async def result[T](self, job: asyncio.Future[T]) -> T:
        """Raises TimeoutError, and leaves the job running."""
        await asyncio.wait([job], timeout=self._patience_s)
        if not job.done():
            self.overdue.add(job)
            raise TimeoutError(errno.ETIMEDOUT, "it does not respond")
        return job.result()

    async def run[T](self, work: Callable[[], T]) -> T:
        """Raises TimeoutError at once while an earlier job is overdue."""
        if self.overdue:
            raise TimeoutError(errno.ETIMEDOUT, "it does not respond")
        return await self.result(self.submit(work))

    async def _execute[T](self, work: Callable[[], T]) -> T:
        async with self._places:
            return await self._threads.run(work)

    def _end(self, job: asyncio.Future[Any]) -> None:
        self._jobs.remove(job)
        self.overdue.discard(job)
        if not job.cancelled():
            job.exception()  # nobody may be waiting any longer


class Disk:
    """`tend` must run while it is used."""

    def __init__(self, directory: Path, limit: int) -> None:
        self.cache = DiskCache(directory, limit)
        self.queued_bytes = 0
        self._directory = directory
        self._cache_threads = _Threads(CACHE_PATIENCE_S)
        self._queue_threads = _Threads(QUEUE_PATIENCE_S)
        self._enqueuing = asyncio.Semaphore(THREADS // 2)
        self._descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2
        """How many more the queue may take."""
        self._arriving: dict[int, asyncio.Future[None]] = {}
        self._pending_bytes = 0
        self._warned_s = -math.inf

    async def open(self) -> None:
        """Also replaces a deleted directory, and gives way to other users of the disk."""

        def work() -> None:
            self.cache.open()
            self.cache.make_room(0)

        try:
            await self._cache_threads.run(work)
        except (OSError, CopygateError) as error:
            self._warn(error)

    async def tend(self) -> None:
        """Runs until it is cancelled."""
        while True:
            await asyncio.sleep(TEND_S)
            await self.open()

    async def settle(self) -> None:
        """Waits briefly for the entries that are being written."""
        if self._arriving and not self._cache_threads.overdue:
            await asyncio.wait(self._arriving.values(), timeout=CACHE_PATIENCE_S)

    async def read(self, part: pb.Slice, start: int, end: int) -> Bytes | None:
        """Verified pages of a slice, if the cache has them all."""

        def work() -> Bytes | None:
            data = self.cache.read(part.address, start, end)
            return data if matches(part, data, start, end) else None

        try:
            arriving = self._arriving.get(part.address)
            if arriving is not None and not self._cache_threads.overdue:
                await self._cache_threads.result(arriving)
            return await self._cache_threads.run(work) if part.address in self.cache else None
        except OSError as error:
            self._warn(error)
            return None

    def put(self, part: pb.Slice, start: int, data: Bytes) -> None:
        """Caches pages of a slice in the background."""
        if not self._cache_threads.overdue and self._pending_bytes < PENDING_MAX:
            work = partial(self.cache.put, part.address, part.length, start, data)
            self._expect(part.address, self._cache_threads.submit(work), max(len(data), 16 << 10))

    def discard(self, addresses: Iterable[int]) -> None:
        if not self._cache_threads.overdue:
            for address in filter(self.cache.__contains__, addresses):
                self._cache_threads.submit(partial(self.cache.discard, address))

    async def enqueue(self, data: Callable[[], Bytes | None]) -> Queued | None:
        """Puts a slice on the disk, if `data` still gives it when its turn comes. None: the caller
        must keep it in memory. Do not cancel this, and `dequeue` the result."""
        async with self._enqueuing:
            if self._descriptors <= 0 or (content := data()) is None:
                return None
            try:
                queued = await self._queue_threads.submit(partial(self.cache.enqueue, content))
            except OSError as error:
                self._warn(error)
                return None
        if queued is not None:
            self._descriptors -= 1
            self.queued_bytes += queued.length
        return queued

    async def read_queued(self, queued: Queued, start: int, end: int) -> Bytes:
        """The caller verifies the result. Raises OSError, and TimeoutError if the disk hangs."""
        try:
            return await self._queue_threads.run(partial(queued.read, start, end))
        except OSError as error:
            self._warn(error)
            raise

    def dequeue(self, queued: Queued, address: int | None) -> None:
        """With the address of its upload, the slice stays as cache."""
        self._descriptors += 1
        self.queued_bytes -= queued.length
        job = self._queue_threads.submit(partial(self.cache.dequeue, queued, address))
        if address is not None:
            self._expect(address, job, 0)

    def _expect(self, address: int, job: asyncio.Future[None], size: int) -> None:
        def end(_: object) -> None:
            self._pending_bytes -= size
            if self._arriving.get(address) is job:
                del self._arriving[address]
            if not job.cancelled() and (error := job.exception()) is not None:
                self._warn(error)

        self._pending_bytes += size
        self._arriving[address] = job
        job.add_done_callback(end)

    def _warn(self, error: BaseException) -> None:
        if time.monotonic() > self._warned_s + WARN_S:
            self._warned_s = time.monotonic()
            reason = error.strerror if isinstance(error, OSError) else error.args[0]
            log.warning("cannot use the cache directory %s: %s", self._directory, reason)
