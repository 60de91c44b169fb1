# SPDX-License-Identifier: BSD-3-Clause
"""The portals at which the running iSCSI gateways could serve an export."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from gateway.api.export_state import is_running
from gateway.base.session import Session
from gateway.iscsi import rules
from gateway.proto.export_pb2 import ListExportsRequest


@dataclass(frozen=True, slots=True)
class GatewayPortal:
    """An address of a gateway's machine, with the default port."""

    gateway: str
    portal: str | None
    """None: the gateway is of an earlier release, which does not report its addresses."""
    interface: str | None
    local: bool
    """Only the gateway's own machine reaches it."""
    targets: int
    """How many targets use this address already."""


def proposals(session: Session, preferred: str = "") -> list[GatewayPortal]:
    """The best is first: an address that targets use, then the address `preferred`."""
    reply = session.call(ListExportsRequest())
    used = Counter(
        (entry.gateway, rules.parse_portal(portal)[0])
        for export in reply.exports
        for entry in export.record.gateways
        for portal in entry.portals
    )
    ranked = []
    for report in sorted(filter(is_running, reply.gateways), key=lambda one: one.gateway):
        name = report.gateway
        for address in report.addresses:
            portal = rules.format_portal(address.ip, rules.DEFAULT_PORT)
            is_local, targets = rules.is_local_portal(portal), used[name, address.ip]
            found = GatewayPortal(name, portal, address.interface, is_local, targets)
            ranked.append(((is_local, -targets, address.ip != preferred), found))
        if not report.addresses:
            ranked.append(((False, 1, True), GatewayPortal(name, None, None, False, 0)))
    return [found for _, found in sorted(ranked, key=lambda one: one[0])]
