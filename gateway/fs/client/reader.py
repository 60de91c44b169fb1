# SPDX-License-Identifier: BSD-3-Clause
"""Reads one file: its committed slices, with its uncommitted writes on top."""

import asyncio
import contextlib
import errno
import logging

from gateway.fs import layout
from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.storage import Storage
from gateway.fs.client.writer import Writer
from gateway.fs.data.backend import Bytes, DamagedError
from gateway.fs.layout import CHUNK
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

AHEAD_MAX = 4 * CHUNK
SEQUENTIAL_MIN = 512 << 10
"""Read-ahead begins after so many bytes in sequence."""
REORDERING = 2 << 20
"""The kernel's own read-ahead sends requests concurrently."""


class Reader:
    def __init__(self, storage: Storage, maps: ChunkMaps, writer: Writer) -> None:
        self._storage = storage
        self._maps = maps
        self._writer = writer
        self._position = self._streak = self._next_chunk = 0
        self._ahead: asyncio.Task[None] | None = None

    @property
    def size(self) -> int:
        return max(self._maps.inode.size, self._writer.end)

    @property
    def _readable(self) -> int:
        """An append can move until it is committed, so nobody may read it before."""
        return self._maps.inode.size if self._writer.is_appending else self.size

    async def read(self, offset: int, length: int) -> Bytes:
        """Shorter only at the end of the file."""
        parts, end = [], offset + length
        if self._readable < min(end, self.size):
            await self._writer.flush()
        self._read_ahead(offset, end)
        while offset < min(end, self._readable):
            index, start = divmod(offset, CHUNK)
            stop = min(CHUNK, min(end, self._readable) - index * CHUNK)
            parts.append(await self._read_chunk(index, start, stop))
            offset += stop - start
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        # The maps may have shown that another mount has truncated the file.
        excess = offset - self._readable
        return data if excess <= 0 else data[: max(0, len(data) - excess)]

    async def _read_chunk(self, index: int, start: int, end: int) -> Bytes:
        has_writes = self._writer.held and not self._writer.is_appending
        written = await self._writer.read(index, start, end) if has_writes else []
        if len(written) == 1 and len(written[0][1]) == end - start:
            return written[0][1]
        chunk = await self._maps.get(index)
        while True:
            try:
                return await self._assemble(chunk, start, end, written)
            except DamagedError as error:
                former, chunk = chunk, await self._maps.fetch(index)
                if chunk == former:
                    log.error("cannot read inode %d: %s", self._maps.inode.id, error)
                    raise OSError(errno.EIO, str(error)) from error

    async def _assemble(
        self, chunk: pb.Chunk, start: int, end: int, written: list[tuple[int, Bytes]]
    ) -> Bytes:
        by_slice: dict[int, tuple[pb.Slice, list[layout.Piece]]] = {}
        for part, piece in layout.locate(chunk, start, end):
            if piece[1] == end - start and not written:
                return await self._storage.read(part, piece[2], piece[1])
            by_slice.setdefault(part.address, (part, []))[1].append(piece)
        result = bytearray(end - start)

        async def copy(part: pb.Slice, pieces: list[layout.Piece]) -> None:
            low = min(offset for _, _, offset in pieces)
            high = max(offset + length for _, length, offset in pieces)
            data = await self._storage.read(part, low, high - low)
            for position, length, offset in pieces:
                at = position - start
                result[at : at + length] = data[offset - low : offset - low + length]

        await asyncio.gather(*(copy(*one) for one in by_slice.values()))
        for position, data in written:
            result[position - start : position - start + len(data)] = data
        return result

    def _read_ahead(self, offset: int, end: int) -> None:
        tolerance = min(REORDERING, self._streak)
        if abs(offset - self._position) > tolerance:
            self._streak, self._next_chunk = 0, 0
        self._streak += end - offset
        self._position = end
        if self._streak - (end - offset) < SEQUENTIAL_MIN or self._ahead is not None:
            return
        goal = min(self._maps.inode.size, end + min(2 * self._streak, AHEAD_MAX))
        indexes = range(max(self._next_chunk, end // CHUNK), -(-goal // CHUNK))
        if indexes:
            self._next_chunk = indexes.stop
            self._ahead = asyncio.create_task(self._prefetch(indexes))

    async def _prefetch(self, indexes: range) -> None:
        with contextlib.suppress(OSError):
            for index in indexes:
                for part in (await self._maps.get(index)).slices:
                    self._storage.prefetch(part)
        self._ahead = None
