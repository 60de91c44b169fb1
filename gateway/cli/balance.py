# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster`: what is wrong, what the schedulers do, and how evenly all is spread."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from gateway.cli import advice
from gateway.cli.app import SIZE, App, pairs, pass_app, table
from gateway.cli.cluster import Cluster, connect
from gateway.cli.copyset import describe as describe_copyset
from gateway.cli.copyset import tell_change
from gateway.cli.status import look, status
from gateway.units import format_period, format_size

if TYPE_CHECKING:
    from gateway.proto.cluster_pb2 import ScheduleResponse

FAILING = 1
SLOW = timedelta(hours=1)
"""A change that takes longer is shown as a problem."""
UNEVEN = 0.05
SHOWN = 10


@click.group("cluster")
def cluster() -> None:
    """Check the health and balance of the cluster.

    The cluster heals automatically. It re-creates the replicas of a failed disk on other
    chunkservers immediately, and the replicas of an unreachable chunkserver after 30 minutes (see
    `copygate mds --offline-after`). Replicas and leaders are distributed evenly, according to disk
    capacity.
    """


cluster.add_command(status)


@cluster.command("operators")
@pass_app
def operators(app: App) -> None:
    """List the replica changes in progress.

    The list shows each replica that is being created, moved or removed, and the reason.
    """
    with connect(app) as mds:
        found = [describe_copyset(c) for c in mds.copysets(changing=True)]
    app.emit(
        [{"copyset": c["copyset"], "state": c["state"], **c["change"]} for c in found],
        lambda: table(
            ("copyset", "change", "reason", ">age"),
            [
                (
                    c["copyset"],
                    tell_change(c["change"]),
                    c["change"]["reason"],
                    format_period(int(_age(c["change"]).total_seconds())),
                )
                for c in found
            ],
            "no replica changes in progress",
        ),
    )


def _age(change: dict[str, Any]) -> timedelta:
    return max(timedelta(0), datetime.now(UTC) - datetime.fromisoformat(change["asked"]))


@cluster.command("balance")
@click.option("--leaders", is_flag=True, help="Balance the leaders now instead of gradually.")
@click.option(
    "--pause", is_flag=True,
    help="Start no new replica moves, not even to replace lost replicas.",
)  # fmt: skip
@click.option("--resume", is_flag=True, help="Allow replica moves again after --pause.")
@click.option(
    "--copy-rate", type=SIZE, metavar="SIZE",
    help="Maximum bytes per second at which each disk copies replicas. 0 restores the rate that "
    "the chunkserver was started with.",
)  # fmt: skip
@pass_app
def balance(app: App, *, leaders: bool, pause: bool, resume: bool, copy_rate: int | None) -> None:
    """Show or control the balancing of replicas and leaders.

    Without options, the command shows how evenly replicas and leaders are distributed. Moves in
    progress continue during a pause. A pause lasts until --resume, even across restarts.
    """
    if pause and resume:
        raise click.UsageError("--pause and --resume cannot be used together")
    with connect(app) as mds:
        found = mds.schedule(
            paused=pause if pause or resume else None,
            copy_rate=copy_rate,
            spread_leaders=leaders,
            widths=True,
        )
    data = _describe(found)
    app.emit(data, lambda: _show(data, leaders))


def _describe(found: ScheduleResponse) -> dict[str, Any]:
    return {
        "paused": found.paused,
        "copy_rate": found.copy_rate or None,
        "transfers": found.transfers,
        "pools": [
            {
                "pool": pool.logical_pool_id,
                "replicas": pool.replicas,
                "zones": pool.zones,
                "chunkservers": pool.chunkservers,
                "copysets": pool.copysets,
                "copysets_each": [pool.least_copysets, pool.most_copysets],
                "leaders_each": [pool.least_leaders, pool.most_leaders],
                "imbalance": round(pool.imbalance, 4),
                "scatter_width": [pool.least_scatter_width, round(pool.mean_scatter_width, 1)],
            }
            for pool in found.pools
        ],
    }


def _show(data: dict[str, Any], leaders: bool) -> None:
    rate = data["copy_rate"]
    pairs(
        [
            (
                "moves",
                "PAUSED; to resume: copygate cluster balance --resume"
                if data["paused"]
                else "as needed",
            ),
            (
                "copy rate",
                f"at most {format_size(rate)}/s per disk"
                if rate
                else "as configured on each chunkserver",
            ),
        ]
    )
    if leaders:
        click.echo(f"transferring the leadership of {data['transfers']} copysets")
    click.echo()
    pools = data["pools"]
    table(
        ("pool", ">replicas", ">zones", ">chunkservers", ">copysets", ">imbalance"),
        [
            (
                pool["pool"],
                pool["replicas"],
                pool["zones"],
                pool["chunkservers"],
                pool["copysets"],
                f"{pool['imbalance']:.0%}",
            )
            for pool in pools
        ],
        "no pools",
    )
    if not pools:
        return
    click.echo("\nper chunkserver:")
    table(
        ("pool", ">copysets", ">leaders", ">min scatter width", ">mean scatter width"),
        [
            (
                pool["pool"],
                "{} to {}".format(*pool["copysets_each"]),
                "{} to {}".format(*pool["leaders_each"]),
                *pool["scatter_width"],
            )
            for pool in pools
        ],
        "no pools",
    )


