# SPDX-License-Identifier: BSD-3-Clause
"""Computes faults, gaps, growth and load from the timeline that the MDS has recorded. Pure."""

from collections.abc import Iterator
from datetime import UTC, datetime

from gateway.health import faults
from gateway.health.activity import latency_us
from gateway.health.status import Pool, Status
from gateway.proto.timeline_pb2 import GetTimelineResponse, HourRecord
from gateway.report.result import Capacity, Fault, Gap, Load

DAY_S = 86_400
TREND_S = 7 * DAY_S
TREND_MIN_S = DAY_S // 2
_HALF_HOUR_S = 1800
_OF_CLIENTS = ("mds ", "route ", "data path")
"""The keys of the faults that the MDS cannot see."""


def moment(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def all_faults(timeline: GetTimelineResponse, status: Status) -> list[Fault]:
    """The faults of the whole timeline. `status` is newer, and decides which of them last."""
    current, found = faults.by_key(status), []
    for record in timeline.faults:
        what, hint = record.what, record.hint or None
        ended_s = record.ended_s if record.HasField("ended_s") else None
        if ended_s is None:
            if problem := current.pop(record.key, None):
                what, hint = problem.what, problem.hint
            elif not (timeline.settling or faults.is_unchecked(status, record.key)):
                ended_s = timeline.now_s
        duration_s = max(0, (ended_s or timeline.now_s) - record.began_s - record.paused_s)
        times = moment(record.began_s), None if ended_s is None else moment(ended_s)
        found.append(Fault(record.key, what, hint, *times, duration_s, record.occurrences))
    if status.planned:  # the timeline decides which faults are more than a hand-over
        current = {key: one for key, one in current.items() if key.startswith(_OF_CLIENTS)}
    found += (Fault(key, problem.what, problem.hint) for key, problem in current.items())
    return sorted(found, key=by_urgency)


def by_urgency(fault: Fault) -> tuple[bool, float]:
    """Sorts the faults that last before the others, and those from the latest."""
    return (True, -fault.ended.timestamp()) if fault.ended else (False, 0)


def gaps(timeline: GetTimelineResponse) -> Iterator[Gap]:
    """Yields the parts of the last day that no MDS has observed."""
    coverage, now_s = timeline.coverage, timeline.now_s
    between = ((gap.began_s, gap.ended_s) for gap in coverage.gaps)
    for began_s, ended_s in ((0, coverage.first_s), *between, (coverage.last_s, now_s)):
        if (first_s := max(began_s, now_s - DAY_S)) < ended_s:
            yield Gap(moment(first_s), moment(ended_s))


def capacity(timeline: GetTimelineResponse, pool: Pool) -> Capacity:
    growth, period_s = _growth(timeline, pool, DAY_S) or (None, None)
    trend, trend_s = _growth(timeline, pool, TREND_S) or (0, 0)
    daily = round(trend * DAY_S / trend_s) if trend_s >= TREND_MIN_S else None
    days_left = pool.free // daily if daily and daily > 0 else None
    return Capacity(
        pool.name, pool.usable, pool.used, pool.free, growth, period_s, daily, days_left, pool.state
    )


def _growth(timeline: GetTimelineResponse, pool: Pool, period_s: int) -> tuple[int, int] | None:
    """The growth since the oldest value of the period, and the age of that value."""
    known = [hour for hour in _hours(timeline, period_s) if pool.name in hour.used_bytes]
    if not known or pool.state == "unavailable":  # it would seem to have shrunk
        return None
    first = min(known, key=lambda hour: hour.began_s)
    return pool.used - first.used_bytes[pool.name], timeline.now_s - first.began_s


def load(timeline: GetTimelineResponse) -> Load | None:
    hours = _hours(timeline, DAY_S)

    def total(name: str) -> float:
        return float(sum(getattr(hour, name) for hour in hours))

    if not (measured_s := int(total("measured_s"))):
        return None
    return Load(
        measured_s=measured_s,
        read_iops=round(total("reads") / measured_s, 2),
        write_iops=round(total("writes") / measured_s, 2),
        read_bandwidth=round(total("read_bytes") / measured_s),
        write_bandwidth=round(total("write_bytes") / measured_s),
        read_latency_us=latency_us(total("read_ns"), total("reads")),
        write_latency_us=latency_us(total("write_ns"), total("writes")),
        peak_iops=round(max(hour.peak_iops for hour in hours), 2),
        peak_bandwidth=round(max(hour.peak_bandwidth for hour in hours)),
    )


def _hours(timeline: GetTimelineResponse, period_s: int) -> list[HourRecord]:
    """The hours that are mostly within the period."""
    now_s = timeline.now_s
    return [hour for hour in timeline.hours if 0 <= now_s - hour.began_s < period_s + _HALF_HOUR_S]
