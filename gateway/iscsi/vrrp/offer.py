# SPDX-License-Identifier: BSD-3-Clause
"""What the gateway asks of copygate-portal. Pure.

An initiator can take control of tgtd, which runs as the gateway's user. So nothing but addresses
and numbers passes from the gateway to keepalived's configuration.
"""

import ipaddress
import re
from dataclasses import dataclass
from typing import Any

from gateway.iscsi import rules

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
PRIORITY_MAX = 254


@dataclass(frozen=True, slots=True)
class Offer:
    """A floating address that this machine could hold."""

    ip: Address
    source: Address
    """This machine's own address in the subnet."""
    peers: tuple[Address, ...]
    priority: int
    """0: the machine must not hold the address."""
    reason: str
    """Why the priority is low. Only for the log."""
    peer_holds: bool
    held_s: float | None
    stale: tuple[tuple[Address, int], ...]
    """The hosts' ends of connections to earlier holders."""
    doubtful: tuple[tuple[Address, int], ...]
    """The hosts' ends of connections to this machine, while another may be the one that serves."""
    announces: bool
    """This machine serves, and a silent gateway may draw the hosts away."""
    contested: frozenset[Address]
    """The hosts that get an announcement of their own."""


def parse(fields: Any) -> Offer:
    """Raises ValueError, KeyError, TypeError or InvalidArgumentError."""
    kind = type(ipaddress.ip_address(fields["ip"]))

    def address(text: str) -> Address:
        return kind(kind(text).packed)  # without a scope, which can be any text

    def ends(key: str) -> tuple[tuple[Address, int], ...]:
        found = map(rules.parse_portal, fields.get(key, ()))
        return tuple((address(ip), port) for ip, port in found)

    return Offer(
        ip=address(fields["ip"]),
        source=address(fields["source"]),
        peers=tuple(map(address, fields["peers"])),
        priority=min(max(int(fields["priority"]), 0), PRIORITY_MAX),
        reason=re.sub(r"[^ -~]", "?", fields.get("reason", ""))[:200],
        peer_holds=bool(fields["peer_holds"]),
        held_s=None if fields["held_s"] is None else float(fields["held_s"]),
        stale=ends("stale"),
        doubtful=ends("doubtful"),
        announces=bool(fields.get("announces")),
        contested=frozenset(host for host, _ in ends("contested")),
    )
