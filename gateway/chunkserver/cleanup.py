# SPDX-License-Identifier: BSD-3-Clause
"""Deletes the chunks that the MDS has given up, and prunes deleted snapshots from chunks.

The reply to a heartbeat names the first of them. If that makes progress, a sweep asks the MDS for
the rest, page by page. The MDS names again whatever fails, to the chunkserver that leads then.
"""

import asyncio
import errno
import logging
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any

from gateway.chunkserver.epochs import Epochs, Raised
from gateway.daemon import background
from gateway.errors import CopygateError, reason_of
from gateway.proto import cluster_pb2 as cl
lazy from gateway.chunkserver.engine_api import Engine
lazy from gateway.client.mds import MdsClient

log = logging.getLogger("gateway.chunkserver")

PARALLEL = 4
"""Deleting a chunk is a durable write: a few at once keep the log's group commit busy."""
HEARTBEAT_DELETIONS = 256
"""New epochs wait for the work of a heartbeat, but not for a sweep or a prune."""
BUSY_FIRST_S, BUSY_LONGEST_S = 0.001, 0.05
"""The pause before a chunk is tried again while the disk prunes another."""


class Cleanup:
    def __init__(self, engine: Engine, mds: MdsClient) -> None:
        self._engine = engine
        self._mds = mds
        self._deleting = asyncio.Semaphore(PARALLEL)
        # IO waits for a chunk that is being pruned, and each further prune would prolong that.
        self._pruning = asyncio.Semaphore(1)
        self._sweeps: dict[str, asyncio.Task[None]] = {}

    async def obey(self, server: int, response: cl.HeartbeatResponse) -> None:
        """Does what the reply to a heartbeat asks for. Raises OSError or CopygateError."""
        if deleted := await self._delete(response.reclaim[:HEARTBEAT_DELETIONS]):
            await self._mds.reclaim_done(
                cl.ReclaimDoneRequest(chunkserver_id=server, chunks=deleted)
            )
            log.info("deleted %d chunks that are no longer in use", len(deleted))
            self._start("delete unused chunks", partial(self._sweep_deletions, server))
        if response.prunes:
            first = partial(self._prune_first, server, response.prunes)
            self._start("begin to prune deleted snapshots", first)

    async def stop(self) -> None:
        while self._sweeps:
            await background.stop(self._sweeps.popitem()[1])

    def _start(self, what: str, sweep: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def run() -> None:
            try:
                await sweep()
            except (OSError, CopygateError) as error:
                log.warning("cannot %s now: %s", what, reason_of(error))

        if what not in self._sweeps or self._sweeps[what].done():
            self._sweeps[what] = background.start(run(), f"the task to {what}")

    async def _sweep_from(self, position: bytes) -> cl.Sweep:
        copysets = await asyncio.to_thread(self._engine.copysets)
        led = [one.pool << 32 | one.copyset for one in copysets if one.ready]
        return cl.Sweep(copysets=led, position=position, uuid=self._engine.uuid)

    async def _sweep_deletions(self, server: int) -> None:
        page, count = cl.ReclaimDoneResponse(position=b""), 0
        while page.HasField("position"):
            done = await self._delete(page.chunks)
            count += len(done)
            sweep = await self._sweep_from(page.position)
            request = cl.ReclaimDoneRequest(chunkserver_id=server, chunks=done, sweep=sweep)
            page = await self._mds.call(request)
        if count:
            log.info("deleted %d chunks that are no longer in use", count)

    async def _prune_first(self, server: int, wanted: Iterable[cl.VersionPrune]) -> None:
        if pruned := await self._prune(wanted):
            await self._mds.prune_done(cl.PruneDoneRequest(chunkserver_id=server, done=pruned))
            self._start("prune deleted snapshots", partial(self._sweep_prunes, server))

    async def _sweep_prunes(self, server: int) -> None:
        page = cl.PruneDoneResponse(position=b"")
        while page.HasField("position"):
            done = await self._prune(page.prunes)
            sweep = await self._sweep_from(page.position)
            request = cl.PruneDoneRequest(chunkserver_id=server, done=done, sweep=sweep)
            page = await self._mds.call(request)

    async def _delete(self, chunks: Sequence[cl.ChunkId]) -> list[cl.ChunkId]:
        epochs = sorted({(c.file_id, c.epoch) for c in chunks if c.epoch})
        # In the logs of the copysets that are led here they have to be before the deletions, or a
        # client that is cut off makes a chunk anew; the others' leaders see to theirs.
        if epochs and await Epochs(self._engine).raise_now(epochs) is Raised.NOT_HERE:
            return []

        def delete(chunk: cl.ChunkId) -> None:
            self._engine.reclaim(
                chunk.logical_pool_id, chunk.copyset_id, chunk.chunk_id, **_owner(chunk)
            )

        return await self._do_each(chunks, delete, "delete", self._deleting)

    async def _prune(self, wanted: Iterable[cl.VersionPrune]) -> list[cl.VersionPrune]:
        def prune(one: cl.VersionPrune, chunk: cl.ChunkId) -> None:
            place = chunk.logical_pool_id, chunk.copyset_id, chunk.chunk_id
            self._engine.prune(*place, one.seq_num, one.snapshots, **_owner(chunk))

        found = []
        for one in wanted:
            what = "prune deleted snapshots from"
            if done := await self._do_each(one.chunks, partial(prune, one), what, self._pruning):
                found.append(cl.VersionPrune(seq_num=one.seq_num, chunks=done))
        return found

    async def _do_each(
        self,
        chunks: Iterable[cl.ChunkId],
        act: Callable[[cl.ChunkId], None],
        what: str,
        slots: asyncio.Semaphore,
    ) -> list[cl.ChunkId]:
        """Returns the chunks that are done, which includes those that do not exist."""
        done: list[cl.ChunkId] = []

        async def one(chunk: cl.ChunkId) -> bool:
            async with slots:
                try:
                    await _when_not_busy(partial(act, chunk))
                except (OSError, CopygateError) as error:
                    if getattr(error, "errno", None) != errno.EPERM:
                        reason = reason_of(error)
                        log.warning("cannot %s chunk %d: %s", what, chunk.chunk_id, reason)
                    return False
            done.append(chunk)
            return True

        async def in_copyset(key: tuple[int, int], first: cl.ChunkId, *rest: cl.ChunkId) -> None:
            # Success with the first chunk proves that this replica leads, and so is up to date.
            lacks = await self._lacks(key, rest) if await one(first) else bytes(len(rest))
            done.extend(chunk for chunk, lacked in zip(rest, lacks, strict=True) if lacked)
            left = (chunk for chunk, lacked in zip(rest, lacks, strict=True) if not lacked)
            await asyncio.gather(*map(one, left))

        by_copyset = defaultdict(list)
        for chunk in chunks:
            by_copyset[chunk.logical_pool_id, chunk.copyset_id].append(chunk)
        await asyncio.gather(*(in_copyset(key, *some) for key, some in by_copyset.items()))
        return done

    async def _lacks(self, key: tuple[int, int], chunks: Sequence[cl.ChunkId]) -> bytes:
        try:
            return await asyncio.to_thread(self._engine.lacks, *key, [c.chunk_id for c in chunks])
        except OSError, CopygateError:  # the replica was removed
            return bytes(len(chunks))


async def _when_not_busy(call: Callable[[], None]) -> None:
    pause = BUSY_FIRST_S
    while True:
        try:
            return await asyncio.to_thread(call)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
        await asyncio.sleep(pause)
        pause = min(2 * pause, BUSY_LONGEST_S)


def _owner(chunk: cl.ChunkId) -> dict[str, Any]:
    """Whose a chunk is, as far as it is known."""
    known = chunk.HasField("volume_offset")
    return {"file_id": chunk.file_id, "volume_offset": chunk.volume_offset if known else None}
