# SPDX-License-Identifier: BSD-3-Clause
"""The history behind the daily report: faults, capacity and load. Pure. See decision 84.

Records are limited by their number and not by their age, so a wrong clock erases none of them.
"""

from collections.abc import Iterable, Mapping

from gateway.health import faults
from gateway.health.status import Status
from gateway.mds.store import u64
from gateway.mds.store.history import TIMELINE
from gateway.proto.cluster_pb2 import ActivityReport
from gateway.proto.timeline_pb2 import CoverageRecord, FaultRecord, GetTimelineResponse, HourRecord

FAULTS_MAX = 400
ONGOING_MAX = 200
HOURS_MAX = 8 * 24
GAPS_MAX = 50
TEXT_MAX = 400
REPEAT_S = 900
"""A fault that returns within this time continues its record."""
CONFIRM_S = 15
"""During planned work, a fault must last so long. The hand-over of a machine is shorter."""
SILENCE_MAX_S = 60
"""A longer time between two observations is a gap."""

_COVERAGE, _FAULT, _HOUR = TIMELINE + b"c", TIMELINE + b"f", TIMELINE + b"h"
_TOTALS = ("reads", "writes", "read_bytes", "write_bytes", "read_ns", "write_ns")


class Timeline:
    """The records of one term as leader, beginning with those that the store has."""

    def __init__(self, stored: Mapping[bytes, bytes]) -> None:
        self.coverage = CoverageRecord.FromString(stored.get(_COVERAGE, b""))
        self._faults = {
            key: FaultRecord.FromString(stored[key]) for key in stored if key.startswith(_FAULT)
        }
        self._hours = {
            key: HourRecord.FromString(stored[key]) for key in stored if key.startswith(_HOUR)
        }
        self.is_observing = False
        self._seen_s: dict[str, int] = {}

    def records(self) -> dict[bytes, bytes]:
        """What the store should have."""
        found: dict[bytes, CoverageRecord | FaultRecord | HourRecord]
        found = {_COVERAGE: self.coverage, **self._faults, **self._hours}
        return {key: record.SerializeToString(deterministic=True) for key, record in found.items()}

    def describe(self, now_s: int) -> GetTimelineResponse:
        self._rewind(now_s)
        return GetTimelineResponse(
            now_s=now_s,
            coverage=self.coverage,
            faults=self._faults.values(),
            hours=self._hours.values(),
        )

    def observe(self, status: Status, now_s: int) -> bool:
        """Records the state at this time. Returns whether a fault has begun or ended."""
        self._rewind(now_s)
        self._cover(now_s)
        hour = self._hour(now_s)
        for pool in status.pools:
            if pool.state != "unavailable":  # only the leaders of copysets report their data
                hour.used_bytes.setdefault(pool.name, pool.used)
        return self._follow_faults(status, now_s)

    def interrupt(self) -> None:
        """The time until the next observation is a gap, however short it is."""
        self.is_observing = False

    def add_load(self, steps: Iterable[ActivityReport.Step], step_s: int, now_s: int) -> None:
        hour = self._hour(now_s)
        for step in steps:
            hour.measured_s += step_s
            for name in _TOTALS:
                setattr(hour, name, getattr(hour, name) + getattr(step, name))
            hour.peak_iops = max(hour.peak_iops, (step.reads + step.writes) / step_s)
            moved = step.read_bytes + step.write_bytes
            hour.peak_bandwidth = max(hour.peak_bandwidth, moved / step_s)

    def _rewind(self, now_s: int) -> None:
        """After the clock was set back, no event may remain dated in the future."""
        if now_s >= self.coverage.last_s:
            return
        for record in (self.coverage, *self.coverage.gaps, *self._faults.values()):
            for field, value in record.ListFields():
                if field.name.endswith("_s"):
                    setattr(record, field.name, min(value, now_s))

    def _cover(self, now_s: int) -> None:
        coverage = self.coverage
        if not coverage.HasField("first_s"):
            coverage.first_s = now_s
        elif not self.is_observing or now_s - coverage.last_s > SILENCE_MAX_S:
            coverage.gaps.add(began_s=coverage.last_s, ended_s=now_s)
        if len(coverage.gaps) > GAPS_MAX:
            coverage.first_s = coverage.gaps.pop(0).ended_s
        coverage.last_s, self.is_observing = now_s, True

    def _hour(self, now_s: int) -> HourRecord:
        hour = next(reversed(self._hours.values()), None)
        if hour is None or not 0 <= now_s - hour.began_s < 3600:
            hour = self._hours[_next_key(_HOUR, self._hours)] = HourRecord(began_s=now_s)
            if len(self._hours) > HOURS_MAX:
                del self._hours[min(self._hours)]
        return hour

    def _follow_faults(self, status: Status, now_s: int) -> bool:
        found = faults.by_key(status)
        self._seen_s = {key: min(now_s, self._seen_s.get(key, now_s)) for key in found}
        latest = {record.key: record for record in self._faults.values()}
        before = {key for key, record in latest.items() if not record.HasField("ended_s")}
        ongoing = {key for key in before if key in found or faults.is_unchecked(status, key)}
        for key in before - ongoing:
            latest[key].ended_s = now_s
        for key, problem in found.items():
            if key not in ongoing:
                if status.planned and now_s - self._seen_s[key] < CONFIRM_S:
                    continue
                if len(ongoing) >= ONGOING_MAX:
                    self.coverage.omitted_s = now_s
                    continue
                ongoing.add(key)
                latest[key] = self._begin(key, latest.get(key), now_s)
            latest[key].what = problem.what[:TEXT_MAX]
            latest[key].hint = (problem.hint or "")[:TEXT_MAX]
        self._forget_faults()
        return ongoing != before

    def _begin(self, key: str, former: FaultRecord | None, now_s: int) -> FaultRecord:
        if former is not None and now_s - former.ended_s <= REPEAT_S:
            former.occurrences += 1
            former.paused_s += now_s - former.ended_s
            former.ClearField("ended_s")
            return former
        record = FaultRecord(key=key, began_s=now_s, occurrences=1)
        self._faults[_next_key(_FAULT, self._faults)] = record
        return record

    def _forget_faults(self) -> None:
        ended = sorted((r.ended_s, key) for key, r in self._faults.items() if r.HasField("ended_s"))
        for ended_s, key in ended[: max(0, len(self._faults) - FAULTS_MAX)]:
            self.coverage.omitted_s = max(self.coverage.omitted_s, ended_s)
            del self._faults[key]


def _next_key(kind: bytes, keys: Iterable[bytes]) -> bytes:
    return kind + u64(int.from_bytes(max(keys, default=kind)[len(kind) :], "big") + 1)
