# SPDX-License-Identifier: BSD-3-Clause
"""The conditions of a cluster's volumes, for the status and for lists."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence

from gateway.base.session import Session
from gateway.errors import UnsupportedError
from gateway.health import single_paths
from gateway.health.condition import PROBLEMS, Condition, VolumeCondition, assess
from gateway.health.status import Status
from gateway.proto.conditions_pb2 import ConditionReport, GetConditionsRequest
from gateway.records import PAGE

WARNINGS_SHOWN = 10


def conditions(session: Session, paths: Sequence[str]) -> dict[str, Condition]:
    """By path. Omits what is not a volume, and all volumes of CurveBS."""
    found = {}
    with contextlib.suppress(UnsupportedError):
        for first in range(0, len(paths), PAGE):
            response = session.call(GetConditionsRequest(paths=paths[first : first + PAGE]))
            found.update({facts.volume: assess(facts) for facts in response.volumes})
    return found


def with_problems(report: ConditionReport) -> tuple[VolumeCondition, ...]:
    """The volumes of a report that have a problem, those with faults first.

    A clone that has lost data comes before its parent, because it must be deleted first.
    """
    ordered = sorted(report.volumes, key=lambda facts: (facts.clone_levels, facts.volume))
    assessed = (VolumeCondition(facts.volume, assess(facts)) for facts in ordered)
    found = (one for one in assessed if one.condition.problems)
    return tuple(sorted(found, key=lambda one: one.condition.level != "fault"))


def count(report: ConditionReport, listed: Sequence[VolumeCondition]) -> dict[str, int]:
    """The number of volumes with each problem."""
    counted = Counter(report.unlisted)
    for one in listed:
        counted.update({problem.code for problem in one.condition.problems})
    return {code: counted[code] for code in PROBLEMS}


def warnings(status: Status) -> Iterator[tuple[str, str]]:
    """Yields the first warnings of volumes with their hints, then the number of the others."""
    left, shown = Counter(status.volume_problems), 0
    for one in status.volume_conditions:
        problems = [p for p in one.condition.problems if p.serious or shown < WARNINGS_SHOWN]
        left.subtract({problem.code for problem in problems})
        for problem in problems:
            if not problem.serious:
                shown += 1
                yield problem.what, problem.hint
    for code, number in (+left).items():
        yield f"{number} more volumes: {PROBLEMS[code]}", "see: copygate volume list --recursive"
    yield from single_paths.warnings(status.single_path_exports)
