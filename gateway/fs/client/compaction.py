# SPDX-License-Identifier: BSD-3-Clause
"""Rewrites the fragmented or overwritten slices of a chunk as one."""

import asyncio
import contextlib

from gateway.fs import layout
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.fs.data.backend import DamagedError
from gateway.proto import fs_pb2 as pb

READS_MAX = 8
SLICES_MAX = 128
RECORD_MAX = 64 << 10
"""A writer compacts a chunk itself when its map exceeds one of these."""
EXCESS_MAX = 4
PATIENCE_S = 1.0


class Compactor:
    """Keeps the maps of a file small while it is written. The old slices may be unreadable for the
    moment, so commits wait only briefly, unless a map has grown far too large."""

    def __init__(self, session: MountSession, storage: Storage) -> None:
        self._session = session
        self._storage = storage
        self._running: dict[int, asyncio.Task[None]] = {}

    async def follow(self, inode: pb.Inode, chunk: pb.Chunk) -> None:
        """Takes the result of a commit."""
        excess = max(len(chunk.slices) / SLICES_MAX, chunk.ByteSize() / RECORD_MAX)
        if excess <= 1:
            return
        patience_s = 0.0
        if chunk.index not in self._running:
            self._running[chunk.index] = asyncio.create_task(self._compact(inode, chunk))
            patience_s = 0 if self._storage.remote.problem else PATIENCE_S
        running = self._running[chunk.index]
        await asyncio.wait([running], timeout=None if excess > EXCESS_MAX else patience_s)

    async def _compact(self, inode: pb.Inode, chunk: pb.Chunk) -> None:
        try:
            with contextlib.suppress(OSError, DamagedError):
                await compact(self._session, self._storage, inode, chunk)
        finally:
            del self._running[chunk.index]


async def compact(
    session: MountSession, storage: Storage, inode: pb.Inode, chunk: pb.Chunk
) -> pb.Response:
    """`inode` and `chunk` must be of one reply. Concurrent writes are safe. Raises OSError, and
    DamagedError, also if the slices have been replaced in the meantime."""
    parts = layout.to_compact(chunk)
    if not parts:
        return pb.Response()
    image = bytearray(max(map(layout.end_of, parts)))
    for first in range(0, len(parts), READS_MAX):
        await asyncio.gather(*(_copy(storage, p, image) for p in parts[first : first + READS_MAX]))
    spans = layout.compacted(parts)
    new = await storage.write(b"".join(image[a:b] for a, b in spans), layout.pack(spans))
    request = pb.Compact(
        inode=inode.id,
        truncations=inode.truncations,
        chunk=pb.Chunk(index=chunk.index, slices=[new]),
        replaces=[part.address for part in parts],
    )
    try:
        return await session.change(pb.Request(compact=request))
    except OSError:
        storage.abandon(new)
        raise


async def _copy(storage: Storage, part: pb.Slice, image: bytearray) -> None:
    data = await storage.read(part, 0, part.length)
    for position, length, offset in layout.pieces_of(part):
        image[position : position + length] = data[offset : offset + length]
