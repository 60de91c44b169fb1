# SPDX-License-Identifier: BSD-3-Clause
"""The placement rules: which disk may receive a replica. Pure.

Commands and schedulers decide through ``Disks.obstacle``. A replica stays in the pool of its
copyset, shares no zone with another member, and leaves a part of its disk free.
"""

import enum
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from gateway.mds.copysets.pool import POOL_ID

HEADROOM = 0.05
"""The part of a disk that a new replica must leave free for the writes of clients."""
USAGE_BAND = 0.08
"""Disks whose used fractions differ by no more than this count as equally full."""


@dataclass(frozen=True, slots=True)
class Chunkserver:
    """One disk. ``used`` and ``room`` are bytes, and anticipate the moves in progress."""

    zone: str
    capacity: int = 1
    online: bool = True
    lost: bool = False
    """Its replicas are to be rebuilt elsewhere."""
    leaving: bool = False
    """It is to be emptied."""
    has_room: bool = True
    """It accepts new data now."""
    pool: int = POOL_ID
    used: int = 0
    room: int = 0
    """For new data. Negative if the replicas that it is copying do not fit."""

    @property
    def takes(self) -> bool:
        """Whether it may get replicas."""
        return self.online and self.has_room and not self.lost and not self.leaving

    @property
    def stays(self) -> bool:
        """Whether it counts when replicas are spread: also one that is silent for a moment, or else
        they would move away and back."""
        return not self.lost and not self.leaving


class Replica(NamedTuple):
    """A replica that needs a disk."""

    pool: int
    size: int
    """In bytes; 0 if it is empty or has not been measured."""
    zones: Collection[str]
    """Of the members that stay in its copyset."""


class Obstacle(enum.Enum):
    """Why a disk may not receive a replica."""

    POOL = enum.auto()
    UNAVAILABLE = enum.auto()
    ZONE = enum.auto()
    SPACE = enum.auto()


class Disks:
    """Chunkservers, and the space that has been promised on them since they were surveyed."""

    def __init__(self, chunkservers: Mapping[int, Chunkserver]) -> None:
        self.chunkservers = chunkservers
        self._arriving: Counter[int] = Counter()
        self._departing: Counter[int] = Counter()

    def obstacle(self, target: int, replica: Replica) -> Obstacle | None:
        """Returns the first rule that forbids the replica on `target`, if there is one."""
        disk = self.chunkservers[target]
        if disk.pool != replica.pool:
            return Obstacle.POOL
        if not disk.online or not disk.stays:
            return Obstacle.UNAVAILABLE
        if disk.zone in replica.zones:
            return Obstacle.ZONE
        if not disk.has_room or replica.size > self.free(target):
            return Obstacle.SPACE
        return None

    def choose(
        self, replica: Replica, candidates: Iterable[int], load: Callable[[int], float]
    ) -> int | None:
        """Returns the emptiest candidate that may receive the replica, and among equally full ones
        that with the least `load`."""
        allowed = (i for i in candidates if self.obstacle(i, replica) is None)
        return min(allowed, key=lambda i: (self.level(i, replica.size), load(i), i), default=None)

    def lacks_space(self, replica: Replica, candidates: Iterable[int]) -> bool:
        """Whether only its free space keeps some candidate from receiving the replica."""
        return any(self.obstacle(i, replica) is Obstacle.SPACE for i in candidates)

    def book(self, source: int, target: int, size: int) -> None:
        """Records a move, so that later decisions count it. Either end may be 0, for none."""
        self._arriving[target] += size
        self._departing[source] += size

    def free(self, chunkserver: int) -> int:
        """The bytes that further replicas may take. Space counts only once it has been released."""
        disk = self.chunkservers[chunkserver]
        return max(0, disk.room - self._arriving[chunkserver] - int(HEADROOM * disk.capacity))

    def usage(self, chunkserver: int, more: int = 0) -> float:
        """The used fraction of a disk after all moves, with `more` bytes added."""
        disk = self.chunkservers[chunkserver]
        moved = self._arriving.get(chunkserver, 0) - self._departing.get(chunkserver, 0)
        return (disk.used + moved + more) / disk.capacity

    def level(self, chunkserver: int, more: int = 0) -> int:
        """The usage in coarse steps, so that a small difference decides nothing."""
        return int(self.usage(chunkserver, more) / USAGE_BAND)
