# SPDX-License-Identifier: BSD-3-Clause
"""Finds the problems of a cluster and suggests how to fix each of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta

from gateway.api import advice, balance, health, restore_state
from gateway.api.copysets import Copysets
from gateway.api.results import json_key
from gateway.api.session import Session
from gateway.api.status import Chunkserver, Status
from gateway.units import format_period

SLOW = timedelta(hours=1)
"""A change that takes longer is shown as a problem."""
UNEVEN = 0.05
SHOWN = 10


@dataclass(frozen=True, slots=True)
class Problem:
    """A fault, or a warning if it is not serious."""

    what: str
    hint: str | None = field(default=None, metadata=json_key("mend"))
    serious: bool = True


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a check. A cluster with only warnings is healthy."""

    healthy: bool
    problems: tuple[Problem, ...]


def check(session: Session) -> Report:
    """Checks the metadata servers, chunkservers, copysets and balance."""
    problems = tuple(_problems(session, health.status(session)))
    return Report(not any(problem.serious for problem in problems), problems)


def _problems(session: Session, status: Status) -> Iterator[Problem]:
    if status.not_fit:
        yield Problem(status.not_fit)
    if status.metadata_full:
        yield Problem(status.metadata_full)
    for record in status.damaged_records:
        yield Problem(f"the metadata record of {record} is damaged", "run: copygate mds recover")
    for keeper, problem in advice.keepers_away(status):
        yield Problem(f"{keeper} is unreachable: {problem}")
    if status.zones_missing:
        yield Problem(f"chunkservers in {status.zones_missing} more zones are needed")
    yield from _silent(status.chunkservers)
    for server in status.chunkservers:
        yield from _disk(server)
    if status.copysets.leaderless or status.copysets.degraded or status.copysets.full:
        yield from _copysets(session)
    for restore in status.waiting_restores:
        yield Problem(*restore_state.describe(restore), serious=False)
    yield from _slow_changes(session)
    yield from _balance(session)


def _slow_changes(session: Session) -> Iterator[Problem]:
    changing = Copysets(session).list(changing=True)
    slow = [(c.copyset, c.change) for c in changing if c.change and c.change.age > SLOW]
    for copyset, change in slow[:SHOWN]:
        since = format_period(int(change.age.total_seconds()))
        yield Problem(f"copyset {copyset} has been changing for {since}: {change}")


def _balance(session: Session) -> Iterator[Problem]:
    schedule = balance.describe(session.cluster.schedule())
    if schedule.paused:
        yield Problem(
            "replica moves are paused, so lost replicas are not re-created",
            "run: copygate cluster balance --resume",
            serious=False,
        )
    for pool in schedule.pools:
        if pool.imbalance > UNEVEN:
            yield Problem(
                f"the chunkservers of pool {pool.pool} are unevenly loaded, by up to "
                f"{pool.imbalance:.0%}",
                "balancing is automatic; see: copygate cluster operators",
                serious=False,
            )


def _silent(servers: Iterable[Chunkserver]) -> Iterator[Problem]:
    """Tells a machine that is gone from a single chunkserver."""
    machines = defaultdict(list)
    for server in servers:
        if server.needed:
            machines[server.server].append(server)
    for machine, there in machines.items():
        silent = [s for s in there if not s.online]
        offline = any(s.state == "offline" for s in silent)
        mend = "the replicas are re-created on other chunkservers" if offline else None
        if len(silent) == len(there) > 1:
            yield Problem(f"machine {machine} with {len(there)} chunkservers is unreachable", mend)
            continue
        for server in silent:
            yield Problem(
                f"chunkserver {server.id} ({server.address or 'unknown'}, {server.data}) "
                f"is {server.state}",
                mend or "start the chunkserver; it catches up automatically",
            )


def _disk(server: Chunkserver) -> Iterator[Problem]:
    name = f"chunkserver {server.id}"
    if server.disk_error and server.needed:
        yield Problem(
            f"the disk of {name} ({server.data}) failed: {server.disk_error}",
            "replace the disk; its replicas are re-created on other chunkservers",
        )
    if server.refused and not server.retiring:
        yield Problem(f"the MDS refused to admit {name}: {server.refused}")
    if server.scrub and server.scrub.bad_blocks:
        yield Problem(f"{name} has {server.scrub.bad_blocks} bad blocks", "see: copygate status")
    if server.space and server.space.state:
        yield Problem(
            f"the disk of {name} is {server.space.state}",
            "free space on it, or add chunkservers",
            serious=bool(server.space.shortage),
        )


def _copysets(session: Session) -> Iterator[Problem]:
    found = [c for c in Copysets(session).list() if c.state != "healthy"]
    for copyset in found[:SHOWN]:
        stuck = copyset.state == "no majority"
        yield Problem(
            f"copyset {copyset.copyset}: {copyset.state}",
            f"start its chunkservers, or run: copygate copyset force {copyset.copyset}"
            if stuck
            else f"see: copygate copyset show {copyset.copyset}",
        )
    if len(found) > SHOWN:
        yield Problem(
            f"and {len(found) - SHOWN} more copysets", "see: copygate copyset list --unhealthy"
        )
