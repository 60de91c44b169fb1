# SPDX-License-Identifier: BSD-3-Clause
"""Follows the replicas that are behind their leaders from one heartbeat to the next.

Nothing is stored, so after a start all times and rates begin again. Only the event loop changes
this state. It replaces values instead of changing them, so that transactions can read them.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from gateway.mds.copysets.changes import FAR_BEHIND
from gateway.mds.copysets.copysets import chunkserver_of
from gateway.proto import cluster_pb2 as cl

HALTED_MS = 10_000
"""A replica that lacks entries and acknowledges none for this long is not advancing."""
COPY_STALLED_MS = 60_000
"""The same for a state copy, which also spends time on listing and syncing files."""
WINDOW_MS = 60_000
"""Rates are averages over this time."""
_SAMPLE_MS = 1000
_PRELUDE_BYTES = 128 << 10
"""A copy begins with lists and metadata, whose rate says nothing about the time that it needs."""
_GAP_MS = 5000
"""Of a longer time between two reports only this much counts: the reports were missing."""
_SETBACKS = 3
"""One more than two interruptions of a copy can cause."""
_MARGIN = 0.05
"""Rounds whose sizes differ by a smaller fraction count as equal."""
_RECOVERED_MS = 30_000
"""A member that has kept up for this long is not just between two rounds."""


@dataclass(frozen=True, slots=True)
class Rounds:
    """The rounds of a member's state copy. An interrupted attempt counts as a round.

    Every round advances while it runs, so only a comparison of rounds shows whether the copy will
    end. The size of a round is what was sent plus what was left at its last report: the leader's
    estimate at the beginning is too coarse.
    """

    sent_bytes: int = 0
    left_bytes: int = 0
    """Both are of the running round."""
    last_size: int = 0
    best_size: int | None = None
    least_left: int | None = None
    """How close to their end the rounds after the best one came."""
    setbacks: int = 0
    """The rounds since the last gain that were no smaller than their predecessors."""
    gained_ms: int = 0
    late_ms: int = 0
    """When the member was last reported as late."""

    @property
    def is_endless(self) -> bool:
        """Whether the rounds do not shrink. Short rounds vary too much to judge by a few."""
        return self.setbacks >= _SETBACKS and self.late_ms - self.gained_ms >= WINDOW_MS

    def after(self, progress: cl.MemberProgress, now_ms: int) -> Rounds:
        """Takes in a report of a late member."""
        sent, left = progress.sent_bytes, progress.left_bytes
        new = self._end_round(now_ms) if sent < self.sent_bytes else self
        if sent and new.least_left and left < new.least_left - _MARGIN * (sent + left):
            new = replace(new, setbacks=0, gained_ms=now_ms)  # it is past the interruptions
        return replace(new, sent_bytes=sent, left_bytes=left, late_ms=now_ms)

    def _end_round(self, now_ms: int) -> Rounds:
        left = self.left_bytes
        size = self.sent_bytes + left
        if self.best_size is None or size < (1 - _MARGIN) * self.best_size:
            return Rounds(last_size=size, best_size=size, gained_ms=now_ms)
        return replace(
            self,
            last_size=size,
            least_left=left if self.least_left is None else min(left, self.least_left),
            setbacks=self.setbacks + (size >= (1 - _MARGIN) * self.last_size),
        )


@dataclass(slots=True)
class Lag:
    """A member that lacks entries of its leader's log, or needs a copy of the state."""

    chunkserver: int
    progress: cl.MemberProgress
    entries: int
    seen_ms: int
    highest_match: int
    """Also under earlier leaders: a new leader begins at 0."""
    is_late: bool = False
    """It is further behind than a healthy replica is under load."""
    halted_ms: int = 0
    """For how long it has acknowledged no entry."""
    idle_ms: int = 0
    """For how long it has received nothing, although its chunkserver is running."""
    shrinking_ms: int = 0
    """For how long the bytes left have not grown."""
    rounds: Rounds = Rounds()
    """Empty unless it is late."""

    @property
    def is_halted(self) -> bool:
        """Whether it is no help in committing a write."""
        return self.halted_ms >= HALTED_MS

    @property
    def needs_copy(self) -> bool:
        """Whether it copies the state, or waits for its turn to do so."""
        return self.progress.copying or self.progress.HasField("sent_bytes")

    @property
    def left_bytes(self) -> int | None:
        """None if its leader is of a release that does not say."""
        return self.progress.left_bytes if self.progress.HasField("left_bytes") else None


