# SPDX-License-Identifier: BSD-3-Clause
"""Activates a standby LUN whose volume has no writer (decision 71).

The takeover itself succeeds only if no client has the volume open for writing, which the MDS
checks in one transaction. Two checks before it give a restarting writer time to return, and a live
one time to renew its lease after an outage of the MDS.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping

from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.iscsi.target import Target

CHECK_S = 4.0


async def keep_active(client: MdsClient, targets: Mapping[str, Target]) -> None:
    """Runs until it is cancelled."""
    free: set[str] = set()
    while True:
        await asyncio.sleep(CHECK_S)
        free = await check(client, targets, free)


async def check(client: MdsClient, targets: Mapping[str, Target], free: set[str]) -> set[str]:
    """Takes the volumes that have no writer and were `free` before. Returns the other free ones."""
    standby = [(target, volume) for target in targets.values() for volume in target.standby()]
    found = set()
    for target, volume in standby:
        with contextlib.suppress(CopygateError):
            if await client.clients(volume, writers=True):
                continue
            if volume not in free:
                found.add(volume)
            elif not (await client.info(volume)).partial_rollback:
                await target.take_if_free(volume)
    return found
