# SPDX-License-Identifier: BSD-3-Clause
"""`copygate pool`: the capacity and the number of replicas of each pool."""

import math
import time
from collections.abc import Iterable
from functools import partial

import click

from gateway.cli.app import App, pass_app, table
from gateway.cli.limit import pool_limit
from gateway.cli.progress import progress_bar
from gateway.redundancy import REPLICAS_MAX
from gateway.units import format_size
lazy from gateway.api.pools import Pools, ReplicaChange
lazy from gateway.base.progress import Progress, ProgressCallback
lazy from gateway.health import health
lazy from gateway.health.status import Pool

LINE_INTERVAL_S = 5.0


@click.group()
def pool() -> None:
    """List pools and change their replicas and default limits.

    To create a pool, use `copygate topology apply`.
    """


pool.add_command(pool_limit)


@pool.command("list")
@pass_app
def list_pools(app: App) -> None:
    """List the pools with their replicas and space.

    The column "raw" is the size of the pool's disks. "usable", "used" and "free" count volume data
    once, whatever the number of replicas. "provisioned" is the total size of the pool's volumes,
    which can exceed the usable space.
    """
    found = Pools(app).list()
    app.emit(found, lambda: show_pools(found, provisioned=True))


def show_pools(pools: Iterable[Pool], *, provisioned: bool = False) -> None:
    """Prints a table of pools."""
    columns = ["pool", "state", ">replicas", ">zones", ">raw", ">usable", ">used", ">free"]
    rows = []
    for p in pools:
        is_unknown = p.state == "unavailable" and p.copysets and not p.used  # leaders report it
        used = "unknown" if is_unknown else format_size(p.used)
        sizes = format_size(p.raw), format_size(p.usable), used, format_size(p.free)
        volumes = (format_size(p.provisioned or 0), p.volumes) if provisioned else ()
        rows.append((p.name, p.condition, p.replicas, p.zones, *sizes, *volumes))
    table([*columns, ">provisioned", ">volumes"] if provisioned else columns, rows, "no pools")


@pool.command("set")
@click.argument("name", metavar="POOL")
@click.option(
    "--replicas", type=click.IntRange(1, REPLICAS_MAX), required=True,
    help="New number of replicas. Each replica needs its own zone.",
)  # fmt: skip
@click.option(
    "--min-replicas", type=click.IntRange(1, REPLICAS_MAX),
    help="With two replicas: 1 lets either continue alone, and 2 makes IO wait for both. See "
    "`copygate manual witness`.",
)  # fmt: skip
@click.option(
    "--wait/--no-wait", default=True,
    help="Show the progress until the change is complete (default), or return immediately.",
)  # fmt: skip
@click.option("--yes", is_flag=True, help="Lower the number of replicas without a prompt.")
@pass_app
def set_pool(
    app: App, *, name: str, replicas: int, wait: bool, yes: bool, min_replicas: int | None = None
) -> None:
    """Change the number of replicas of a pool.

    The pool's volumes stay in use. The cluster completes the change even if this command is
    interrupted or a server restarts. Run the command again to see the progress.

    \b
    copygate pool set default --replicas 3
    """
    pools = health.describe_pools(app.status())
    before = next((p.replicas for p in pools if p.name == name), replicas)
    if asks := replicas < before and not yes:
        app.confirm(f"Delete {before - replicas} of the {before} replicas of pool {name}?")
    with progress_bar(app) as bar:
        result = Pools(app).set_replicas(
            name,
            replicas,
            min_replicas=min_replicas,
            allow_fewer=yes or asks,
            if_replicas=before if asks else None,
            wait=wait,
            progress=bar or _progress_lines(app),
            notice=partial(click.echo, err=True),
        )
    app.emit(result, lambda: _show_change(result))


def _progress_lines(app: App) -> ProgressCallback:
    """Prints the progress as lines, for output that is not a terminal."""
    printed: dict[str, tuple[Progress, float]] = {}

    def show(now: Progress) -> None:
        before, when = printed.get(now.step, (None, -math.inf))
        if now == before or (now.done != now.total and time.monotonic() - when < LINE_INTERVAL_S):
            return
        printed[now.step] = now, time.monotonic()
        if now.unit == "bytes":
            app.note(f"{now.step}: {format_size(now.done)} of {format_size(now.total or 0)} done")
        else:
            app.note(f"{now.step}: {now.done} of {now.total} {now.unit} done")

    return show


def _show_change(result: ReplicaChange) -> None:
    number = f"{result.replicas} replica{'' if result.replicas == 1 else 's'}"
    if (result.replicas, result.min_replicas) == (2, 1):
        number += ", at least 1" if result.warnings else ", of which either can continue alone"
    if result.complete:
        click.echo(f"pool {result.pool} has {number}")
    else:
        click.echo(f"pool {result.pool} is changing to {number}; see: copygate pool list")
