# SPDX-License-Identifier: BSD-3-Clause
"""Rewrites the fragmented or overwritten slices of a chunk as one."""

from __future__ import annotations

import asyncio

from gateway.fs import layout
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.proto import fs_pb2 as pb

READS_MAX = 8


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
