# SPDX-License-Identifier: BSD-3-Clause
"""Which network carries the traffic between two servers, and why not the second one. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass

from gateway.network.obstacles import Obstacle, words
from gateway.proto.network_pb2 import NetworkLinkStatus

NO_REPORT = "no_report"
_ORDER = tuple(Obstacle)


@dataclass(frozen=True, slots=True)
class NetworkLink:
    """The second network between two servers."""

    machines: tuple[str, ...]
    addresses: tuple[str, ...]
    """Their second addresses."""
    in_use: str
    """One of second, lan and unknown."""
    code: str | None = None
    """Why the second network is not in use, such as silent or lan_silent."""
    reason: str | None = None
    hint: str | None = None
    overdue: bool = False
    """That has lasted for long enough to be a fault."""

    @property
    def name(self) -> str:
        return " and ".join(self.machines)


def describe(links: Iterable[NetworkLinkStatus]) -> tuple[NetworkLink, ...]:
    return tuple(map(_link, links))


def _link(link: NetworkLinkStatus) -> NetworkLink:
    names = tuple(end.machine for end in link.ends)
    addresses = tuple(end.second_address for end in link.ends)
    found = [(_known(end.obstacle), end.machine) for end in link.ends if end.obstacle]
    obstacle, machine = min(found, key=lambda one: _ORDER.index(one[0]), default=(None, ""))
    silent = [end.machine for end in link.ends if not end.HasField("obstacle")]
    # A machine that has lost its LAN cannot report, but its peer still hears it.
    if silent and obstacle is not Obstacle.LAN_SILENT:
        reason = f"there is no report from {' or '.join(silent)}"
        hint = f"on {silent[0]}, run: systemctl restart copygate-network copygate-setup"
        in_use = "lan" if found else "unknown"
        return NetworkLink(names, addresses, in_use, NO_REPORT, reason, hint, link.overdue)
    if obstacle is None:
        return NetworkLink(names, addresses, "second")
    reason, hint = words(obstacle, machine, names[machine == names[0]])
    return NetworkLink(names, addresses, "lan", obstacle.value, reason, hint, link.overdue)


def _known(code: str) -> Obstacle:
    """The log of a later release explains its code."""
    return Obstacle(code) if code in Obstacle else Obstacle.SYSTEM
