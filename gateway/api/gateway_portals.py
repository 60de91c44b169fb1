# SPDX-License-Identifier: BSD-3-Clause
"""The portals at which the running iSCSI gateways could serve an export."""

from collections import Counter
from dataclasses import dataclass

from gateway.api.export_state import is_running
from gateway.base.session import Session
from gateway.iscsi import floating, rules
from gateway.iscsi.all_gateways import Choice, Gateways
from gateway.proto.export_pb2 import ListExportsRequest, ListExportsResponse
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.rpc.endpoint import host_of


@dataclass(frozen=True, slots=True)
class GatewayPortal:
    """An address of a gateway's machine, with the default port."""

    gateway: str
    portal: str | None
    """None: the gateway reports no address."""
    interface: str | None
    local: bool
    """Only the gateway's own machine reaches it."""
    targets: int
    """How many targets use this address already."""


def _survey(session: Session) -> ListExportsResponse:
    """Omits floating addresses, which a gateway reports as its own if it does not know them."""
    reply: ListExportsResponse = session.call(ListExportsRequest())
    moving = {floating.ip_of(entry.record) for entry in reply.exports}
    for report in reply.gateways:
        for address in [one for one in report.addresses if one.ip in moving]:
            report.addresses.remove(address)
    return reply


def proposals(session: Session, preferred: str = "") -> list[GatewayPortal]:
    """The best is first: an address that targets use, then the address `preferred`."""
    reply = _survey(session)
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


def of_cluster(session: Session) -> Gateways:
    """Prefers the network in which this client reaches the metadata servers."""
    reply = _survey(session)
    return Gateways(
        running=filter(is_running, reply.gateways),
        stopped=(one.gateway for one in reply.gateways if not is_running(one)),
        records=[entry.record for entry in reply.exports],
        preferred=map(host_of, session.grpc_address.split(",")),
    )


def networks(session: Session, target: ExportRecord | None = None) -> list[Choice]:
    """The networks in which the target, or a new one, would gain several paths, the best first."""
    found: list[Choice] = []
    for choice in of_cluster(session).choices(target or ExportRecord()):
        is_new = not any(choice.portals.items() <= one.portals.items() for one in found)
        if len(choice.portals) > 1 and is_new:
            found.append(choice)
    return found
