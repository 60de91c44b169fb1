# SPDX-License-Identifier: BSD-3-Clause
"""How many bytes a mount may accept from programs before it commits them.

A mount commits any further write before it answers, so that the write itself can fail.
"""

import asyncio
import contextlib
import copy
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.fs.layout import ADDRESS_MAX
from gateway.fs.service import places
from gateway.fs.service.tree import Tree
from gateway.proto import fs_pb2 as pb

MARGIN = places.HEADROOM_BYTES // 2
"""For other users of a pool or a disk. The trash leaves more free, so it does not slow writes."""
MEASURE_S, IDLE_S = 1.0, 5.0
MOUNT_WAIT_S = 3.0
"""A new mount does not wait longer for a measurement."""
LAG = 4
"""Committed data can be missing from so many measurements."""


def left(tree: Tree) -> int:
    """As far as the capacity and the metadata store limit it."""
    try:
        tree.txn.require_space()
    except CopygateError:
        return 0
    capacity = tree.system.capacity
    return max(0, capacity - tree.totals.linked.used) if capacity else ADDRESS_MAX


@dataclass
class _Place:
    free: int = 0
    """Until it is measured, every write waits for its commit."""
    measured_s: float = -IDLE_S
    committed: deque[int] = field(default_factory=lambda: deque([0], LAG))
    """The bytes since each of the latest measurements."""
    measuring: asyncio.Lock = field(default_factory=asyncio.Lock)


class Rooms:
    """The free space of pools and directories. Used on the event loop."""

    def __init__(self, cluster: Session) -> None:
        self._cluster = cluster
        self._places: dict[str, _Place] = {}
        self._by_name: dict[str, _Place] = {}

    async def measure(self, system: pb.FileSystem, *, is_mounted: bool) -> None:
        if not system.place:  # the record of a new file system does not have it yet
            system = copy.copy(system)
            system.place = await asyncio.to_thread(places.identify, self._cluster, system)
        place = self._by_name[system.name] = self._places.setdefault(system.place, _Place())
        period_s = MEASURE_S if is_mounted else IDLE_S
        async with place.measuring:
            if time.monotonic() >= place.measured_s + period_s:
                place.measured_s = time.monotonic()
                free = await asyncio.to_thread(places.free_bytes, self._cluster, system)
                place.free = place.free if free is None else free
                place.committed.append(0)

    async def prepare_mount(self, system: pb.FileSystem) -> None:
        """Lets the first writes be buffered. The periodic measurement logs failures."""
        with contextlib.suppress(CopygateError, OSError):
            async with asyncio.timeout(MOUNT_WAIT_S):
                await self.measure(system, is_mounted=True)

    def limit(self, name: str, room: int, committed: Sequence[pb.Chunk]) -> int:
        """Counts a commit, and reduces `room` to what the file system's place can take."""
        if (place := self._by_name.get(name)) is None:
            return 0
        place.committed[-1] += sum(part.length for chunk in committed for part in chunk.slices)
        return max(0, min(room, place.free - MARGIN - sum(place.committed)))
