# SPDX-License-Identifier: BSD-3-Clause
"""Retention rules: their units, the ambiguous "m", and which copies they keep."""

from datetime import UTC, datetime, timedelta

import pytest

from gateway.errors import InvalidArgumentError
from gateway.mds.volumes.schedule import expired
from gateway.transfer.replication import obsolete
from gateway.volumes.retention import format_rule, parse_keep


@pytest.mark.parametrize(
    ("rules", "dates"),
    [
        ("4mo", ["2023-12-31", "2024-01-31", "2024-02-29", "2024-03-10"]),
        ("3y", ["2022-12-31", "2023-12-31", "2024-03-10"]),
        ("2d, 2mo", ["2024-02-29", "2024-03-09", "2024-03-10"]),
    ],
)
def test_months_and_years_follow_the_calendar(rules: str, dates: list[str]) -> None:
    end = datetime(2024, 3, 10, 23, 59, 59, tzinfo=UTC)
    times = [end - timedelta(hours=hours) for hours in range(24 * 900)][::-1]
    old = expired([int(time.timestamp()) * 1_000_000 for time in times], parse_keep(rules))
    kept = [f"{time:%F %H}" for index, time in enumerate(times) if index not in old]
    assert kept == [f"{date} 23" for date in dates]


@pytest.mark.parametrize(
    ("rules", "every_s"),
    [("1d,3m", None), ("7d,4w,6m,2y", None), ("6m,2y", None), ("6m,4w,7d", None), ("12m", 86400)],
)
def test_ambiguous_m_is_refused(rules: str, every_s: int | None) -> None:
    with pytest.raises(InvalidArgumentError, match="ambiguous") as refused:
        parse_keep(rules, every_s)
    assert "mo for months" in refused.value.hint


@pytest.mark.parametrize("every_s", [None, 60, 300, 3600])
def test_unambiguous_m_means_minutes(every_s: int | None) -> None:
    assert parse_keep("60m,24h,7d", every_s) == parse_keep("60min,24h,7d", every_s)


@pytest.mark.parametrize("rules", ["", "7", "d", "0d", "1001d", "3M", "3mon", "7d,", "-1d"])
def test_invalid_rule_is_refused(rules: str) -> None:
    with pytest.raises(InvalidArgumentError, match="not a valid"):
        parse_keep(rules)


def test_rules_are_printed_as_they_are_written() -> None:
    text = "7d,30s,60min,24h,4w,12mo,3y"
    assert ",".join(format_rule(rule.count, rule.periodS) for rule in parse_keep(text)) == text


@pytest.mark.parametrize(
    ("older", "deleted"),
    [
        (["a-last"], ["a-last"]),
        (["a-keep"], []),
        (["a-keep", "b-last", "c-last"], ["b-last", "c-last"]),
        (["a-last", "b-keep"], []),  # the run with rules has kept both
        (["a"], ["a"]),  # names of earlier releases
        (["a", "b"], []),
    ],
)
def test_replication_without_rules_deletes_no_history(older: list[str], deleted: list[str]) -> None:
    assert obsolete(older, None) == deleted
