# SPDX-License-Identifier: BSD-3-Clause
"""How evenly replicas and leaders are spread, for operators."""

from collections.abc import Sequence
from functools import partial

from gateway.mds.copysets import pool, survey
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.schedulers import view
from gateway.mds.schedulers.cluster_map import ClusterMap, fair_loads, imbalance, scatter_width
from gateway.mds.store import Store, Transaction
from gateway.proto import cluster_pb2 as cl

STEP = 20
"""Chunkservers whose copysets are looked at while others wait."""


def pools(table: CopysetTable, liveness: Liveness, now_ms: int) -> list[cl.PoolStatus]:
    """Each pool. To be called where transactions run."""
    disks = survey.chunkservers(table, liveness, now_ms)
    maps = (view.map_of(table, liveness, pool_id, disks) for pool_id in sorted(table.pools))
    return [_pool(table, liveness, cluster, now_ms) for cluster in maps]


def _pool(
    table: CopysetTable, liveness: Liveness, cluster: ClusterMap, now_ms: int
) -> cl.PoolStatus:
    pool_id, staying = cluster.pool, cluster.staying
    online = (liveness.seen[i] for i, disk in staying.items() if disk.online)
    usages = [presence.used_bytes / max(1, presence.capacity_bytes) for presence in online]
    fair = fair_loads(staying, len(cluster.members), cluster.replicas)
    loads = [cluster.load[i] for i in staying] or [0]
    led = liveness.leads(now_ms)
    leads = [len(led[i]) for i in staying if i in led] or [0]
    return cl.PoolStatus(
        logical_pool_id=pool_id,
        replicas=cluster.replicas,
        copysets=len(cluster.members),
        chunkservers=len(staying),
        zones=len({c.zone for c in staying.values()}),
        least_copysets=min(loads),
        most_copysets=max(loads),
        imbalance=imbalance(cluster.load, fair),
        least_leaders=min(leads),
        most_leaders=max(leads),
        name=pool.name_of(table.pools[pool_id]),
        least_usage=min(usages, default=None),
        most_usage=max(usages, default=None),
    )


async def add_widths(store: Store, table: CopysetTable, status: cl.PoolStatus) -> None:
    """Adds the scatter widths, a few at a time: there may be a hundred thousand copysets."""
    present = sorted(table.holders(status.logical_pool_id))
    widths: list[int] = []
    for start in range(0, len(present), STEP):
        some = present[start : start + STEP]
        widths += await store.run(partial(_widths, table, status.logical_pool_id, some))
    if widths:
        status.least_scatter_width = min(widths)
        status.mean_scatter_width = sum(widths) / len(widths)


def _widths(
    table: CopysetTable, pool_id: int, chunkservers: Sequence[int], _: Transaction
) -> list[int]:
    return [scatter_width(table.voters[pool_id], table.held(), i) for i in chunkservers]
