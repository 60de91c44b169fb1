# SPDX-License-Identifier: BSD-3-Clause
"""The slices that wait for the store. Those that wait for long move from memory to the local disk.

Only a few are sent at a time, from memory. Nothing on the disk outlives the mount's process: a
slice is committed after its upload, so the store has whatever was closed or synced.
"""

import asyncio
import contextlib
import errno
import logging
from collections.abc import Callable

from gateway.core import page_checksums
from gateway.fs import layout
from gateway.fs.client.storage import Storage
from gateway.fs.data.backend import Bytes, DamagedError
from gateway.fs.data.cache import ENTRY_MIN, Queued
from gateway.fs.data.slices import matches, pages_of
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

LARGE = 256 << 10
LARGE_MAX, SMALL_MAX, FILE_MAX = 10, 32, 8
"""How many slices are sent at a time. One file cannot take all places."""
PATIENCE_S = 1.0
"""A slice leaves the memory if the store is so far behind, or if its commit is."""
REREAD_S, REREADS = 1.0, 60
"""An error of the local disk may pass."""


class Uploads:
    """The places that the uploads of a mount share."""

    def __init__(self) -> None:
        self._large = asyncio.Semaphore(LARGE_MAX)
        self._small = asyncio.Semaphore(SMALL_MAX)

    def places_for(self, length: int) -> asyncio.Semaphore:
        return self._large if length > LARGE else self._small


class Upload:
    """A slice from the end of its writes until `close`. It needs one of the `places` of its file
    and of its mount. `on_freed` is called once, when the data no longer takes the writer's memory.
    """

    def __init__(
        self,
        storage: Storage,
        places: tuple[asyncio.Semaphore, asyncio.Semaphore],
        data: Bytes,
        pieces: list[int],
        on_freed: Callable[[], None],
    ) -> None:
        self.length = len(data)
        self.pieces = pieces
        self.result: pb.Slice | OSError | None = None
        self._storage = storage
        self._places = places
        self._data: Bytes | None = data
        self._on_freed = on_freed
        self._queued: tuple[Queued, pb.Slice] | None = None
        """Its place on the disk, and its checksums."""
        self._is_waiting = True
        self._spilling: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        storage.backlog.add(self, self.length)
        if storage.disk is not None and self.length >= ENTRY_MIN:
            delay_s = 0 if storage.remote.problem else PATIENCE_S - storage.backlog.age_s
            self._later(max(0.01, delay_s), self._begin_spill)
        self.task = asyncio.create_task(self._run())

    async def read(self, start: int, end: int) -> Bytes:
        """Raises OSError or DamagedError if the data is lost, and possibly after `close`."""
        while True:
            if self._data is not None:
                return memoryview(self._data)[start:end]
            if isinstance(self.result, pb.Slice):
                return await self._storage.read(self.result, start, end - start)
            if self._queued is None:
                raise self.result or DamagedError("the data has been dropped")
            try:
                return await self._read_back(start, end)
            except TimeoutError:
                await asyncio.sleep(REREAD_S)
            except OSError:
                if self._queued is not None:
                    raise

    def close(self, *, is_committed: bool) -> None:
        self._is_waiting = False
        self.task.cancel()
        self._leave_queue()
        self._free()
        if isinstance(self.result, pb.Slice) and not is_committed:
            self._storage.abandon(self.result)

    async def _run(self) -> None:
        try:
            await self._send()
        except OSError as error:
            self.result = error
        except Exception as error:  # a defect must not leave the writers waiting
            log.exception("cannot store data")
            self.result = OSError(errno.EIO, str(error))
        self._leave_queue()
        self._later(PATIENCE_S, self._free)

    async def _send(self) -> None:
        while True:
            async with self._places[0], self._places[1]:
                self._is_waiting, data = False, self._data
                if data is None:
                    with contextlib.suppress(TimeoutError):
                        data = await self._read_back(0, self.length)
                if data is not None:
                    self.result = await self._storage.write(data, self.pieces)
                    await self._cache(self.result)
                    return
            await asyncio.sleep(REREAD_S)  # the local disk hangs, and others can use the places

    async def _cache(self, part: pb.Slice) -> None:
        if (disk := self._storage.disk) is None or self._data is None:
            return
        disk.put(part, 0, self._data)
        if disk.queued_bytes:  # the slice that gets its place needs its memory
            self._free()
            await disk.settle()

    async def _read_back(self, start: int, end: int) -> Bytes:
        assert self._queued is not None and self._storage.disk is not None  # noqa: S101
        queued, part = self._queued
        low, high = pages_of(part, start, end - start)
        reason = "it is damaged"
        for _ in range(REREADS):
            try:
                data = await self._storage.disk.read_queued(queued, low, high)
            except TimeoutError:
                raise
            except OSError as error:
                reason = str(error.strerror)
                if self._queued is not None:
                    await asyncio.sleep(REREAD_S)
                    continue
            else:
                if matches(part, data, low, high):
                    return memoryview(data)[start - low : end - low]
            break
        raise OSError(errno.EIO, f"cannot read {queued.path} from the local disk: {reason}")

    def _begin_spill(self) -> None:
        if self._is_waiting:
            self._spilling = asyncio.create_task(self._spill())

    async def _spill(self) -> None:
        disk = self._storage.disk
        assert disk is not None  # noqa: S101
        queued = await disk.enqueue(lambda: self._data if self._is_waiting else None)
        if not self._is_waiting or self._data is None:
            if queued is not None:
                disk.dequeue(queued, None)
        elif queued is None:
            self._later(PATIENCE_S, self._begin_spill)
        else:
            checksums = page_checksums(self._data, layout.PAGE)
            self._queued = queued, pb.Slice(length=self.length, checksums=checksums)
            self._free()

    def _leave_queue(self) -> None:
        self._storage.backlog.remove(self)
        if self._timer is not None:
            self._timer.cancel()
        if self._queued is not None and self._storage.disk is not None:
            address = self.result.address if isinstance(self.result, pb.Slice) else None
            self._storage.disk.dequeue(self._queued[0], address)
            self._queued = None

    def _free(self) -> None:
        if self._data is not None:
            self._data = None
            self._on_freed()

    def _later(self, delay_s: float, action: Callable[[], None]) -> None:
        self._timer = asyncio.get_running_loop().call_later(delay_s, action)
