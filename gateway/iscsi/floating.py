# SPDX-License-Identifier: BSD-3-Clause
"""Exports with a floating address: which addresses are valid, and which gateways share one. Pure.

Each gateway of such an export has the same portal and port group (decision 106).
"""

import contextlib
import ipaddress
from collections.abc import Iterable, Sequence

from gateway.errors import ExistsError, InvalidArgumentError, UnavailableError
from gateway.iscsi import rules
from gateway.iscsi.all_gateways import GATEWAYS_MAX, Choice, Interface, Omitted, interfaces_of
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

GROUP = 1
IN_USE = "the address is already in use"
"""Begins the problem that copygate-portal reports if another device has the address."""


def parse(text: str) -> Interface:
    with contextlib.suppress(ValueError):
        found = ipaddress.ip_interface(text.strip())
        ip, network = found.ip, found.network
        is_special = ip.is_loopback or ip.is_multicast or ip.is_link_local or "%" in text
        is_broadcast = ip.version == 4 and ip == network.broadcast_address
        if not (is_special or is_broadcast or ip == network.network_address):
            return found
    raise InvalidArgumentError(
        f"'{text}' is not a valid floating address",
        hint="give an unused address of the gateways' subnet as ADDRESS/BITS, for example "
        "192.0.2.50/24",
    )


def ip_of(record: ExportRecord) -> str:
    """Empty if the export has no floating address."""
    return record.floating.partition("/")[0]


def router_id(ip: str) -> int:
    """The VRRP router ID. It follows from the address, so the gateways need not agree on it."""
    return ipaddress.ip_address(ip).packed[-1] or 255


def members(records: Iterable[ExportRecord], ip: str) -> dict[str, str]:
    """The gateways that serve every export on the address, sorted, with their own addresses."""
    found = [{g.gateway: g.address for g in r.gateways} for r in records if ip_of(r) == ip]
    names = set.intersection(*map(set, found)) if found else ()
    return {name: found[0][name] for name in sorted(names)}


def check_fixed(
    record: ExportRecord, portals: Iterable[str], others: Iterable[ExportRecord]
) -> None:
    """Refuses to set one gateway's portals if a floating address is involved."""
    if record.floating:
        raise InvalidArgumentError(
            f"the target has the floating address {record.floating}, and no other portal",
            hint="to add gateways, repeat --floating; to use fixed portals, unexport it first",
        )
    if taken := rules.machine_addresses(portals).intersection(map(ip_of, others)):
        raise ExistsError(
            f"{min(taken)} is a floating address", hint="to share it, use --floating, not --portal"
        )


def check_holder_remains(new: ExportRecord, records: Iterable[ExportRecord]) -> None:
    """Refuses to remove the last gateway that all exports on an address have."""
    ip = ip_of(new)
    before = [one for one in records if ip and ip_of(one) == ip]
    others = [one for one in before if one.iqn != new.iqn]
    if members(before, ip) and not members([new, *others], ip):
        raise InvalidArgumentError(
            f"no other gateway serves all exports on the floating address {ip}",
            context={"sharing": ", ".join(lun.volume for one in others for lun in one.luns)},
            hint=f"first repeat `iscsi export VOLUME --floating {new.floating}` for each of them",
        )


def choose(
    record: ExportRecord,
    address: Interface,
    records: Sequence[ExportRecord],
    running: Sequence[GatewayReport],
    stopped: Iterable[str],
) -> Choice:
    """The running gateways in the subnet, and those that share the address already."""
    ip = str(address.ip)
    _check_unused(address, [one for one in records if one.iqn != record.iqn], running)
    sharing = (one for one in (*records, record) if ip_of(one) == ip)
    chosen = {g.gateway: g.address for one in sharing for g in one.gateways}
    reasons = dict.fromkeys(stopped, "it is not running")
    for report in sorted(running, key=lambda report: report.gateway):
        name, found = report.gateway, interfaces_of(report)
        own = [str(a.ip) for a in found if a.network == address.network]
        near = [a.network for a in found if address.ip in a.network]
        if near and not own:
            reasons[name] = f"its subnet is {near[0]}, not {address.network}"
        elif not own:
            reasons[name] = f"it has no address in {address.network}"
        elif report.floating.problem:
            reasons[name] = report.floating.problem
        elif chosen.get(name) in own:
            continue
        elif own[0] in chosen.values():
            reasons[name] = f"another gateway has its address {own[0]}"
        elif len({*chosen, name}) > GATEWAYS_MAX:
            reasons[name] = f"a target has at most {GATEWAYS_MAX} gateways"
        else:
            chosen[name] = own[0]
    omitted = tuple(Omitted(*pair) for pair in sorted(reasons.items()) if pair[0] not in chosen)
    if not chosen:
        raise UnavailableError(
            f"no gateway can hold {address}",
            context={one.gateway: one.reason for one in omitted},
            hint="" if omitted else "start copygate-iscsi on each machine",
        )
    portals = (rules.format_portal(ip, rules.DEFAULT_PORT),)
    return Choice(
        str(address.network), dict.fromkeys(chosen, portals), omitted, str(address), chosen
    )


def _check_unused(
    address: Interface, others: Sequence[ExportRecord], running: Iterable[GatewayReport]
) -> None:
    ip = str(address.ip)
    owners = {one.ip: report.gateway for report in running for one in report.addresses}
    for record in others:
        for entry in record.gateways:
            own = [entry.address] if record.floating else rules.machine_addresses(entry.portals)
            owners |= dict.fromkeys(own, entry.gateway)
    if ip in owners and ip not in map(ip_of, others):
        raise ExistsError(
            f"{ip} is an address of the gateway {owners[ip]}",
            hint="choose an address that no machine has",
        )
    for other in (parse(one.floating) for one in others if one.floating):
        is_near = other.ip != address.ip and other.network.overlaps(address.network)
        if is_near and router_id(str(other.ip)) == router_id(ip):
            raise ExistsError(
                f"{ip} would have the same VRRP router ID as the floating address {other.ip}",
                hint="choose an address with another last byte",
            )


def applied(record: ExportRecord, choice: Choice) -> ExportRecord:
    """The record with the chosen address and gateways in place of its own."""
    new = ExportRecord()
    new.CopyFrom(record)
    new.floating = choice.floating
    del new.gateways[:]
    for name, own in sorted(choice.addresses.items()):
        new.gateways.add(gateway=name, group=GROUP, portals=choice.portals[name], address=own)
    return new
