# SPDX-License-Identifier: BSD-3-Clause
"""The uncommitted writes of one file. Slices are stored concurrently and committed in order."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import time
from collections import deque
from dataclasses import dataclass
from itertools import islice, takewhile

from gateway.fs import layout
from gateway.fs.client.buffer import Buffer
from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.compaction import compact
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.fs.data.backend import Bytes, DamagedError
from gateway.fs.layout import CHUNK
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

COMMIT_MAX = 16
SLICES_MAX = 128
RECORD_MAX = 64 << 10
"""A writer compacts a chunk itself when its map exceeds one of these."""


@dataclass
class Memory:
    """The bytes that all writers of a mount hold."""

    held: int = 0


@dataclass
class _Sealed:
    index: int
    buffer: Buffer
    storing: asyncio.Task[pb.Slice | OSError]


class Writer:
    """After an error it keeps its data, and the next flush tries again."""

    def __init__(
        self, session: MountSession, storage: Storage, maps: ChunkMaps, memory: Memory
    ) -> None:
        self._session = session
        self._storage = storage
        self._maps = maps
        self._memory = memory
        self._open: dict[int, Buffer] = {}
        self._sealed: deque[_Sealed] = deque()
        self._committed = 0
        self._committing: asyncio.Task[None] | None = None
        self._progress = asyncio.Event()
        self.error: OSError | None = None
        self.held = 0
        """Bytes of memory. While it is not 0, `end` and `mtime_ns` override the inode's."""
        self.end = self.mtime_ns = 0
        self.open_since_s = 0.0

    def write(self, offset: int, data: Bytes) -> None:
        if not self._open:
            self.open_since_s = time.monotonic()
        self.end, self.mtime_ns = max(self.end, offset + len(data)), time.time_ns()
        rest = memoryview(data)
        while rest:
            index, position = divmod(offset, CHUNK)
            part, rest = rest[: CHUNK - position], rest[CHUNK - position :]
            buffer = self._open.get(index) or self._open.setdefault(index, Buffer())
            before = buffer.memory
            buffer.write(position, part)
            self._hold(buffer.memory - before)
            if buffer.is_complete:
                self._seal(index)
            offset += len(part)

    def read(self, index: int, start: int, end: int) -> list[tuple[int, bytearray]]:
        """What the writes have in a part of a chunk, oldest first."""
        buffers = [sealed.buffer for sealed in self._sealed if sealed.index == index]
        buffers += [self._open[index]] if index in self._open else []
        return [found for buffer in buffers for found in buffer.read(start, end)]

    def seal_all(self) -> None:
        """Begins to store and commit everything."""
        for index in sorted(self._open):
            self._seal(index)

    async def flush(self) -> None:
        """Returns when all earlier writes are durable and committed."""
        self.seal_all()
        await self._reach(self._committed + len(self._sealed))

    async def relieve(self) -> None:
        """Returns when the writer has freed some memory."""
        if not self._sealed:
            self.seal_all()
        await self._reach(self._committed + 1)

    async def _reach(self, goal: int) -> None:
        if self.error is not None:
            self._retry()
        while self._committed < goal:
            if self.error is not None:
                raise OSError(self.error.errno, self.error.strerror)
            await self._progress.wait()

    async def discard(self) -> None:
        """Drops what is not being committed. Returns when nothing is in flight."""
        for buffer in self._open.values():
            self._hold(-buffer.memory)
        self._open.clear()
        while self._committing is not None or self._unstored():
            await asyncio.wait([self._committing] if self._committing else self._unstored())
        self.error = None
        for sealed in self._sealed:
            if isinstance(part := sealed.storing.result(), pb.Slice):
                self._storage.abandon(part)
        self._complete(len(self._sealed))

    def _unstored(self) -> list[asyncio.Task[pb.Slice | OSError]]:
        return [sealed.storing for sealed in self._sealed if not sealed.storing.done()]

    def _hold(self, change: int) -> None:
        self.held += change
        self._memory.held += change
        if not self.held:
            self.end = 0

    def _seal(self, index: int) -> None:
        buffer = self._open.pop(index)
        self._sealed.append(_Sealed(index, buffer, asyncio.create_task(self._store(buffer))))
        if self._committing is None and self.error is None:
            self._committing = asyncio.create_task(self._commit_all())

    def _retry(self) -> None:
        self.error = None
        for sealed in self._sealed:
            if sealed.storing.done() and isinstance(sealed.storing.result(), OSError):
                sealed.storing = asyncio.create_task(self._store(sealed.buffer))
        self._committing = asyncio.create_task(self._commit_all())

    async def _store(self, buffer: Buffer) -> pb.Slice | OSError:
        try:
            return await self._storage.write(buffer.content(), layout.pack(buffer.spans()))
        except OSError as error:
            return error

    async def _commit_all(self) -> None:
        try:
            while self._sealed:
                if isinstance(first := await self._sealed[0].storing, OSError):
                    raise first
                await self._commit()
        except OSError as error:
            log.error("cannot write inode %d: %s", self._maps.inode.id, error.strerror)
            self.error = error
        except Exception as error:  # a defect must not leave the writers waiting
            log.exception("cannot write inode %d", self._maps.inode.id)
            self.error = OSError(errno.EIO, str(error))
        finally:
            self._committing = None
            self._wake()

    async def _commit(self) -> None:
        request = pb.Commit(inode=self._maps.inode.id, mtime_ns=self.mtime_ns)
        for sealed in takewhile(lambda s: s.storing.done(), islice(self._sealed, COMMIT_MAX)):
            if isinstance(part := sealed.storing.result(), OSError):
                break
            request.chunks.add(index=sealed.index, slices=[part])
        response = await self._session.change(pb.Request(commit=request))
        inode = response.inodes[0]
        self._maps.learn(inode, response.chunks)
        self._complete(len(request.chunks))
        for chunk in response.chunks:
            if len(chunk.slices) > SLICES_MAX or chunk.ByteSize() > RECORD_MAX:
                with contextlib.suppress(OSError, DamagedError):
                    await compact(self._session, self._storage, inode, chunk)

    def _complete(self, count: int) -> None:
        for _ in range(count):
            self._hold(-self._sealed.popleft().buffer.memory)
        self._committed += count
        self._wake()

    def _wake(self) -> None:
        self._progress.set()
        self._progress = asyncio.Event()
