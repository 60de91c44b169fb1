# SPDX-License-Identifier: BSD-3-Clause
"""Decides which faults a recipient has yet to be told about, and when. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from gateway.report.history import by_urgency
from gateway.report.result import Fault

NO_REPORT = "no report"
"""The key of the fault that the cluster cannot be queried."""
OTHER_CLUSTER = "other cluster"
UNSENT_MAX = 200
MAILS_MAX = 3
WINDOW_S = 3600
"""After MAILS_MAX mails about a fault in this time, its changes wait; see `due`."""


@dataclass(slots=True)
class Alerts:
    """The state of one recipient, which lasts from one run of the timer to the next."""

    name: str = ""
    """Of the cluster, for the time when no MDS answers."""
    daily: str = ""
    """Names the last daily report that was sent."""
    ongoing: list[Fault] = field(default_factory=list)
    ended: list[str] | None = None
    """The ended faults that were seen. None until the cluster has answered once."""
    unsent: list[Fault] = field(default_factory=list)
    omitted: int = 0
    """The faults for which `unsent` had no space."""
    mailed_s: dict[str, list[float]] = field(default_factory=dict)
    """By key, the times of the recent mails."""
    announced: list[str] = field(default_factory=list)
    """The keys of the faults that lasted according to their last mail."""
    cluster: str = ""
    """The UUID of the cluster whose faults these are."""

    @classmethod
    def from_json(cls, data: Any) -> Alerts:
        """Raises KeyError, TypeError or ValueError."""
        faults = {name: [*map(_fault, data[name])] for name in ("ongoing", "unsent")}
        return cls(**(data | faults))

    def follow(self, cluster: str | None, name: str) -> None:
        """The faults of another cluster have not ended just because this one lacks them."""
        if self.cluster and cluster and cluster != self.cluster:
            what = f"another cluster answers in place of {self.name}, whose state is unknown"
            self.ongoing, self.ended = [], None
            self.queue([Fault(OTHER_CLUSTER, what, "if that is not intended, check the MDS")])
        self.cluster, self.name = cluster or self.cluster, name

    def observe(self, faults: Sequence[Fault], now: datetime) -> None:
        """Takes all faults that the cluster knows, and queues those that have begun or ended."""
        before = {fault.key: fault for fault in self.ongoing}
        self.ongoing = [
            fault if fault.began else _timed(fault, before.get(fault.key), now)
            for fault in faults
            if not fault.ended
        ]
        ended = {_identity(fault): fault for fault in faults if fault.ended}
        seen = set(ended if self.ended is None else self.ended)
        self.ended = sorted(ended)
        news = [fault for identity, fault in ended.items() if identity not in seen]
        accounted = {fault.key for fault in (*news, *self.ongoing)}
        news += _ended([fault for key, fault in before.items() if key not in accounted], now)
        known = before.keys() - {fault.key for fault in news}
        self.queue([*news, *(fault for fault in self.ongoing if fault.key not in known)])

    def observe_failure(self, fault: Fault, now: datetime) -> Fault:
        """The cluster cannot be queried, so its other faults have not ended as far as is known."""
        former = next((one for one in self.ongoing if one.key == fault.key), None)
        fault = _timed(fault, former, now)
        self.ongoing = [fault, *(one for one in self.ongoing if one is not former)]
        if former is None:
            self.queue([fault])
        return fault

    def due(self, now: datetime) -> list[Fault]:
        """The part of `unsent` to send now.

        A lasting fault never waits while its last mail says that it has ended.
        """
        keys = {
            fault.key
            for fault in self.unsent
            if len(self._recent(fault.key, now)) < MAILS_MAX
            or not (fault.ended or fault.key in self.announced)
        }
        return [fault for fault in self.unsent if fault.key in keys]

    def repeats(self, faults: Sequence[Fault], now: datetime) -> bool:
        """Whether a mail now uses up the limit of one of these faults."""
        return any(len(self._recent(fault.key, now)) >= MAILS_MAX - 1 for fault in faults)

    def mark_sent(self, faults: Sequence[Fault], now: datetime) -> None:
        keys = {fault.key for fault in faults}
        mailed_s = {key: times for key in self.mailed_s if (times := self._recent(key, now))}
        for key in keys:
            mailed_s[key] = [*mailed_s.get(key, ()), now.timestamp()][-MAILS_MAX:]
        lasting = {*self.announced} - keys | {fault.key for fault in faults if not fault.ended}
        self.announced = sorted(lasting & mailed_s.keys())
        self.unsent = [fault for fault in self.unsent if fault.key not in keys]
        self.mailed_s, self.omitted = mailed_s, 0

    def _recent(self, key: str, now: datetime) -> list[float]:
        return [s for s in self.mailed_s.get(key, ()) if 0 <= now.timestamp() - s < WINDOW_S]

    def queue(self, news: Sequence[Fault]) -> None:
        """A fault's newer state replaces the one that waits."""
        keys, records = {f.key for f in news}, {(f.key, f.began) for f in news}
        kept = [
            fault
            for fault in self.unsent
            if ((fault.key, fault.began) not in records if fault.ended else fault.key not in keys)
        ]
        waiting = sorted([*news, *kept], key=by_urgency)
        self.unsent = waiting[:UNSENT_MAX]
        self.omitted += len(waiting) - len(self.unsent)


def _timed(fault: Fault, former: Fault | None, now: datetime) -> Fault:
    """A fault without a record begins when the timer first sees it."""
    began = former.began if former and former.began else now
    return replace(fault, began=began, duration_s=max(0, int((now - began).total_seconds())))


def _ended(faults: Sequence[Fault], now: datetime) -> Iterator[Fault]:
    return (replace(_timed(fault, fault, now), ended=now) for fault in faults)


def _identity(fault: Fault) -> str:
    return f"{fault.began} {fault.occurrences} {fault.key}"


def _fault(data: Any) -> Fault:
    times = {name: data[name] and datetime.fromisoformat(data[name]) for name in ("began", "ended")}
    return Fault(**(data | times))
