# SPDX-License-Identifier: BSD-3-Clause
"""The status of a cluster with many volumes beside that of one with few."""

import contextlib
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from gateway.proto.conditions_pb2 import RecordJobRequest
from loads import say
from measure import process_cpu_seconds
from support.stack import Stack
from targets import Target

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.health import health

_COUNTS = (100, 10_000)
_CALLS, _COMMANDS, _CPU_CALLS = 101, 11, 500
_DAY_S = 86_400


class _Cluster(Stack):
    session: Session


def _for_each_volume(count: int, action: Callable[[str], object]) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(action, (f"/vol-{n:05}" for n in range(count))))


def _start(folder: Path, count: int, cleanup: contextlib.ExitStack) -> _Cluster:
    say(f"  status: creating {count:,} volumes")
    stack = cleanup.enter_context(_Cluster(folder / f"status-{count}"))
    stack.session = cleanup.enter_context(stack.new_session())
    _for_each_volume(count, lambda name: Volumes(stack.session).create(name, "1G"))
    return stack


def _record_backups(stack: _Cluster, count: int, *, late: bool) -> None:
    job = {"kind": "backup", "target": "/backups", "max_age_s": _DAY_S, "took_s": 2 * _DAY_S * late}
    _for_each_volume(count, lambda name: stack.session.call(RecordJobRequest(fileName=name, **job)))
    if (found := health.status(stack.session).volume_problems["backup_late"]) != count * late:
        raise RuntimeError(f"the status reports {found} late backups of {count} volumes")


def _ratio(what: str, few_ms: float, many_ms: float) -> Target:
    measured = f"{many_ms:.1f} ms ({_COUNTS[0]}: {few_ms:.1f} ms)"
    return Target(
        f"Status, {_COUNTS[1]:,} volumes, {what}", 2.0, many_ms / few_ms, False, "x", measured
    )


def _median_ms(
    stacks: list[_Cluster], rounds: int, action: Callable[[_Cluster], object]
) -> list[float]:
    times: list[list[float]] = [[] for _ in stacks]
    for _ in range(rounds):
        for stack, found in zip(stacks, times, strict=True):
            start = time.perf_counter()
            action(stack)
            found.append(1000 * (time.perf_counter() - start))
    return [statistics.median(found) for found in times]


def _mds_cpu_ms(stack: _Cluster) -> float:
    before = process_cpu_seconds(stack.mds.pid)
    for _ in range(_CPU_CALLS):
        health.status(stack.session)
    return 1000 * (process_cpu_seconds(stack.mds.pid) - before) / _CPU_CALLS


def measure_status(folder: Path) -> list[Target]:
    """Every volume has a scheduled backup. First all are current, and then all are late."""
    found = []
    with contextlib.ExitStack() as cleanup:
        stacks = [_start(folder, count, cleanup) for count in _COUNTS]
        for late in (False, True):
            for stack, count in zip(stacks, _COUNTS, strict=True):
                _record_backups(stack, count, late=late)
            state = f"backups {'late' if late else 'current'}"
            command = _median_ms(stacks, _COMMANDS, lambda stack: stack.copygate("status"))
            library = _median_ms(stacks, _CALLS, lambda stack: health.status(stack.session))
            found += [
                _ratio(f"{state}, command", *command),
                _ratio(f"{state}, library", *library),
                _ratio(f"{state}, CPU of the MDS", *map(_mds_cpu_ms, stacks)),
            ]
    return found
