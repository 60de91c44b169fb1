# SPDX-License-Identifier: BSD-3-Clause
"""Writes to one chunk that are on their way to the store, and are not committed yet."""

from dataclasses import dataclass

from gateway.fs import late, layout
from gateway.fs.client.uploads import Upload
from gateway.fs.data.backend import Bytes
from gateway.fs.layout import CHUNK, Span
from gateway.proto import fs_pb2 as pb


@dataclass(eq=False)
class Sealed:
    serial: int
    index: int
    held: int
    upload: Upload
    batch: pb.Batch
    after: int | None = None
    """If nobody waits for it, the data version that it follows."""

    def order(self, now_ns: int) -> late.Order:
        return late.order_of(self.batch, self.after, now_ns)

    @property
    def start(self) -> int:
        return self.index * CHUNK + self.upload.pieces[0]

    @property
    def end(self) -> int:
        return self.index * CHUNK + self.upload.pieces[-3] + self.upload.pieces[-2]

    async def read(self, start: int, end: int, hidden: list[Span]) -> list[tuple[int, Bytes]]:
        chunk = pb.Chunk()
        layout.overlay(chunk, pb.Slice(pieces=self.upload.pieces), hidden)
        if not (pieces := [piece for _, piece in layout.locate(chunk, start, end)]):
            return []
        low = pieces[0][2]
        data = await self.upload.read(low, pieces[-1][2] + pieces[-1][1])
        return [(position, data[at - low : at - low + length]) for position, length, at in pieces]
