# SPDX-License-Identifier: BSD-3-Clause
"""The automatic balancing of replicas and leaders."""

from dataclasses import dataclass

from gateway.base.session import Session
from gateway.proto.cluster_pb2 import PoolStatus, ScheduleResponse
from gateway.units import parse_size


@dataclass(frozen=True, slots=True)
class PoolBalance:
    """How evenly the chunkservers of a pool are loaded."""

    pool: int
    replicas: int
    zones: int
    chunkservers: int
    copysets: int
    copysets_each: tuple[int, int]
    """The minimum and maximum per chunkserver."""
    leaders_each: tuple[int, int]
    """The minimum and maximum per chunkserver."""
    imbalance: float
    """The largest fraction by which a chunkserver's load differs from its fair share."""
    scatter_width: tuple[int, float]
    """The minimum and mean number of peers with which a chunkserver shares copysets."""
    name: str = ""
    usage: tuple[float, float] = (0.0, 0.0)
    """The used fractions of the emptiest and the fullest online disk."""


@dataclass(frozen=True, slots=True)
class Balance:
    """The settings of the balancer and the load of each pool."""

    paused: bool
    copy_rate: int | None
    """Bytes per second and disk. None: each chunkserver uses its own setting."""
    transfers: int
    """Leader transfers that this call started."""
    pools: tuple[PoolBalance, ...]


def configure(
    session: Session,
    *,
    paused: bool | None = None,
    copy_rate: int | str | None = None,
    spread_leaders: bool = False,
) -> Balance:
    """Changes the settings that are given, if any, and returns the current balance.

    While `paused`, no replica move starts, not even to replace a lost replica. A `copy_rate` of 0
    restores each chunkserver's own setting. `spread_leaders` balances the leaders immediately.
    """
    rate = parse_size(copy_rate) if isinstance(copy_rate, str) else copy_rate
    reply = session.run(
        lambda mds: mds.schedule(
            paused=paused, copy_rate=rate, spread_leaders=spread_leaders, widths=True
        )
    )
    return describe(reply)


def describe(reply: ScheduleResponse) -> Balance:
    """Converts the MDS's report of its schedulers."""
    pools = tuple(map(_pool, reply.pools))
    return Balance(reply.paused, reply.copy_rate or None, reply.transfers, pools)


def _pool(pool: PoolStatus) -> PoolBalance:
    return PoolBalance(
        pool=pool.logical_pool_id,
        replicas=pool.replicas,
        zones=pool.zones,
        chunkservers=pool.chunkservers,
        copysets=pool.copysets,
        copysets_each=(pool.least_copysets, pool.most_copysets),
        leaders_each=(pool.least_leaders, pool.most_leaders),
        imbalance=round(pool.imbalance, 4),
        scatter_width=(pool.least_scatter_width, round(pool.mean_scatter_width, 1)),
        name=pool.name,
        usage=(round(pool.least_usage, 4), round(pool.most_usage, 4)),
    )
