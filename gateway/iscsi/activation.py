# SPDX-License-Identifier: BSD-3-Clause
"""Activates a standby LUN whose volume has no writer (decision 71).

The takeover itself succeeds only if no other client writes the volume, which the MDS checks in one
transaction. Two checks before it give a restarting writer time to return, and a live one time to
renew its lease after an outage of the MDS. Of a gateway that the MDS calls silent, the first check
only has to show that this one was not cut off together with it.
"""

import asyncio
import contextlib
import time
from collections.abc import Mapping

from gateway.client._requests import clients_request
from gateway.client.mds import MdsClient
from gateway.errors import CopygateError
from gateway.iscsi.target import Target

CHECK_S = 3.0


async def keep_active(client: MdsClient, targets: Mapping[str, Target]) -> None:
    """Runs until it is cancelled."""
    before: dict[str, bool] = {}
    while True:
        await asyncio.sleep(CHECK_S)
        before = await check(client, targets, before)


async def check(
    client: MdsClient, targets: Mapping[str, Target], before: Mapping[str, bool]
) -> dict[str, bool]:
    """Returns, for the next check, whether each volume that it has not taken had no writer."""
    standby = [(target, volume) for target in targets.values() for volume in target.standby()]
    found = {}
    for target, volume in standby:
        with contextlib.suppress(CopygateError):
            asked_s = time.monotonic()
            reply = await client.call(clients_request(volume, writers=True))
            if time.monotonic() > asked_s + CHECK_S:
                before = {}
            writers = reply.clientInfo
            is_silent = writers and volume in before and all(one.silent for one in writers)
            if not is_silent and (writers or not before.get(volume)):
                found[volume] = not writers
            elif not (await client.info(volume)).partial_rollback:
                await target.take_if_free(volume)
    return found
