# SPDX-License-Identifier: BSD-3-Clause
"""The used and the free space of a mount, for `df` and `fallocate`."""

import math
import time

from gateway.fs import layout
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.proto import fs_pb2 as pb

FREE_SPACE_S = 2.0
"""For so long, the free space of the pool or the directory is not measured again."""


class Space:
    def __init__(self, session: MountSession, storage: Storage) -> None:
        self._session = session
        self._remote = storage.remote
        self._free = layout.ADDRESS_MAX
        self._measured_s = -math.inf

    async def measure(self) -> tuple[int, int, int]:
        """Bytes that are used and free, and the number of inodes. The trash counts as used."""
        described = await self._describe()
        linked, trashed = described.totals.linked, described.totals.trashed
        used, free = linked.used + trashed.used, await self._free_in_place(FREE_SPACE_S)
        if capacity := described.file_system.capacity:
            used = max(linked.used, min(used, capacity))  # the excess of the trash is about to go
            free = max(0, min(free, capacity - used))
        return used, free, linked.inodes + trashed.inodes

    async def fits(self, size: int) -> bool:
        """Whether so many bytes could be written, if the trash gave way."""
        described = await self._describe()
        capacity = described.file_system.capacity
        if capacity and size > max(0, capacity - described.totals.linked.used):
            return False
        if size <= await self._free_in_place(FREE_SPACE_S):
            return True
        # In this order, what is freed meanwhile is not missed.
        freeable = (await self._session.call(pb.Request(make_room=pb.MakeRoom()))).offset
        return size <= freeable + await self._free_in_place(0)

    async def _describe(self) -> pb.Description:
        return (await self._session.call(pb.Request(describe=pb.Empty()))).descriptions[0]

    async def _free_in_place(self, age_s: float) -> int:
        if self._measured_s <= time.monotonic() - age_s:
            free = await self._remote.free_bytes()
            self._free, self._measured_s = self._free if free is None else free, time.monotonic()
        return self._free
