# SPDX-License-Identifier: BSD-3-Clause
"""A backup leaves the store to its clients as much as they need.

Where there are any it works and rests in turn. How many requests they got answered in both tells
what they lose by it, wherever it is in their way: at the disk, the processor or the network. If
that is little it hardly rests; else it rests for so long that they keep most of their rate.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from gateway import cancellation
lazy from gateway.core import Volume

LOSS = 0.1
"""Part of their rate that clients may lose."""
QUIET = 50.0
"""With fewer requests a second nobody has a rate to lose."""
SHORT_S = 0.05
LONG_S = 0.5
LONGEST_S = 2.0
"""Where nobody has a rate to lose. To stop and begin again costs as much as 60 ms."""
REST_MAX_S = 2.0
KEPT = 0.8
"""What earlier turns count beside the last one: others disturb the clients, too."""


@dataclass(slots=True)
class _Rate:
    requests: float = 0.0
    seconds: float = 0.0

    def add(self, requests: int, seconds: float) -> None:
        self.requests = KEPT * self.requests + requests
        self.seconds = KEPT * self.seconds + seconds

    @property
    def per_second(self) -> float:
        return self.requests / self.seconds


def is_quiet(requests: int, seconds: float) -> bool:
    """Whether so few were answered that nobody has a rate to lose."""
    return requests <= QUIET * seconds


@dataclass(slots=True)
class Plan:
    """For how long to work and to rest next."""

    work_s: float = SHORT_S
    rest_s: float = SHORT_S
    yields: bool = True
    """One thing after the other, so that a turn is short."""
    is_alone: bool = False
    """There were no clients."""
    _working: _Rate = field(default_factory=_Rate)
    _resting: _Rate = field(default_factory=_Rate)

    def learn(self, working: tuple[int, float], resting: tuple[int, float]) -> None:
        """The clients' requests and the seconds of the last turn."""
        self.is_alone = is_quiet(*resting)
        if self.is_alone:
            self._working, self._resting = _Rate(), _Rate()
            self.yields = False
            self.work_s, self.rest_s = LONGEST_S, SHORT_S / 2
            return
        self._working.add(*working)
        self._resting.add(*resting)
        loss = 1 - self._working.per_second / self._resting.per_second
        self.yields = loss > LOSS
        if self.yields:
            # loss * worked / (worked + rest) is what they lose of all.
            self.work_s = SHORT_S
            self.rest_s = min(max(SHORT_S, working[1] * (loss / LOSS - 1)), REST_MAX_S)
        else:
            self.work_s, self.rest_s = min(2 * self.work_s, LONG_S), SHORT_S


class Turns:
    """For several threads that read ``volume``, a snapshot."""

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self._plan = Plan()
        self._changed = threading.Condition()
        self._under_way = 0
        self._resting = False
        self._place = 0
        self._began = 0.0
        self._served = 0

    @contextmanager
    def work(self, offset: int) -> Iterator[None]:
        """Waits while all rest. ``offset`` is of what is read: whose chunkserver is asked."""
        with self._changed:
            self._changed.wait_for(self._may_begin)
            if not self._began:
                cancellation.check()
                self._look(offset)
            self._under_way += 1
        failed = True
        try:
            cancellation.check()
            yield
            failed = False
        finally:
            with self._changed:
                self._under_way -= 1
                self._resting = self._resting or (not failed and self._is_over(offset))
                is_last = self._resting and not self._under_way
                self._changed.notify()
            if is_last:
                self._rest(None if failed else offset)

    def _look(self, offset: int) -> None:
        """Before it works at all: if nobody is there it need not begin with a short turn."""
        self._begin(offset)
        time.sleep(SHORT_S / 2)
        seen = self._count()
        if is_quiet(*seen):
            self._plan.learn((0, 0.0), seen)

    def _is_over(self, offset: int) -> bool:
        """Whether to rest now. Where nobody was, and nobody has been served since, nobody is."""
        if time.monotonic() - self._began < self._plan.work_s:
            return False
        if not self._plan.is_alone or self._ask() > self._served:
            return True
        self._begin(offset)
        return False

    def _may_begin(self) -> bool:
        return not self._resting and not (self._plan.yields and self._under_way)

    def _rest(self, offset: int | None) -> None:
        """The next turn begins at ``offset``; None: the store may not answer."""
        try:
            if offset is not None:
                worked = self._count()
                cancellation.sleep(self._plan.rest_s)
                self._plan.learn(worked, self._count())
                self._begin(offset)
        finally:
            with self._changed:
                self._resting = False
                self._changed.notify_all()

    def _begin(self, offset: int) -> None:
        self._place = offset
        self._count()

    def _count(self) -> tuple[int, float]:
        """The clients' requests and the seconds since the last call for the same place."""
        served, now = self._ask(), time.monotonic()
        since = max(0, served - self._served), now - self._began
        self._served, self._began = served, now
        return since

    def _ask(self) -> int:
        """How many requests the place's chunkserver has answered to clients."""
        self._volume.block_status(1, self._place)
        return self._volume.stats().served_requests
