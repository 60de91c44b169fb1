# SPDX-License-Identifier: BSD-3-Clause
"""`copygate status`: the cluster at a glance."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import click

from gateway.chunkserver.reports import describe_space
from gateway.cli import advice
from gateway.cli.app import App, pairs, pass_app, table
from gateway.cli.cluster import Cluster, connect
from gateway.proto import cluster_pb2
from gateway.units import format_period, format_size

FAILING = 1
BLOCK = 4096
DAMAGED_SHOWN = 10
MISSED_SHOWN = 5
COLOURS = {"unavailable": "red", "full": "red", "degraded": "yellow"}


def describe_scrub(scrub: Any) -> dict[str, Any]:
    """What a chunkserver said of its scrub, for --json; sizes in bytes."""
    return {
        "rate": scrub.rate,
        "running": scrub.running,
        "request": scrub.request or None,
        "completed_request": scrub.completed_request or None,
        "started": _moment(scrub.started_s),
        "completed": _moment(scrub.completed_s),
        "checked": scrub.checked_blocks * BLOCK,
        "skipped": scrub.skipped_blocks * BLOCK,
        "found": scrub.found_blocks,
        "bad_blocks": scrub.bad_blocks,
        "bad_blocks_more": scrub.bad_blocks_more,
        "bad": [
            {
                "volume": bad.volume or None,
                "volume_id": bad.file_id or None,
                "volume_offset": bad.volume_offset if bad.HasField("volume_offset") else None,
                "chunk": bad.chunk_id,
                "copyset": f"{bad.logical_pool_id}-{bad.copyset_id}",
                "offset": bad.offset if bad.HasField("offset") else None,
                "metadata": not bad.HasField("offset"),
            }
            for bad in scrub.bad
        ],
    }


def _moment(seconds: int) -> str | None:
    return datetime.fromtimestamp(seconds, UTC).isoformat() if seconds else None


def _shown(moment: str | None) -> str:
    return f"{moment[:16].replace('T', ' ')} UTC" if moment else "-"


def describe_program(session: dict[str, Any]) -> str:
    """Who has a volume open, in a few words; CurveBS's clients do not say."""
    if not session["program"]:
        return "unknown"
    return f"{session['program']} (pid {session['pid']}) on {session['host']}"


def _sound(server: dict[str, Any]) -> bool:
    known_bad = server["scrub"] is not None and server["scrub"]["bad_blocks"] > 0
    return bool(server["online"] and not server["disk_error"] and not known_bad)


def _space(space: cluster_pb2.SpaceReport) -> dict[str, Any]:
    shortage = cluster_pb2.SpaceReport.Shortage.Name(space.shortage).lower()
    return {
        "shortage": None if shortage == "none" else shortage,
        "nearly_full": space.nearly_full,
        "room": space.room_bytes,
        "free_inodes": space.free_inodes if space.total_inodes else None,
        "state": describe_space(space),
    }


def _full(server: dict[str, Any]) -> bool:
    return bool(server["space"] and server["space"]["shortage"])


def _missed(schedules: Sequence[Any]) -> list[str]:
    found = [
        f"volume {missed.volume} missed a scheduled snapshot: {missed.reason}"
        for missed in schedules[:MISSED_SHOWN]
    ]
    more = len(schedules) - len(found)
    return [*found, f"{more} more volumes missed a scheduled snapshot"] if more else found


def _warnings(servers: Iterable[dict[str, Any]]) -> list[str]:
    """What is no fault yet."""
    return [
        f"the disk of chunkserver {s['id']} is nearly full: {format_size(s['space']['room'])} left"
        for s in servers
        if s["space"] and s["space"]["nearly_full"] and not s["space"]["shortage"]
    ]


def look(app: App, cluster: Cluster) -> dict[str, Any]:
    """The cluster's state, as far as the addresses that the command was given reach."""
    return describe(cluster.status(), app.grpc_address, cluster.servers())


def _metadata_server(address: str, state: str) -> dict[str, Any]:
    away = state not in {"leads", "follows"}
    return {
        "address": address,
        "state": "away" if away else state,
        "problem": state if away else None,
    }


