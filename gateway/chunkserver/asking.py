# SPDX-License-Identifier: BSD-3-Clause
"""Decides which replicas ask the MDS for the grant to continue alone (decision 109).

It runs beside the heartbeats, which can wait for a dead MDS or for a disk that hangs.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Iterable, Sequence

from gateway.chunkserver.reports import LEADER, RETIRED
lazy from gateway.chunkserver.engine_api import Copyset, Engine, Progress

log = logging.getLogger("gateway.chunkserver")

Key = tuple[int, int]
LEADERLESS_S = 1.0
UNSTORED_S = 5.0
"""A disk hangs if it leaves an entry unstored for this long."""
UNFIT_S = 1.0
"""While an entry has waited this long for its own disk, a chunkserver does not ask."""
CHECK_S = 0.5
URGENT_S = 10.0
"""For so long, a request is repeated with each check, and not only with the regular heartbeats."""


class _Waits:
    """For how long each copyset's entries have waited for a disk."""

    def __init__(self) -> None:
        self._marks: dict[Key, tuple[int, float]] = {}

    def update(self, indexes: Iterable[tuple[Key, int, int]], now: float) -> dict[Key, float]:
        """Takes the index that is stored and the one that should be. Returns the seconds."""
        before, self._marks = self._marks, {}
        for key, stored, wanted in indexes:
            if stored < wanted:
                mark = before.get(key)
                self._marks[key] = mark if mark and stored < mark[0] <= wanted else (wanted, now)
        return {key: now - since for key, (_, since) in self._marks.items()}


def _is_pair(copyset: Copyset) -> bool:
    voters = [member.id for member in copyset.members if not member.learner]
    is_sound = copyset.role != RETIRED and not copyset.incomplete
    return is_sound and len(voters) == 2 and copyset.member in voters


def _follower(copyset: Copyset) -> Progress | None:
    voters = (one for one in copyset.progress if not one.learner)
    return next(voters, None) if copyset.role == LEADER else None


class Asking:
    """`wake` sends a heartbeat soon."""

    def __init__(self, engine: Engine, wake: Callable[[], None]) -> None:
        self._engine = engine
        self._wake = wake
        self.is_allowed = False
        """The MDS gives grants in this pool."""
        self._own, self._others = _Waits(), _Waits()
        self._leaderless: dict[Key, float] = {}
        self._successors: dict[Key, int] = {}

    def update(self, copysets: Sequence[Copyset], now: float) -> dict[Key, float]:
        """Returns the replicas that ask, and for how many seconds they have done so."""
        copysets = copysets if self.is_allowed else ()
        pairs = {(c.pool, c.copyset): c for c in copysets if _is_pair(c)}
        followers = {key: one for key, c in pairs.items() if (one := _follower(c))}
        running = (c for c in copysets if c.role != RETIRED and not c.incomplete)
        own = self._own.update(
            (((c.pool, c.copyset), c.durable_index, c.last_index) for c in running), now
        )
        others = self._others.update(
            ((key, one.match, pairs[key].durable_index) for key, one in followers.items()), now
        )
        self._leaderless = {
            key: self._leaderless.get(key, now) for key, c in pairs.items() if not c.leader
        }
        is_overtaken = any(
            own.get(key, 0) >= UNSTORED_S and one.match > pairs[key].durable_index
            for key, one in followers.items()
        )
        self._successors = {key: one.id for key, one in followers.items() if is_overtaken}
        if max(own.values(), default=0) >= UNFIT_S:
            return {}
        asking = {key: now - since - LEADERLESS_S for key, since in self._leaderless.items()}
        asking |= {key: seconds - UNSTORED_S for key, seconds in others.items()}
        return {key: seconds for key, seconds in asking.items() if seconds >= 0}

    async def run(self) -> None:
        """Runs until it is cancelled."""
        is_idle = True
        while True:
            await asyncio.sleep(CHECK_S)
            if not self.is_allowed:
                continue
            copysets = await asyncio.to_thread(self._engine.copysets)
            asking = self.update(copysets, time.monotonic())
            was_idle, is_idle = is_idle, all(one.idle for one in copysets)
            if min(asking.values(), default=URGENT_S) < URGENT_S or (asking and was_idle > is_idle):
                self._wake()
            if self._successors:
                await asyncio.to_thread(self._resign, self._successors)

    def _resign(self, successors: dict[Key, int]) -> None:
        """The successors get no vote from this disk, so they ask for the grant."""
        log.warning("the disk hangs: transferring the leadership of %d copysets", len(successors))
        for (pool, copyset), member in successors.items():
            with contextlib.suppress(OSError):  # the next check repeats it
                self._engine.transfer(pool, copyset, member)
