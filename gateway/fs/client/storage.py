# SPDX-License-Identifier: BSD-3-Clause
"""A mount's access to slices from its event loop, with a memory cache for read-ahead."""

from __future__ import annotations

import asyncio
import errno
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from gateway.errors import CopygateError, NoSpaceError
from gateway.fs.client.session import MountSession
from gateway.fs.data.backend import Bytes, DamagedError
from gateway.fs.data.slices import Slices
from gateway.fs.layout import PAGE
from gateway.proto import fs_pb2 as pb

_P = ParamSpec("_P")
_T = TypeVar("_T")

THREADS = 8
"""For reads, and as many for writes."""
CACHE_BYTES = 64 << 20


class Storage:
    """Methods raise OSError, and reads also DamagedError."""

    def __init__(self, slices: Slices, session: MountSession) -> None:
        self.slices = slices
        self._session = session
        self._readers = ThreadPoolExecutor(THREADS, "fs-read")
        self._writers = ThreadPoolExecutor(THREADS, "fs-write")
        self._cache: OrderedDict[int, tuple[int, asyncio.Future[memoryview]]] = OrderedDict()
        self._cached_bytes = 0

    async def write(self, data: Bytes, pieces: list[int]) -> pb.Slice:
        """Stores a slice at a new address. The caller commits or abandons it."""
        address = await self._session.new_address(len(data))
        try:
            part = await _run(self._writers, self.slices.write, address, data)
        except OSError:
            self._session.abandon(address, len(data))
            raise
        part.pieces.extend(pieces)
        return part

    def abandon(self, part: pb.Slice) -> None:
        self._session.abandon(part.address, part.length)

    async def reclaim(self, garbage: list[pb.Garbage]) -> None:
        await _run(self._writers, self.slices.reclaim, garbage)

    async def read(self, part: pb.Slice, offset: int, length: int) -> memoryview:
        if (entry := self._cache.get(part.address)) is not None:
            self._cache.move_to_end(part.address)
            if not entry[1].done():
                await asyncio.wait([entry[1]])
            if entry[1].exception() is None:
                return entry[1].result()[offset : offset + length]
        return await _run(self._readers, self.slices.read, part, offset, length)

    def prefetch(self, part: pb.Slice) -> None:
        """Begins to read a whole slice into the cache."""
        if part.address in self._cache:
            return
        reading = asyncio.get_running_loop().run_in_executor(
            self._readers, self.slices.read, part, 0, part.length
        )
        reading.add_done_callback(asyncio.Future.exception)  # `read` tries again, and reports it
        self._cache[part.address] = max(part.length, PAGE), reading
        self._cached_bytes += max(part.length, PAGE)
        while self._cached_bytes > CACHE_BYTES:
            self._cached_bytes -= self._cache.popitem(last=False)[1][0]


async def _run(
    pool: ThreadPoolExecutor, work: Callable[_P, _T], *arguments: _P.args, **options: _P.kwargs
) -> _T:
    try:
        return await asyncio.wrap_future(pool.submit(work, *arguments, **options))
    except DamagedError:
        raise
    except CopygateError as error:
        number = errno.ENOSPC if isinstance(error, NoSpaceError) else errno.EIO
        raise OSError(number, str(error)) from error