def describe(status: Any, address: str, servers_seen: Mapping[str, str]) -> dict[str, Any]:
    """The cluster's state for --json; ``servers_seen`` as MdsClient.servers tells."""
    servers = [
        {
            "id": server.id,
            "address": server.address,
            "data": server.data_directory,
            "online": server.online,
            "state": cluster_pb2.ChunkserverStatus.State.Name(server.state).lower(),
            "capacity": server.capacity_bytes,
            "used": server.used_bytes,
            "copysets": server.copysets,
            "leaders": server.leaders,
            "pool": server.pool or None,
            "zone": server.zone,
            "server": server.server or server.address.rpartition(":")[0],
            "retiring": server.retiring,
            "lagging": server.lagging,
            "disk_error": server.disk_error or None,
            "refused": server.refused or None,
            "scrub": describe_scrub(server.scrub) if server.HasField("scrub") else None,
            "space": _space(server.space) if server.HasField("space") else None,
            "last_heartbeat_ms_ago": (
                server.last_heartbeat_ms_ago if server.HasField("last_heartbeat_ms_ago") else None
            ),
        }
        for server in status.chunkservers
    ]
    sessions = [
        {
            "volume": session.volume,
            "session": session.session_id,
            "client": session.client,
            "host": session.process.host or None,
            "program": session.process.program or None,
            "pid": session.process.pid or None,
            "writes": session.writes,
            "opened": _moment(session.opened_s),
            "expires_in_ms": session.expires_in_ms,
        }
        for session in status.sessions
    ]
    summary = {
        "count": status.copysets.copysets,
        "leaderless": status.copysets.leaderless,
        "without_majority": status.copysets.without_majority,
        "degraded": status.copysets.degraded,
        "changing": status.copysets.changing,
        "full": status.copysets.full,
    }
    # One that is empty and retired may be taken away at any time.
    needed = [s for s in servers if s["copysets"] or not s["retiring"]]
    damaged = list(status.damaged_records)
    keepers = {
        "metadata_servers": [_metadata_server(*server) for server in servers_seen.items()],
        "etcd": [{"address": m.address, "problem": m.problem or None} for m in status.etcd],
    }
    whole = not (summary["leaderless"] or summary["degraded"] or status.zones_missing or damaged)
    not_fit = status.not_fit or None
    metadata_full = status.metadata_full or None
    whole = whole and not any(one["problem"] for kind in keepers.values() for one in kind)
    sound = bool(needed) and all(_sound(s) for s in needed) and whole and not not_fit
    data = {
        "healthy": sound and not metadata_full and not any(_full(s) for s in needed),
        "metadata_full": metadata_full,
        "warnings": [*_warnings(needed), *_missed(status.missed_schedules)],
        "not_fit": not_fit,
        "cluster": status.cluster_uuid or None,
        "mds_grpc": address,
        **keepers,
        "version": status.version,
        "volumes": status.volumes,
        "allocated": status.allocated_bytes,
        "replicas": status.replicas,
        "zones_missing": status.zones_missing,
        "copysets": summary,
        "damaged_records": damaged,
        "chunkservers": servers,
        "sessions": sessions,
    }
    data["state"] = advice.severity(data)
    since_s = {
        "unavailable": status.copysets.unavailable_since_s,
        "degraded": status.copysets.degraded_since_s,
    }
    return data | {
        "since": _moment(since_s.get(data["state"], 0)),
        "next": advice.steps(data),
    }


def _state(server: dict[str, Any]) -> str:
    if server["disk_error"]:
        return f"retired: {server['disk_error']}"
    state = "online" if server["online"] else "offline"
    if server["state"] == "unstable":
        state = f"unstable: unreachable for {_silence(server)}"
    if server["retiring"]:
        state += ", retiring" if server["copysets"] else ", retired"
    if server["lagging"]:
        state += f", {server['lagging']} replicas lagging"
    if server["space"] and server["space"]["state"]:
        state += f", {server['space']['state']}"
    scrub = server["scrub"]
    if scrub is None or not scrub["bad_blocks"]:
        return state
    more = " or more" if scrub["bad_blocks_more"] else ""
    return f"{state}, {scrub['bad_blocks']}{more} bad blocks"


