# SPDX-License-Identifier: BSD-3-Clause
"""Finds out which machines of other gateways are silent. VRRP cannot: a standby sends nothing."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Set

from gateway.iscsi import rules

log = logging.getLogger("gateway.iscsi")

INTERVAL_S = 0.5
TIMEOUT_S = 1.2
"""TCP repeats a lost request after a second."""


async def _answers(ip: str) -> bool:
    """The kernel refuses the connection also while the gateway restarts, or is of any release."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            (await asyncio.open_connection(ip, rules.DEFAULT_PORT))[1].close()
    except ConnectionError:
        pass
    except OSError:
        return False
    return True


class Probes:
    def __init__(self) -> None:
        self._silent_s: dict[str, float] = {}

    def silent_since(self, ips: Iterable[str]) -> float | None:
        """The monotonic time at which the last of them fell silent. None if all answer."""
        return max((self._silent_s[ip] for ip in ips if ip in self._silent_s), default=None)

    async def run(self, wanted: Callable[[], Set[str]]) -> None:
        """Probes the wanted addresses until it is cancelled."""
        while True:
            ips, start_s, before = sorted(wanted()), time.monotonic(), self._silent_s
            found = dict(zip(ips, await asyncio.gather(*map(_answers, ips)), strict=True))
            self._silent_s = {ip: before.get(ip, start_s) for ip in ips if not found[ip]}
            for ip in (ip for ip in ips if found[ip] == (ip in before)):
                log.info("the gateway at %s %s", ip, "answers again" if found[ip] else "is silent")
            await asyncio.sleep(INTERVAL_S)
