# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster`: what is wrong, what the schedulers do, and how evenly all is spread."""

import click

from gateway.base.results import to_json
from gateway.cli import site
from gateway.cli.app import SIZE, App, pairs, pass_app, table
from gateway.cli.audit import audit
from gateway.cli.machine_changes import replace_secrets
from gateway.cli.security import init, renew_authority, secure, token
from gateway.cli.status import FAILING, status
from gateway.units import format_period, format_size
lazy from gateway.api import problems
lazy from gateway.api.balance import Balance, configure
lazy from gateway.api.copysets import Copysets


@click.group("cluster")
def cluster() -> None:
    """Check, stop, balance and secure the cluster.

    The cluster heals automatically. It re-creates the replicas of a failed disk on other
    chunkservers immediately, and the replicas of an unreachable chunkserver after 30 minutes (see
    `copygate mds --offline-after`). Replicas move until the disks of a pool are about equally
    full, and leaders are distributed evenly.
    """


for command in (
    status,
    site.stop,
    site.start,
    init,
    token,
    secure,
    renew_authority,
    replace_secrets,
    audit,
):
    cluster.add_command(command)


@cluster.command("operators")
@pass_app
def operators(app: App) -> None:
    """List the replica changes in progress.

    The list shows each replica that is being created, moved or removed, and the reason. A copy
    shows its bytes, rate and time left, or why it is stalled.
    """
    found = [(c, c.change) for c in Copysets(app).list(changing=True) if c.change]
    rows = (
        (c.copyset, change, change.reason, format_period(int(change.age.total_seconds())))
        for c, change in found
    )
    columns = ("copyset", "change", "reason", ">age")
    app.emit(
        [{"copyset": c.copyset, "state": c.state, **to_json(change)} for c, change in found],
        lambda: table(columns, rows, "no replica changes in progress"),
    )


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
    paused = pause if pause or resume else None
    found = configure(app, paused=paused, copy_rate=copy_rate, spread_leaders=leaders)
    app.emit(found, lambda: _show(found, leaders))


def _show(found: Balance, leaders: bool) -> None:
    moves = "PAUSED; to resume: copygate cluster balance --resume" if found.paused else "as needed"
    rate = "as configured on each chunkserver"
    if found.copy_rate:
        rate = f"at most {format_size(found.copy_rate)}/s per disk"
    pairs([("moves", moves), ("copy rate", rate)])
    if leaders:
        click.echo(f"transferring the leadership of {found.transfers} copysets")
    click.echo()
    totals = (
        (p.name or p.pool, p.replicas, p.zones, p.chunkservers, p.copysets, f"{p.imbalance:.0%}")
        for p in found.pools
    )
    columns = ("pool", ">replicas", ">zones", ">chunkservers", ">copysets", ">imbalance")
    table(columns, totals, "no pools")
    if found.pools:
        click.echo("\nper chunkserver:")
        span = "{} to {}".format
        each = (
            (
                p.name or p.pool,
                span(*(f"{used:.0%}" for used in p.usage)),
                span(*p.copysets_each),
                span(*p.leaders_each),
                *p.scatter_width,
            )
            for p in found.pools
        )
        widths = (">min scatter width", ">mean scatter width")
        table(("pool", ">used", ">copysets", ">leaders", *widths), each, "")


@cluster.command("check")
@pass_app
def check(app: App) -> int:
    """Report problems in the cluster and how to fix them.

    The exit status is 1 if there is a problem. Warnings do not affect the exit status.
    """
    report = problems.check(app)
    app.emit(report, lambda: _show_problems(report))
    return 0 if report.healthy else FAILING


def _show_problems(report: problems.Report) -> None:
    for problem in report.problems:
        click.echo(f"{'' if problem.serious else 'warning: '}{problem.what}")
        if problem.hint:
            click.echo(f"  {problem.hint}")
    if not report.problems:
        click.echo("no problems found")