@cluster.command("check")
@pass_app
def check(app: App) -> int:
    """Report problems in the cluster and how to fix them.

    The exit status is 1 if there is a problem. Warnings do not affect the exit status.
    """
    with connect(app) as mds:
        problems = [*_problems(mds, look(app, mds))]
    serious = [p for p in problems if p["serious"]]
    app.emit(
        {"healthy": not serious, "problems": problems},
        lambda: _tell(problems),
    )
    return FAILING if serious else 0


def _tell(problems: list[dict[str, Any]]) -> None:
    for problem in problems:
        click.echo(f"{'' if problem['serious'] else 'warning: '}{problem['what']}")
        if problem["mend"]:
            click.echo(f"  {problem['mend']}")
    if not problems:
        click.echo("no problems found")


def _problem(what: str, mend: str = "", *, serious: bool = True) -> dict[str, Any]:
    return {"what": what, "mend": mend or None, "serious": serious}


def _problems(mds: Cluster, data: dict[str, Any]) -> Iterator[dict[str, Any]]:
    if data["not_fit"]:
        yield _problem(data["not_fit"])
    if data["metadata_full"]:
        yield _problem(data["metadata_full"])
    for record in data["damaged_records"]:
        yield _problem(f"the metadata record of {record} is damaged", "run: copygate mds recover")
    for server, problem in advice.keepers_away(data):
        yield _problem(f"{server} is unreachable: {problem}")
    if data["zones_missing"]:
        yield _problem(f"chunkservers in {data['zones_missing']} more zones are needed")
    yield from _silent(data["chunkservers"])
    for server in data["chunkservers"]:
        yield from _disk(server)
    if data["copysets"]["leaderless"] or data["copysets"]["degraded"] or data["copysets"]["full"]:
        yield from _copysets(mds)
    slow = [
        c for c in map(describe_copyset, mds.copysets(changing=True)) if _age(c["change"]) > SLOW
    ]
    for copyset in slow[:SHOWN]:
        since = format_period(int(_age(copyset["change"]).total_seconds()))
        change = tell_change(copyset["change"])
        yield _problem(f"copyset {copyset['copyset']} has been changing for {since}: {change}")
    schedule = _describe(mds.schedule())
    if schedule["paused"]:
        yield _problem(
            "replica moves are paused, so lost replicas are not re-created",
            "run: copygate cluster balance --resume",
            serious=False,
        )
    for pool in schedule["pools"]:
        if pool["imbalance"] > UNEVEN:
            yield _problem(
                f"the chunkservers of pool {pool['pool']} are unevenly loaded, by up to "
                f"{pool['imbalance']:.0%}",
                "balancing is automatic; see: copygate cluster operators",
                serious=False,
            )


def _silent(servers: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Tells a machine that is gone from a single chunkserver."""
    machines = defaultdict(list)
    for server in servers:
        if server["copysets"] or not server["retiring"]:
            machines[server["server"]].append(server)
    for machine, there in machines.items():
        silent = [s for s in there if not s["online"]]
        offline = any(s["state"] == "offline" for s in silent)
        mend = "the replicas are re-created on other chunkservers" if offline else ""
        if len(silent) == len(there) > 1:
            yield _problem(f"machine {machine} with {len(there)} chunkservers is unreachable", mend)
            continue
        for server in silent:
            yield _problem(
                f"chunkserver {server['id']} ({server['address'] or 'unknown'}, {server['data']}) "
                f"is {server['state']}",
                mend or "start the chunkserver; it catches up automatically",
            )


def _disk(server: dict[str, Any]) -> Iterator[dict[str, Any]]:
    name = f"chunkserver {server['id']}"
    if server["disk_error"] and (server["copysets"] or not server["retiring"]):
        yield _problem(
            f"the disk of {name} ({server['data']}) failed: {server['disk_error']}",
            "replace the disk; its replicas are re-created on other chunkservers",
        )
    if server["refused"] and not server["retiring"]:
        yield _problem(f"the MDS refused to admit {name}: {server['refused']}")
    if server["scrub"] and server["scrub"]["bad_blocks"]:
        yield _problem(
            f"{name} has {server['scrub']['bad_blocks']} bad blocks", "see: copygate status"
        )
    if server["space"] and server["space"]["state"]:
        yield _problem(
            f"the disk of {name} is {server['space']['state']}",
            "free space on it, or add chunkservers",
            serious=bool(server["space"]["shortage"]),
        )


def _copysets(mds: Cluster) -> Iterator[dict[str, Any]]:
    found = [c for c in map(describe_copyset, mds.copysets()) if c["state"] != "healthy"]
    for copyset in found[:SHOWN]:
        stuck = copyset["state"] == "no majority"
        yield _problem(
            f"copyset {copyset['copyset']}: {copyset['state']}",
            f"start its chunkservers, or run: copygate copyset force {copyset['copyset']}"
            if stuck
            else f"see: copygate copyset show {copyset['copyset']}",
        )
    if len(found) > SHOWN:
        yield _problem(
            f"and {len(found) - SHOWN} more copysets", "see: copygate copyset list --unhealthy"
        )
