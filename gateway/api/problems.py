# SPDX-License-Identifier: BSD-3-Clause
"""Finds the problems of a cluster and suggests how to fix each of them."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

from gateway.api import balance
from gateway.api.copysets import Copysets
from gateway.base.session import Session
from gateway.health import faults, health, restores, volumes
from gateway.health.faults import Problem
from gateway.health.status import Status
from gateway.units import format_period

SLOW = timedelta(hours=1)
"""A change that takes longer is shown as a warning."""
UNEVEN = 0.05
UNEVEN_USAGE = 0.10
"""The difference between the used fractions of a pool's fullest and emptiest disk."""
SHOWN = 10


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a check. A cluster with only warnings is healthy."""

    healthy: bool
    problems: tuple[Problem, ...]


def check(session: Session) -> Report:
    """Checks the metadata servers, chunkservers, copysets, volumes and balance."""
    status = health.status(session)
    return Report(status.healthy, tuple(_problems(session, status)))


def _problems(session: Session, status: Status) -> Iterator[Problem]:
    yield from faults.find(status)
    if status.copysets.leaderless or status.copysets.degraded:
        yield from _copysets(session)
    yield from warnings(session, status)


def warnings(session: Session, status: Status) -> Iterator[Problem]:
    """Yields the problems that are not faults. Needs the role admin or monitor."""
    waiting = restores.warnings(status.waiting_restores, status.volume_conditions)
    hints = {"; ".join(parts): parts for parts in (*waiting, *volumes.warnings(status))}
    for warning in status.warnings:
        what, hint = hints.get(warning, (warning, None))
        yield Problem(what, hint, serious=False)
    yield from _slow_changes(session)
    yield from _balance(session)


def _slow_changes(session: Session) -> Iterator[Problem]:
    changing = Copysets(session).list(changing=True)
    slow = [(c.copyset, c.change) for c in changing if c.change and c.change.age > SLOW]
    for copyset, change in slow[:SHOWN]:
        since = format_period(int(change.age.total_seconds()))
        yield Problem(f"copyset {copyset} has been changing for {since}: {change}", serious=False)


def _balance(session: Session) -> Iterator[Problem]:
    schedule = balance.describe(session.run(lambda mds: mds.schedule()))
    if schedule.paused:
        yield Problem(
            "replica moves are paused, so lost replicas are not re-created",
            "run: copygate cluster balance --resume",
            serious=False,
        )
    for pool in schedule.pools:
        name, (least, most) = pool.name or pool.pool, pool.usage
        if most - least > UNEVEN_USAGE:
            yield Problem(
                f"the disks of pool {name} are between {least:.0%} and {most:.0%} full",
                "balancing is automatic; see: copygate cluster operators",
                serious=False,
            )
        elif pool.imbalance > UNEVEN:
            yield Problem(
                f"the chunkservers of pool {name} are unevenly loaded, "
                f"by up to {pool.imbalance:.0%}",
                "balancing is automatic; see: copygate cluster operators",
                serious=False,
            )


def _copysets(session: Session) -> Iterator[Problem]:
    found = [c for c in Copysets(session).list() if c.state != "healthy"]
    for copyset in found[:SHOWN]:
        stuck = copyset.state == "no majority"
        yield Problem(
            f"copyset {copyset.copyset}: {copyset.state}",
            "start its chunkservers; if they are lost, see the steps in: copygate status"
            if stuck
            else f"see: copygate copyset show {copyset.copyset}",
        )
    if len(found) > SHOWN:
        yield Problem(
            f"and {len(found) - SHOWN} more copysets", "see: copygate copyset list --unhealthy"
        )
