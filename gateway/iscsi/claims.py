# SPDX-License-Identifier: BSD-3-Clause
"""Takes the LUNs of a target with a floating address over when hosts need them (decision 106).

Holding the address is not enough. A gateway that is cut off from the hosts' network holds it too,
and must not take the LUNs from the gateway that the hosts reach.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from gateway.errors import CopygateError
from gateway.iscsi import luns
from gateway.iscsi.target import Target

RETRY_S = 0.5
POLL_S = 0.02
OTHERS_S = 3.0
"""A login waits no longer than this for the other LUNs once one is active."""
WITHHELD_S = 10.0
"""A LUN that hosts have needed for this long is reported as unavailable."""
FORGET_S = 20.0
"""Longer than the pause between a host's attempts to log in."""


@dataclass(slots=True)
class _Claim:
    first_s: float
    last_s: float = -math.inf


class Claims:
    """`holds` says whether this machine has an address, and may take its LUNs now."""

    def __init__(self, targets: Mapping[str, Target], holds: Callable[[str], bool]) -> None:
        self._targets = targets
        self._holds = holds
        self._claims: dict[str, _Claim] = {}
        """By volume."""

    async def await_luns(self, iqn: str) -> None:
        """Returns when a login may continue. The caller limits the wait."""
        deadline = math.inf
        while (target := self._targets.get(iqn)) and time.monotonic() < deadline:
            states = target.states().values()
            if luns.STANDBY not in states and luns.OPENING not in states:
                return
            if luns.ACTIVE in states:
                deadline = min(deadline, time.monotonic() + OTHERS_S)
            await self._claim(target)
            await asyncio.sleep(POLL_S)

    async def run(self) -> None:
        """Serves the hosts that are logged in, for example with a new LUN, until cancelled."""
        while True:
            await asyncio.sleep(RETRY_S)
            floating = [one for one in self._targets.values() if one.wanted.floating]
            await asyncio.gather(*(self._claim(one) for one in floating if one.hosts.connected))
            now_s, standby = time.monotonic(), {v for one in floating for v in one.standby()}
            self._claims = {
                volume: claim
                for volume, claim in self._claims.items()
                if volume in standby and now_s < claim.last_s + FORGET_S
            }
            withheld = {v for v, c in self._claims.items() if c.last_s > c.first_s + WITHHELD_S}
            for target in floating:
                target.withheld = withheld

    async def _claim(self, target: Target) -> None:
        """The MDS refuses the takeover while a client other than a gateway writes the volume."""
        for volume in target.standby():
            now_s = time.monotonic()
            claim = self._claims.get(volume, _Claim(now_s))
            if now_s >= claim.last_s + RETRY_S and self._holds(target.wanted.floating):
                claim.last_s, self._claims[volume] = now_s, claim
                with contextlib.suppress(CopygateError):
                    await target.take_if_free(volume)
