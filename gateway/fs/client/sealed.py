# SPDX-License-Identifier: BSD-3-Clause
"""Writes to one chunk that are on their way to the store, and are not committed yet."""

from __future__ import annotations

from dataclasses import dataclass

from gateway.fs import late, layout
from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.uploads import Upload
from gateway.fs.data.backend import Bytes
from gateway.fs.layout import CHUNK
from gateway.proto import fs_pb2 as pb


@dataclass(eq=False)
class Sealed:
    serial: int
    index: int
    held: int
    upload: Upload
    after: int | None = None
    """If it is late data, the data version that it follows."""
    is_awaited: bool = False
    """It is late, but its program runs. It prevails where the order of the changes is unknown."""

    @property
    def merged(self) -> bool | None:
        """Selects the changes that hide it, for the functions of `late`."""
        return False if self.is_awaited else None

    @property
    def start(self) -> int:
        return self.index * CHUNK + self.upload.pieces[0]

    @property
    def end(self) -> int:
        return self.index * CHUNK + self.upload.pieces[-3] + self.upload.pieces[-2]

    async def read(self, start: int, end: int, maps: ChunkMaps) -> list[tuple[int, Bytes]]:
        chunk, hidden = pb.Chunk(), []
        if self.after is not None and self.after < maps.inode.data_version:
            committed = await maps.get(self.index)
            hidden = late.changed(maps.inode, committed, self.after, merged=self.merged)
        layout.overlay(chunk, pb.Slice(pieces=self.upload.pieces), hidden)
        if not (pieces := [piece for _, piece in layout.locate(chunk, start, end)]):
            return []
        low = pieces[0][2]
        data = await self.upload.read(low, pieces[-1][2] + pieces[-1][1])
        return [(position, data[at - low : at - low + length]) for position, length, at in pieces]
