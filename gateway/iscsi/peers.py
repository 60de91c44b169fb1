# SPDX-License-Identifier: BSD-3-Clause
"""What the other gateways have reported about a floating address. Pure; times are monotonic.

The MDS keeps reports only in memory, and can fail together with the holder. So this remembers them.
"""

import math
from collections.abc import Container
from dataclasses import dataclass

from gateway.proto.export_pb2 import GatewayReport

RESET_S = 10.0
"""For how long the holder tries to reset a connection to another gateway."""
KEPT_S = 30.0
"""A gateway that has lost the address drops its connections without the hosts' knowledge."""
HANDOVER_S = 3.0
"""The previous holder's reports may still claim the address for this long."""
VALID_S = 15.0


@dataclass(slots=True)
class _Connection:
    listed_s: float
    dropped_s: float = math.inf


class Peers:
    def __init__(self, ip: str) -> None:
        self._ip = ip
        self._holding_s: dict[str, float] = {}
        """The gateways whose last report claims the address, with the time of that report."""
        self._serving_s: dict[str, float] = {}
        """Likewise, those that also serve one of its targets."""
        self._connections: dict[tuple[str, str], _Connection] = {}
        """By gateway, and the host's address and port."""

    def hear(self, report: GatewayReport, targets: Container[str], now_s: float) -> None:
        """`targets` has the names of the targets on the address."""
        name, heard_s = report.gateway, now_s - report.heard_ms_ago / 1000
        self._holding_s.pop(name, None)
        self._serving_s.pop(name, None)
        for one in (one for one in report.targets if one.iqn in targets and one.HasField("held_s")):
            self._holding_s[name] = heard_s
            if one.serving:
                self._serving_s[name] = heard_s
        for key, connection in list(self._connections.items()):
            if key[0] == name:
                connection.dropped_s = min(connection.dropped_s, now_s)
            if now_s > connection.dropped_s + KEPT_S:
                del self._connections[key]
        for listed in (one for one in report.floating.connections if one.ip == self._ip):
            self._connections |= {(name, host): _Connection(heard_s) for host in listed.hosts}

    @property
    def has_holder(self) -> bool:
        return bool(self._holding_s)

    def serves(self, since_s: float, now_s: float) -> bool:
        """Whether another gateway has served at the address recently, and after `since_s`."""
        return any(s > max(since_s, now_s - VALID_S) for s in self._serving_s.values())

    def rival(self, held_since_s: float, now_s: float) -> str | None:
        """A gateway that has the address at the same time as this one."""
        since_s = max(held_since_s + HANDOVER_S, now_s - VALID_S)
        return min((name for name, s in self._holding_s.items() if s > since_s), default=None)

    def to_reset(self, held_since_s: float, now_s: float) -> set[str]:
        """The hosts that may still wait on a connection to another gateway."""
        return {
            host
            for (_, host), connection in self._connections.items()
            if now_s < max(held_since_s, connection.listed_s) + RESET_S
        }
