# SPDX-License-Identifier: BSD-3-Clause
"""What a mount knows of an open file's committed state: its inode and the maps of its chunks."""

import contextlib
from collections.abc import Iterable

from gateway.fs import late
from gateway.fs.client.session import MountSession
from gateway.fs.layout import CHUNK, Span
from gateway.proto import fs_pb2 as pb

FETCH = 16
CACHED_MAX = 1024


class ChunkMaps:
    """The maps are dropped when the inode shows that the content has changed."""

    def __init__(self, session: MountSession, number: int) -> None:
        self.inode = pb.Inode(id=number)
        self._session = session
        self._maps: dict[int, pb.Chunk] = {}

    def learn(self, inode: pb.Inode, chunks: Iterable[pb.Chunk] = ()) -> None:
        """Takes a reply of the service. Replies can arrive out of order."""
        if inode.version > self.inode.version:
            if inode.data_version != self.inode.data_version:
                self._maps.clear()
            self.inode = inode
        if inode.version == self.inode.version:
            if len(self._maps) > CACHED_MAX:
                self._maps.clear()
            self._maps.update((chunk.index, chunk) for chunk in chunks)

    async def take_turn(self) -> None:
        """Waits until this mount may append, and learns where the file ends."""
        wanted = pb.OfInode(inode=self.inode.id)
        while True:
            retry = self._session.expect_retry(self.inode.id)
            with contextlib.suppress(BlockingIOError):
                self.learn((await self._session.call(pb.Request(take_turn=wanted))).inodes[0])
                return
            await self._session.pause(retry)

    async def get(self, index: int) -> pb.Chunk:
        """A map that has all commits that completed before this call."""
        return self._maps.get(index) or await self.fetch(index)

    async def changed(self, index: int, order: late.Order) -> list[Span]:
        """As `late.changed`, if the mount knows of such changes."""
        if order.after >= self.inode.data_version:
            return []
        chunk = await self.get(index)
        return late.changed(self.inode, chunk, order)

    async def fetch(self, index: int) -> pb.Chunk:
        """Asks the service, which also tells the present inode."""
        wanted = pb.ChunkRange(inode=self.inode.id, first=index, count=FETCH)
        response = await self._session.call(pb.Request(read_chunks=wanted))
        inode = response.inodes[0]
        found = {chunk.index: chunk for chunk in response.chunks}
        following = range(index, min(index + FETCH, max(index, inode.size // CHUNK) + 1))
        chunks = [found.get(number) or pb.Chunk(index=number) for number in following]
        self.learn(inode, chunks)
        return chunks[0]
