# SPDX-License-Identifier: BSD-3-Clause
"""Lists the pools of a cluster and changes their number of replicas."""

import builtins
from dataclasses import dataclass, replace
from threading import Event

from gateway import cancellation
from gateway.base.progress import Monitor, NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    DeadlineError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.health import faults, health, pairs
from gateway.health.status import Pool
from gateway.proto import pools_pb2
from gateway.redundancy import REPLICAS_MAX, two_replicas_warning

POLL_S = 0.5


@dataclass(frozen=True, slots=True)
class ReplicaChange:
    """The result of Pools.set_replicas()."""

    pool: str
    previous_replicas: int
    replicas: int
    complete: bool
    """Whether every copyset has the new number of replicas."""
    warnings: tuple[str, ...]
    min_replicas: int = 0


class Pools:
    """The pools of a cluster."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def list(self) -> builtins.list[Pool]:
        """Returns all pools. The MDS reads every volume's record to add up their sizes."""
        session = self._session
        listed = {report.name: report for report in session.run(lambda mds: mds.list_pools())}
        return [
            replace(pool, volumes=report.volumes, provisioned=report.provisioned_bytes)
            for pool in health.describe_pools(session.status())
            if (report := listed.get(pool.name)) is not None
        ]

    @cancellation.operation
    def set_replicas(
        self,
        pool: str,
        replicas: int,
        *,
        min_replicas: int | None = None,
        allow_fewer: bool = False,
        if_replicas: int | None = None,
        wait: bool = True,
        progress: ProgressCallback | None = None,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> ReplicaChange:
        """Changes a pool's number of replicas while its volumes stay in use.

        The cluster completes the change by itself; `cancel` only ends the wait. Call the method
        again to resume waiting. A lower number deletes copies and needs `allow_fewer`. Raises
        BusyError if the pool lacks the zones or the space, or has another number than
        `if_replicas`; also for a higher minimum while a copyset has only one current replica.

        With two replicas and `min_replicas` 1, either replica continues alone when the other fails.
        """
        if isinstance(replicas, bool) or replicas not in range(1, REPLICAS_MAX + 1):
            raise InvalidArgumentError(
                f"the number of replicas must be between 1 and {REPLICAS_MAX}, not {replicas!r}"
            )
        if not pool:
            raise InvalidArgumentError("the pool name is empty", hint="see: copygate pool list")
        monitor = Monitor(progress, cancel, notice)
        monitor.check()
        if min_replicas is not None:
            self._check_minimum(replicas, min_replicas)
        request = pools_pb2.SetPoolReplicasRequest(
            pool=pool,
            replicas=replicas,
            reduce=allow_fewer,
            if_replicas=if_replicas,
            min_replicas=min_replicas,
        )
        reply = self._session.call(request)
        minimum = reply.min_replicas if replicas == 2 and reply.min_replicas else replicas // 2 + 1
        warnings = tuple(filter(None, [two_replicas_warning(pool, replicas, minimum)]))
        for warning in warnings:
            monitor.notify(f"warning: {warning}")
        now = self._wait(pool, replicas, monitor) if wait else self._look(pool, replicas)[0]
        complete = not _remaining(now)
        for fault, _, _ in pairs.faults(now, ()) if complete else ():
            monitor.notify(f"warning: {fault}")
            warnings += (fault,)
        return ReplicaChange(pool, reply.previous_replicas, replicas, complete, warnings, minimum)

    def _check_minimum(self, replicas: int, minimum: int) -> None:
        if isinstance(minimum, bool) or minimum not in range(1, replicas + 1):
            raise InvalidArgumentError(
                f"the minimum must be between 1 and {replicas} replicas, not {minimum!r}"
            )

    def _wait(self, name: str, replicas: int, monitor: Monitor) -> Pool:
        """Reports progress and each new obstacle until all copysets have the number."""
        reported: set[str] = set()
        total = total_bytes = 0
        while True:
            try:
                pool, obstacles = self._look(name, replicas)
            except UnavailableError, DeadlineError:
                obstacles = ["the metadata server does not respond"]
            else:
                remaining = _remaining(pool)
                total = max(total, remaining)
                total_bytes = max(total_bytes, pool.missing_bytes)
                if total_bytes:
                    monitor.report("copying", total_bytes - pool.missing_bytes, total_bytes)
                if total:
                    monitor.report(f"pool {name}", total - remaining, total, "replicas")
                if not remaining:
                    return pool
            for obstacle in obstacles:
                if obstacle not in reported:
                    monitor.notify(f"still waiting: {obstacle}")
            reported = set(obstacles)
            monitor.sleep(POLL_S)

    def _look(self, name: str, replicas: int) -> tuple[Pool, builtins.list[str]]:
        """Returns the pool, and what may keep its replicas from being copied or removed."""
        session = self._session
        status = health.describe(session.status(), "", {})
        pool = next((pool for pool in status.pools if pool.name == name), None)
        if pool is None:
            raise NotFoundError(f"the metadata server no longer reports pool {name}")
        if pool.replicas != replicas:
            raise BusyError(
                f"pool {name} was changed to {pool.replicas} replicas in the meantime",
                hint="see: copygate pool list",
            )
        servers = [server for server in status.chunkservers if server.pool == name]
        silent = faults.silent(replace(status, chunkservers=tuple(servers)))
        obstacles = [problem.what for problem in silent]
        obstacles += [
            f"the disk of chunkserver {server.id} is {server.space.state}"
            for server in servers
            if server.space and server.space.state
        ]
        if pool.zones_missing:
            obstacles.append(f"pool {name} is short of zones")
        obstacles += filter(None, (status.not_fit, status.metadata_full, *status.placement_faults))
        if not status.not_fit and session.run(lambda mds: mds.schedule()).paused:
            obstacles.append("replica moves are paused; run: copygate cluster balance --resume")
        return pool, obstacles


def _remaining(pool: Pool) -> int:
    return pool.missing_replicas + pool.surplus_replicas + pool.needing_both
