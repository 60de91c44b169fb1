# SPDX-License-Identifier: BSD-3-Clause
"""Verified IO of one node, in a region of the disk that no other node writes."""

import asyncio
import contextlib
import random
import struct
import time
from collections.abc import AsyncIterator

from support.waiting import eventually
from support.windows.disk import Disk, ReservationConflictError

BLOCK = 4096
_WORKERS = 4
_WORKER_BLOCKS = 64  # few, so that a delayed write would land on newer data
_LENGTHS = (1, 1, 2, 16, 32)  # the last one needs an R2T
REGION = _WORKERS * _WORKER_BLOCKS * BLOCK
_STAMP = struct.Struct(">QQ")


class Workload:
    """Each worker checks a range of its own blocks and then overwrites it.

    A worker stops at a reservation conflict. Any other IO error fails the test.
    """

    def __init__(self, disk: Disk, offset: int, seed: int, *, rest_s: float = 0.005) -> None:
        self.acknowledged = 0
        self.longest_s = 0.0  # that a worker has needed to check and overwrite a range
        self.last_acknowledged_start = 0.0  # when the newest acknowledged write was issued
        self.conflicts = 0
        self._disk = disk
        self._offset = offset
        self._rest_s = rest_s
        self._random = random.Random(seed)
        self._version = 0
        self._allowed = [{0} for _ in range(REGION // BLOCK)]
        self._stopping = False

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        self._stopping = False
        self.conflicts = 0
        async with asyncio.TaskGroup() as tasks:
            for worker in range(_WORKERS):
                tasks.create_task(self._work(worker * _WORKER_BLOCKS))
            yield
            self._stopping = True

    async def progress(self, writes: int = 100) -> None:
        """Waits for that many more acknowledged writes."""
        goal = self.acknowledged + writes
        await eventually(lambda: self.conflicts or self.acknowledged >= goal, "writes", limits=2)
        assert not self.conflicts, "a node that may write got a reservation conflict"

    async def fenced(self, since: float) -> None:
        """Waits until all workers are refused. No write issued after `since` may succeed."""

        def refused() -> bool:
            assert self.last_acknowledged_start < since, "a preempted node has written"
            return self.conflicts == _WORKERS

        await eventually(refused, "reservation conflicts", limits=2)

    async def verify(self, disk: Disk) -> None:
        """Checks the whole region through any node's disk, while the workload is stopped."""
        for first in range(0, REGION // BLOCK, _WORKER_BLOCKS):
            await self._check(disk, range(first, first + _WORKER_BLOCKS))

    async def contents(self, disk: Disk) -> bytes:
        """The whole region, read through any node's disk."""
        return await disk.read(self._offset, REGION)

    def _content(self, block: int, version: int) -> bytes:
        stamp = _STAMP.pack(self._offset + block * BLOCK if version else 0, version)
        return stamp * (BLOCK // _STAMP.size)

    async def _work(self, base: int) -> None:
        try:
            while not self._stopping:
                length = self._random.choice(_LENGTHS)
                first = base + self._random.randrange(_WORKER_BLOCKS - length + 1)
                start = time.monotonic()
                await self._check(self._disk, range(first, first + length))
                await self._write(range(first, first + length))
                self.longest_s = max(self.longest_s, time.monotonic() - start)
                await asyncio.sleep(self._rest_s)
        except ReservationConflictError:
            self.conflicts += 1

    async def _write(self, blocks: range) -> None:
        """A refused write may be on the disk: an earlier attempt may have been executed."""
        self._version += 1
        version, start = self._version, time.monotonic()
        for block in blocks:
            self._allowed[block].add(version)
        data = b"".join(self._content(block, version) for block in blocks)
        await self._disk.write(self._offset + blocks[0] * BLOCK, data)
        for block in blocks:
            self._allowed[block] = {version}
        self.acknowledged += 1
        self.last_acknowledged_start = max(self.last_acknowledged_start, start)

    async def _check(self, disk: Disk, blocks: range) -> None:
        """A block must keep the version that it was once read with."""
        data = await disk.read(self._offset + blocks[0] * BLOCK, len(blocks) * BLOCK)
        for index, block in enumerate(blocks):
            found = data[index * BLOCK : (index + 1) * BLOCK]
            version = _STAMP.unpack_from(found)[1]
            allowed = self._allowed[block]
            assert version in allowed, f"block {block} has write {version}, expected {allowed}"
            assert found == self._content(block, version), f"block {block} is damaged"
            self._allowed[block] = {version}