def _silence(server: dict[str, Any]) -> str:
    silent_ms = server["last_heartbeat_ms_ago"]
    return "a while" if silent_ms is None else format_period(silent_ms // 1000)


def _copysets(data: dict[str, Any]) -> str:
    if data["zones_missing"]:
        return f"none: chunkservers in {data['zones_missing']} more zones are needed"
    counted = data["copysets"]
    parts = [str(counted["count"])]
    waiting = counted["leaderless"] - counted["without_majority"]
    for number, what in (
        (counted["without_majority"], "without a majority: no IO"),
        (waiting, "without a leader"),
        (counted["degraded"], "with an offline or lagging member"),
        (counted["full"], "full: new data is refused"),
        (counted["changing"], "moving"),
    ):
        if number:
            parts.append(f"{number} {what}")
    if len(parts) > 1:
        parts.append("see: copygate copyset list --unhealthy")
    return "; ".join(parts)


def scrub_state(scrub: dict[str, Any] | None) -> str:
    """The scrub in a few words."""
    if scrub is None:
        return "-"
    if not scrub["rate"]:
        return "off"
    if scrub["running"]:
        return f"running, {format_size(scrub['checked'])}"
    return _shown(scrub["completed"])


def show_bad(scrubs: Iterable[dict[str, Any] | None]) -> None:
    """The bad blocks that are known, for people."""
    rows = [
        (
            bad["volume"] or (f"id {bad['volume_id']}" if bad["volume_id"] else "unknown"),
            "-" if bad["volume_offset"] is None else bad["volume_offset"],
            bad["copyset"],
            bad["chunk"],
            "metadata" if bad["metadata"] else bad["offset"],
        )
        for scrub in scrubs
        if scrub is not None
        for bad in scrub["bad"]
    ]
    if rows:
        click.echo()
        table(("bad block in volume", ">offset", "copyset", ">chunk", ">offset in chunk"), rows, "")


def _place(server: dict[str, Any]) -> str:
    """A unix socket's path says nothing that the folder does not."""
    address = server["address"] or "unknown"
    return str(server["data"]) if address.startswith("unix:") else f"{server['data']}, {address}"


def _show_keepers(data: dict[str, Any]) -> None:
    """Who has the metadata, if it is several."""
    servers = [(s["address"], s["problem"] or s["state"]) for s in data["metadata_servers"]]
    members = [(m["address"], m["problem"] or "online") for m in data["etcd"]]
    table(("metadata server", "state"), servers, "")
    click.echo()
    if members:
        table(("etcd member", "state"), members, "")
        click.echo()


def _show(data: dict[str, Any]) -> None:
    state = advice.headline(data)
    if data["since"]:
        state += f", since {_shown(data['since'])}"
    pairs(
        [
            ("state", click.style(state, fg=COLOURS.get(data["state"]))),
            ("cluster", data["cluster"] or "unknown"),
            ("MDS", f"{data['version']} at {data['mds_grpc']}"),
            ("volumes", f"{data['volumes']}, {format_size(data['allocated'])} allocated"),
            ("replicas", data["replicas"]),
            ("copysets", _copysets(data)),
        ]
    )
    for step in data["next"]:
        click.echo(f"  next: {step}")
    for warning in data["warnings"]:
        click.echo(f"warning: {warning}")
    if data["metadata_full"]:
        click.echo(f"{data['metadata_full'][0].upper()}{data['metadata_full'][1:]}.")
    if data["not_fit"]:
        click.echo(f"{data['not_fit'][0].upper()}{data['not_fit'][1:]}.")
    for record in data["damaged_records"][:DAMAGED_SHOWN]:
        click.echo(f"damaged: the metadata record of {record}")
    if data["damaged_records"]:
        click.echo("to recover the records from the chunkservers, run: copygate mds recover")
    click.echo()
    if len(data["metadata_servers"]) > 1 or data["etcd"]:
        _show_keepers(data)
    servers = data["chunkservers"]
    table(
        ("chunkserver", "state", ">used", ">capacity", ">copysets", ">leaders", "zone"),
        [
            (
                server["id"],
                _state(server),
                format_size(server["used"]),
                format_size(server["capacity"]),
                server["copysets"],
                server["leaders"],
                server["zone"],
            )
            for server in servers
        ],
        "no chunkservers",
    )
    if servers:
        click.echo()
        table(
            ("chunkserver", "last scrub", "data directory and address"),
            [(server["id"], scrub_state(server["scrub"]), _place(server)) for server in servers],
            "",
        )
    for server in data["chunkservers"]:
        if server["refused"]:
            click.echo(
                f"\nthe MDS refused to admit chunkserver {server['id']}: {server['refused']}"
            )
    show_bad(server["scrub"] for server in data["chunkservers"])
    if data["sessions"]:
        click.echo()
        table(
            ("open volume", "program", "client", "writer", "since"),
            [
                (
                    session["volume"],
                    describe_program(session),
                    session["client"],
                    "yes" if session["writes"] else "no",
                    _shown(session["opened"]),
                )
                for session in data["sessions"]
            ],
            "",
        )


@click.command()
@click.option(
    "--check", is_flag=True,
    help="Exit with status 1 unless all chunkservers and copysets are healthy, have no bad blocks "
    "and have space for new data. A nearly full disk (less than 10% free) is only a warning.",
)  # fmt: skip
@pass_app
def status(app: App, check: bool) -> int:
    """Show the status of the cluster.

    The output covers the MDS, the chunkservers, the replicas and the clients that have volumes
    open.
    """
    with connect(app) as cluster:
        data = look(app, cluster)
    app.emit(data, lambda: _show(data))
    return FAILING if check and not data["healthy"] else 0