class Rate(NamedTuple):
    """How fast the replicas of one disk catch up, in bytes per second."""

    copied: int
    gained: int
    """By how much the bytes left shrink. Clients' writes make it less than `copied`."""
    is_outpaced: bool = False
    """It has copied without a gain for so long that no single new estimate explains it."""


class _Meter:
    def __init__(self, now_ms: int) -> None:
        self._copied = self._gained = 0
        self._samples = deque([(now_ms, 0, 0)])
        self.seen_ms = self._moved_ms = self._gained_ms = now_ms
        self.rate: Rate | None = None

    def excuse_loss(self, now_ms: int) -> None:
        """A round has ended, so the estimate jumps. `Rounds` judges whether that is a fault."""
        if not (self.rate and self.rate.is_outpaced):
            self._gained_ms = now_ms

    def add(self, copied: int, gained: int, now_ms: int) -> None:
        self._copied += copied
        self._gained += gained
        self.seen_ms, samples = now_ms, self._samples
        if now_ms - samples[-1][0] >= _SAMPLE_MS:
            samples.append((now_ms, self._copied, self._gained))
        while len(samples) > 1 and now_ms - samples[1][0] >= WINDOW_MS:
            samples.popleft()
        began_ms, first_copied, first_gained = samples[0]
        span_ms = now_ms - began_ms
        self._moved_ms = now_ms if copied else self._moved_ms
        if now_ms - self._moved_ms >= HALTED_MS:  # the average would promise an end
            self.rate, self._gained_ms = Rate(0, 0), now_ms
        elif span_ms >= (HALTED_MS if 0 < self._copied < _PRELUDE_BYTES else _SAMPLE_MS):
            if self._gained > first_gained:
                self._gained_ms = now_ms
            self.rate = Rate(
                (self._copied - first_copied) * 1000 // span_ms,
                (self._gained - first_gained) * 1000 // span_ms,
                is_outpaced=now_ms - self._gained_ms > WINDOW_MS + 2 * _GAP_MS,
            )


