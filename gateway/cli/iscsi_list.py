# SPDX-License-Identifier: BSD-3-Clause
"""Prints `copygate iscsi list` and `copygate iscsi sessions`."""

from collections.abc import Iterable, Sequence

import click

from gateway.cli.app import table
from gateway.units import format_size
lazy from gateway.api.export_connections import ExportConnections, RefusedLogin
lazy from gateway.api.export_state import (
    Export,
    ExportedLun,
    ExportGateway,
    ExportList,
)


def _who(export: Export) -> str:
    """Which initiators may log in to a target."""
    users = " or ".join(export.chap_users)
    chap = f"with the CHAP secret of {users}" if users else None
    names = f"{len(export.acl)} by name" if export.acl else None
    return ", ".join(filter(None, [names, chap])) or "any"


def holders(address: str, gateways: Sequence[ExportGateway]) -> str:
    """Says which gateway has a floating address."""
    names = [one.gateway for one in gateways if one.holds_address]
    if len(names) > 1:
        return (
            f"floating address {address}: CONFLICT between {', '.join(names)}; see copygate status"
        )
    return f"floating address {address}: {f'on {names[0]}' if names else 'on NO gateway'}"


def _state(lun: ExportedLun, gateway: ExportGateway) -> str:
    reported = next((one.state for one in gateway.luns if one.lun == lun.lun), None)
    if reported == "fenced":
        return f"fenced: {lun.active_gateway} has taken over"
    state = (
        "serving" if reported in ("active", "standby") and not _blocks(gateway) else gateway.state
    )
    if gateway.sessions:
        state += f", {gateway.sessions} sessions"
    if reported == "standby" and gateway.holds_address:
        state += ", ready for a login"
    elif reported is not None:
        state += f", {reported}"
    elif gateway.state == "serving" and lun.active_gateway not in (None, gateway.gateway):
        state += ", standby"
    if gateway.reason and (_blocks(gateway) or reported not in ("active", "standby")):
        state += f": {gateway.reason}"
    elif lun.taken_over and reported != "active" and gateway.holds_address is not False:
        state += "; TAKEN OVER (copygate iscsi take)"
    return state


def _blocks(gateway: ExportGateway) -> bool:
    """Whether the target's problem is not just that of another LUN."""
    return bool(gateway.reason) and all(one.state != "unavailable" for one in gateway.luns)


def show(found: ExportList) -> None:
    """A table of logical units, then each target's access and portals."""
    rows = [
        (
            lun.volume,
            lun.lun,
            format_size(lun.size) if lun.size is not None else lun.problem,
            gateway.gateway,
            _state(lun, gateway),
        )
        for export in found.exports
        for lun in export.luns
        for gateway in export.gateways
    ]
    empty = "no exports; to create one, run: copygate iscsi export VOLUME"
    table(("volume", ">LUN", ">size", "gateway", "state"), rows, empty)
    for export in found.exports:
        click.echo(f"\n{export.iqn}\n  allowed initiators: {_who(export)}")
        if shared := [lun.volume for lun in export.luns if lun.shared and not lun.read_only]:
            click.echo(f"  shared by several hosts: {', '.join(shared)}")
        if export.discovery_chap:
            click.echo("  discovery requires CHAP")
        if export.floating:
            click.echo(f"  {holders(export.floating, export.gateways)}")
        for gateway in () if export.floating else export.gateways:
            click.echo(f"  {gateway.gateway}: {', '.join(gateway.portals)}")
    for export in found.exports:
        if export.damaged:
            click.echo(f"The record of {export.iqn} is damaged.")
            click.echo("  To remove it, run: copygate mds recover")
    if found.gateway is None and not found.others_running:
        click.echo("No local gateway is running. To start one, run: copygate iscsi serve")
    elif found.mds_problem is not None:
        click.echo(f"The local gateway cannot reach the MDS: {found.mds_problem}")


def show_connections(found: ExportConnections) -> None:
    """The sessions, reservations and refused logins of one volume."""
    table(
        ("gateway", "initiator", "address", "CHAP account"),
        [(s.gateway, s.initiator, s.address, s.chap_user or "-") for s in found.sessions],
        "no known sessions" if found.unknown else "no initiator is logged in",
    )
    show_outdated(s.initiator for s in found.sessions if s.chap_outdated)
    if found.unknown:
        click.echo(f"gateways whose sessions are not known: {', '.join(found.unknown)}")
    for host in found.hosts:
        if host.outdated:
            click.echo(f"refused until it logs out, as its cache is outdated: {host.initiator}")
        else:
            click.echo(
                f"admitted{'' if host.connected else ', but not connected'}: {host.initiator}"
            )
    click.echo(f"reservation: {found.reservation or 'none'}")
    if found.registrations:
        rows = [(r.initiator, r.key, "yes" if r.holder else "no") for r in found.registrations]
        table(("registered initiator", "key", "holder"), rows, "")
    show_refused(found.refused)


def show_outdated(initiators: Iterable[str]) -> None:
    for initiator in sorted(set(initiators)):
        click.echo(
            f"may be refused at its next login, as its CHAP account has changed: {initiator}"
        )


def show_refused(refused: Sequence[RefusedLogin]) -> None:
    if refused:
        click.echo("recently refused logins:")
        rows = [(r.time, r.iqn, r.initiator, r.address, r.reason) for r in refused]
        table(("time", "target", "initiator", "address", "reason"), rows, "")
