# SPDX-License-Identifier: BSD-3-Clause
"""Reports the space of each LUN's pool to tgtd, which warns hosts before the pool is full.

One request to the MDS serves all targets. Every round repeats every report, so a new LUN or a
restarted tgtd needs no special case. The format is in csrc/frontends/tgt/scsi/space.h.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping

from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.health import health
from gateway.health.status import Status
from gateway.iscsi.target import Target
from gateway.records import Volume
from gateway.volumes.space import DEFAULT_POOL

CHECK_S = 5.0
UNKNOWN = "unknown"


async def keep_reporting(
    client: MdsClient, targets: Mapping[str, Target], volumes: Callable[[], Mapping[str, Volume]]
) -> None:
    """Runs until it is cancelled. `volumes` returns the exported volumes that are known."""
    while True:
        await asyncio.sleep(CHECK_S)
        reports = await read(client, volumes())
        await asyncio.gather(*(_send(target, reports) for target in targets.values()))


async def read(client: MdsClient, volumes: Mapping[str, Volume]) -> dict[str, str]:
    """The report for each volume that is in a pool. Empty if the MDS does not respond."""
    pools = {name: volume.pool for name, volume in volumes.items() if volume.link is None}
    if not pools:
        return {}
    try:
        status = health.describe(await client.status(), "", {})
    except CopygateError:
        return {}
    reports = {pool: describe(status, pool) for pool in set(pools.values())}
    return {name: reports[pool] for name, pool in pools.items()}


def describe(status: Status, name: str) -> str:
    """The report for a pool. It is low while `copygate status` warns about one of its disks."""
    pools = {pool.name: pool for pool in status.pools}
    if name not in pools:  # the MDS allocates from the default pool
        name = DEFAULT_POOL
    servers = [s for s in status.chunkservers if s.needed and (s.pool or DEFAULT_POOL) == name]
    is_low = any(s.space and s.space.state for s in servers)
    # After a start of the MDS, a chunkserver is unstable until it has reported its space.
    expected = [s for s in servers if s.online or s.state == "unstable"]
    if not expected or not all(s.space for s in expected):
        return "low" if is_low else UNKNOWN
    level, pool = "low" if is_low else "ok", pools.get(name)
    if pool is None or pool.state == "unavailable":  # only leaders report what they store
        return level
    return f"{level}:{pool.free}:{pool.used}"


async def _send(target: Target, reports: Mapping[str, str]) -> None:
    with contextlib.suppress(CopygateError):  # the next round repeats it
        await target.update_luns(lambda volume: f"space={reports.get(volume, UNKNOWN)}")
