# SPDX-License-Identifier: BSD-3-Clause
"""Retention rules of snapshots, replicas and backups."""

import re

from gateway.errors import InvalidArgumentError
from gateway.units import MONTH_S, YEAR_S
lazy from gateway.proto.nameserver2_pb2 import SnapshotSchedule

COUNT_MAX = 1000
_UNITS = {"s": 1, "min": 60, "h": 3600, "d": 86_400, "w": 604_800, "mo": MONTH_S, "y": YEAR_S}


def parse_keep(text: str, every_s: int | None = None) -> list[SnapshotSchedule.Keep]:
    """Parses rules such as "24h,7d,6mo". `every_s` is the interval of the schedule, if any.

    A bare "m" means minutes. Raises InvalidArgumentError where it could be meant as months.
    """
    rules = [_split(part.strip()) for part in text.split(",")]
    periods = [_UNITS["min" if unit == "m" else unit] for _, unit in rules]
    for index, (count, unit) in enumerate(rules):
        if unit == "m" and (
            _suggests_months(periods[:index], periods[index + 1 :]) or count * 60 < (every_s or 0)
        ):
            raise InvalidArgumentError(
                f"'{count}m' is ambiguous in the retention rules '{text}'",
                hint=f"write {count}mo for months or {count}min for minutes",
            )
    return [
        SnapshotSchedule.Keep(count=count, periodS=period)
        for (count, _), period in zip(rules, periods, strict=True)
    ]


def format_rule(count: int, period_s: int) -> str:
    """Returns a rule as `parse_keep` takes it: "24h"."""
    unit = next(unit for unit in reversed(_UNITS) if period_s % _UNITS[unit] == 0)
    return f"{count * period_s // _UNITS[unit]}{unit}"


def format_interval(period_s: int) -> str:
    """Returns the interval of a schedule as --every takes it: "12h"."""
    for unit, length in (("w", 604_800), ("d", 86_400), ("h", 3600), ("m", 60)):
        if period_s % length == 0:
            return f"{period_s // length}{unit}"
    return f"{period_s}s"


def _split(rule: str) -> tuple[int, str]:
    match = re.fullmatch(r"(\d{1,9})([a-z]+)", rule, re.ASCII)
    if not match or match[2] not in {*_UNITS, "m"} or not 1 <= int(match[1]) <= COUNT_MAX:
        raise InvalidArgumentError(
            f"'{rule}' is not a valid --keep rule",
            hint=f"use a count from 1 to {COUNT_MAX} and one of the units {', '.join(_UNITS)}, "
            "as in 24h,7d,6mo",
        )
    return int(match[1]), match[2]


def _suggests_months(before: list[int], after: list[int]) -> bool:
    """Whether months would fit between these periods: "7d,3m", "6m,2y" or "6m,4w,7d"."""
    descending = len(set(after)) > 1 and after == sorted(after, reverse=True)
    return max(before, default=0) > 60 or after[:1] == [YEAR_S] or descending
