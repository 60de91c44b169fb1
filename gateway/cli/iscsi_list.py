# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate iscsi list` shows: records of the MDS, and how the gateway here serves them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from gateway.cli.app import table
from gateway.cli.cluster import Cluster
from gateway.errors import CopygateError, NotFoundError
from gateway.units import format_size

if TYPE_CHECKING:
    from gateway.proto.export_pb2 import ExportEntry, GatewayReport

AWAY_MS = 15_000
"""A gateway reports every 5 s."""


def describe(
    cluster: Cluster,
    entry: ExportEntry,
    here: dict[str, Any] | None,
    reports: Sequence[GatewayReport],
) -> dict[str, Any]:
    record = entry.record
    served = {t["iqn"]: t for t in here["targets"]} if here else {}
    heard = {report.gateway: report for report in reports}
    gateways = []
    for gateway in record.gateways:
        state = _elsewhere(record.iqn, heard.get(gateway.gateway))
        target = served.get(record.iqn)
        if here is not None and gateway.gateway == here["gateway"] and target is not None:
            state["state"] = "serving" if target["serving"] else "not served"
            state["reason"] = target["reason"]
            found = target["sessions"]
            state["sessions"] = None if found is None else len({c["session"] for c in found})
        gateways.append(
            {
                "gateway": gateway.gateway,
                "group": gateway.group,
                "portals": list(gateway.portals),
                **state,
            }
        )
    return {
        "iqn": record.iqn,
        "owner": entry.owner,
        "luns": [_describe_lun(cluster, lun) for lun in record.luns],
        "gateways": gateways,
        "acl": list(record.acl),
        "chap_user": record.chap_user or None,
        "mutual_user": record.mutual_user or None,
        "anyone": record.anyone,
        "damaged": entry.damaged,
    }


def _elsewhere(iqn: str, report: GatewayReport | None) -> dict[str, Any]:
    """How a gateway serves a target, as it told the MDS."""
    state: dict[str, Any] = {
        "state": "gateway not running",
        "reason": None,
        "sessions": None,
    }
    if report is None or report.heard_ms_ago > AWAY_MS:
        return state
    target = next((t for t in report.targets if t.iqn == iqn), None)
    if target is None:
        return state | {"state": "being set up"}
    serving = "serving" if target.serving else "not served"
    return state | {"state": serving, "reason": None if target.serving else target.reason or None}


def _describe_lun(cluster: Cluster, lun: Any) -> dict[str, Any]:
    found: dict[str, Any] = {
        "lun": lun.lun,
        "volume": lun.volume,
        "block_size": lun.block_size or 512,
        "read_only": lun.read_only,
        "size": None,
        "active_gateway": None,
        "taken_over": False,
        "problem": None,
    }
    try:
        volume = cluster.get(lun.volume)
        found["size"] = volume.size
        if lun.read_only:  # every gateway serves it
            return found
        found["active_gateway"], epoch = cluster.active_gateway(lun.volume)
        # Who opens a volume for writing raises its epoch; a gateway that does says so.
        found["taken_over"] = found["active_gateway"] is not None and volume.epoch > epoch
    except NotFoundError:
        found["problem"] = "the volume does not exist"
    except CopygateError as error:
        found["problem"] = str(error)
    return found


def _who(item: dict[str, Any]) -> str:
    """Who may log in to a target."""
    chap = f"with the CHAP secret of {item['chap_user']}" if item["chap_user"] else None
    names = f"{len(item['acl'])} by name" if item["acl"] else None
    return ", ".join(filter(None, [names, chap])) or "any"


def _state(lun: dict[str, Any], gateway: dict[str, Any]) -> str:
    state = str(gateway["state"])
    if gateway["sessions"]:
        state += f", {gateway['sessions']} sessions"
    if gateway["reason"]:
        state += f": {gateway['reason']}"
    elif lun["taken_over"]:
        state += "; TAKEN OVER (copygate iscsi take)"
    elif lun["active_gateway"] not in (None, gateway["gateway"]):
        state += ", standby"
    return state


def show(exports: Sequence[dict[str, Any]], here: dict[str, Any] | None) -> None:
    table(
        ("volume", ">LUN", ">size", "gateway", "state"),
        [
            (
                lun["volume"],
                lun["lun"],
                format_size(lun["size"]) if lun["size"] is not None else lun["problem"],
                gateway["gateway"],
                _state(lun, gateway),
            )
            for item in exports
            for lun in item["luns"]
            for gateway in item["gateways"]
        ],
        "no exports; to create one, run: copygate iscsi export VOLUME",
    )
    for item in exports:
        click.echo(f"\n{item['iqn']}\n  allowed initiators: {_who(item)}")
        for gateway in item["gateways"]:
            click.echo(f"  {gateway['gateway']}: {', '.join(gateway['portals'])}")
    for item in exports:
        if item["damaged"]:
            click.echo(f"The record of {item['iqn']} is damaged.")
            click.echo("  To remove it, run: copygate mds recover")
    if here is None:
        click.echo("No local gateway is running. To start one, run: copygate iscsi serve")
    elif not here["mds"]["reachable"]:
        click.echo(f"The local gateway cannot reach the MDS: {here['mds']['problem']}")
