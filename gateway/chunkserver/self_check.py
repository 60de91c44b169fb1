# SPDX-License-Identifier: BSD-3-Clause
"""Makes a chunkserver yield its leaderships while new connections to it fail.

Its peers cannot notice an expired certificate or a closed port, because their established
connections keep working. So the chunkserver connects to itself. This does not need the MDS.
"""

import asyncio
import itertools
import logging

from gateway.client.probe import Prober, invalidity
from gateway.rpc.endpoint import parse_endpoint
from gateway.rpc.resolve import is_own
lazy from gateway.chunkserver.engine_api import Engine
lazy from gateway.security.identity import Identity

log = logging.getLogger("gateway.chunkserver")

CHECK_S = 0.5
CHECKS_PER_PROBE = 10


class SelfCheck:
    """Checks the certificate's dates twice a second, and connects every five seconds."""

    def __init__(self, engine: Engine, identity: Identity | None) -> None:
        self._engine = engine
        self._identity = identity
        self.problem: str | None = None
        """Why new connections fail."""

    async def run(self, address: str, number: int, cluster: int) -> None:
        """Runs until it is cancelled. `address` is the one that the chunkserver advertises."""
        endpoint = parse_endpoint(address)
        identity = None if endpoint.is_unix else self._identity
        # An address that is forwarded to this machine often does not work from inside it.
        can_probe = endpoint.is_unix or is_own(endpoint.host)

        async def probe() -> str | None:
            return await Prober(identity).chunkserver(address, number, cluster)

        failure: str | None = None
        for check in itertools.count():
            await asyncio.sleep(CHECK_S)
            invalid = invalidity(identity) if identity is not None else None
            if not invalid and can_probe and check % CHECKS_PER_PROBE == 0:
                failure = await probe() and await probe()  # this process may have been paused
            await self._conclude(address, invalid or failure)

    async def _conclude(self, address: str, problem: str | None) -> None:
        if problem == self.problem:
            return
        await asyncio.to_thread(self._engine.yield_leadership, problem is not None)
        self.problem = problem
        if problem is None:
            log.info("new connections to %s work again", address)
        else:
            log.error("new connections to %s fail; yielding leadership: %s", address, problem)