class Lags:
    """`responds` says whether a chunkserver is sending heartbeats at a given time."""

    def __init__(self, responds: Callable[[int, int], bool]) -> None:
        self._responds = responds
        self._lags: dict[tuple[int, int], Sequence[Lag]] = {}
        self._rounds: dict[tuple[int, int], dict[int, Rounds]] = {}
        self._meters: dict[int, _Meter] = {}
        self._copied_ms: dict[int, int] = {}

    def of(self, place: tuple[int, int]) -> Sequence[Lag]:
        """The members of a copyset that were behind in the last report of its leader."""
        return self._lags.get(place, ())

    def rate(self, chunkserver: int, now_ms: int) -> Rate | None:
        """None until a repair of that disk has been seen for a second."""
        meter = self._meters.get(chunkserver)
        return meter.rate if meter and now_ms - meter.seen_ms < WINDOW_MS else None

    def copied_ms(self, chunkserver: int) -> int:
        """When a state copy to that disk last advanced. Its other copies wait for their turn."""
        return self._copied_ms.get(chunkserver, 0)

    def is_stalled(self, lag: Lag) -> bool:
        """Whether a replica should advance and does not, so that waiting will not help."""
        if not lag.needs_copy or is_unheard(lag):
            return lag.idle_ms >= HALTED_MS
        return min(lag.idle_ms, lag.seen_ms - self.copied_ms(lag.chunkserver)) >= COPY_STALLED_MS

    def hear(
        self,
        place: tuple[int, int],
        report: cl.CopysetReport,
        previous: cl.CopysetReport | None,
        now_ms: int,
    ) -> list[int]:
        """Takes in a leader's report. Returns the chunkservers whose members are late."""
        last_index, before = report.last_index, self._lags.get(place, ())
        behind = [
            member
            for member in report.progress
            if member.match_index < last_index
            or member.copying
            or not member.HasField("heard_ms_ago")
        ]
        if not behind and not before and place not in self._rounds:
            return []
        same_term = previous is not None and previous.term == report.term
        known = {lag.progress.member_id: lag for lag in before}
        lags = []
        for member in behind:
            lag = Lag(
                chunkserver_of(member.member_id),
                member,
                max(0, last_index - member.match_index),
                now_ms,
                member.match_index,
            )
            old = known.pop(member.member_id, None)
            if old is not None:
                self._follow(old, lag, same_term=same_term)
            lag.is_late = _is_late(lag, old, previous, same_term=same_term)
            lags.append(lag)
        for member in report.progress if same_term else ():
            if (old := known.get(member.member_id)) and old.is_late:  # it has caught up
                self._measure(old, old.left_bytes or 0, old.left_bytes or 0, now_ms)
        late = [lag for lag in lags if lag.is_late]
        if late or place in self._rounds:
            self._follow_rounds(place, late, now_ms)
        self._lags[place] = lags
        return [lag.chunkserver for lag in late]

    def _follow_rounds(self, place: tuple[int, int], late: Sequence[Lag], now_ms: int) -> None:
        """The rounds outlast a change of leader, missing reports, and a short time on the log."""
        before = self._rounds.pop(place, {})
        kept = {i: one for i, one in before.items() if now_ms - one.late_ms < _RECOVERED_MS}
        for lag in late:
            member = lag.progress
            rounds = before.get(member.member_id, lag.rounds)
            lag.rounds = kept[member.member_id] = rounds.after(member, now_ms)
        if kept:
            self._rounds[place] = kept

    def _follow(self, old: Lag, lag: Lag, *, same_term: bool) -> None:
        now_ms = lag.seen_ms
        elapsed_ms = min(now_ms - old.seen_ms, _GAP_MS)
        copied, gained = _advance(old, lag) if same_term else (0, 0)
        if gained >= 0:
            lag.shrinking_ms = old.shrinking_ms + elapsed_ms
        elif old.shrinking_ms > WINDOW_MS:  # a new round brings the writes of the whole last one
            gained = gained * WINDOW_MS // old.shrinking_ms
        is_copying = lag.needs_copy and (
            copied > 0 or gained > 0 or (lag.left_bytes is None and not is_unheard(lag))
        )
        if is_copying:
            self._copied_ms[lag.chunkserver] = now_ms
        responds = self._responds(lag.chunkserver, now_ms)
        if lag.highest_match <= old.highest_match:
            lag.highest_match = old.highest_match
            lag.halted_ms = old.halted_ms + elapsed_ms
            is_new_phase = lag.needs_copy != old.needs_copy
            if responds and not (is_copying or is_new_phase):
                lag.idle_ms = old.idle_ms + elapsed_ms
        meter = self._meters.get(lag.chunkserver)
        if meter and lag.progress.sent_bytes < old.progress.sent_bytes:
            meter.excuse_loss(now_ms)
        if old.is_late and responds and lag.left_bytes is not None:
            self._measure(old, copied, gained, now_ms)

    def _measure(self, old: Lag, copied: int, gained: int, now_ms: int) -> None:
        meter = self._meters.get(old.chunkserver)
        if meter is None or now_ms - meter.seen_ms >= WINDOW_MS // 2:
            meter = self._meters[old.chunkserver] = _Meter(old.seen_ms)
        meter.add(copied, gained, now_ms)


def is_unheard(lag: Lag) -> bool:
    """Whether the leader gets no answers from the member."""
    return not lag.progress.HasField("heard_ms_ago") or lag.progress.heard_ms_ago >= HALTED_MS // 2


def _is_late(
    lag: Lag, old: Lag | None, previous: cl.CopysetReport | None, *, same_term: bool
) -> bool:
    if lag.needs_copy or not lag.progress.HasField("heard_ms_ago") or lag.is_halted:
        return True
    if previous is None:
        return lag.entries > FAR_BEHIND
    if not same_term and not lag.progress.match_index:  # a new leader awaits the first answer
        return old is not None and old.is_late
    # Under a heavy load, many entries can be less than the writes of one heartbeat.
    return lag.entries > FAR_BEHIND and lag.progress.match_index < previous.last_index


def _advance(old: Lag, new: Lag) -> tuple[int, int]:
    """The bytes that a member has received between two reports, and by how many it has gained."""
    if old.left_bytes is None or new.left_bytes is None:
        return 0, 0
    if old.needs_copy != new.needs_copy:  # the two estimates cannot be compared
        rest = old.left_bytes if old.needs_copy else 0
        return rest, max(0, rest - new.left_bytes)
    if new.needs_copy:
        copied = new.progress.sent_bytes  # which begins at 0 with each round
        copied -= old.progress.sent_bytes if old.progress.sent_bytes <= copied else 0
        if copied and new.left_bytes <= old.left_bytes:  # the estimate falls only chunk by chunk
            return copied, copied
    elif old.progress.match_index:
        entries = new.progress.match_index - old.progress.match_index
        copied = entries * old.left_bytes // max(1, old.entries)
    else:  # the leader did not know yet how far the member was
        return 0, 0
    return max(0, copied), old.left_bytes - new.left_bytes
