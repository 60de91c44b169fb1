# SPDX-License-Identifier: BSD-3-Clause
"""`copygate replicate`, `replicas` and `promote`: a second site has the states of a volume."""

import logging
import time

import click

from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app, table
from gateway.cli.progress import progress_bar
from gateway.errors import CopygateError
from gateway.units import format_period, format_size, parse_period
lazy from gateway.api.replication import Replicated, Replication, destination, keep_rules
lazy from gateway.backup.streams import end_at_once, yield_processor
lazy from gateway.volumes.names import volume_path

log = logging.getLogger(__name__)

RETRY_S = 30
"""After an error it is tried again after so long, or when the next state is due."""
TRANSFER_S = 600
"""The default of --max-age is twice the interval, plus this time."""


@click.command()
@click.argument("volume", type=VOLUME)
@click.option(
    "--to", metavar="HOST:PORT[,...]", required=True,
    help="Address of the MDS of the destination cluster. If there are several, list all of them.",
)  # fmt: skip
@click.option(
    "--to-identity", metavar="DIR|none",
    help="Identity directory for the destination cluster, or none if that cluster is not secured "
    "(default: the value of --identity).",
)  # fmt: skip
@click.option(
    "--every", type=PERIOD, metavar="PERIOD",
    help="Keep running and replicate at this interval, for example 5m (default: replicate once).",
)  # fmt: skip
@click.option(
    "--once", is_flag=True,
    help="Replicate once and exit, even if --every is given or configured.",
)  # fmt: skip
@click.option(
    "--max-age", type=PERIOD, metavar="PERIOD",
    help="Age of the replica at which the status reports it as late. Give it if a timer repeats "
    "the command (default: twice --every plus 10 minutes; without --every, never).",
)  # fmt: skip
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Older snapshots to keep at the destination. For example, 24h,7d keeps the last snapshot "
    "of each of 24 hours and 7 days. The units are min, h, d, w, mo and y. 'none' deletes all "
    "older snapshots (default: leave those that earlier runs with --keep have kept).",
)  # fmt: skip
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second, for example 50M (default: 0, no fixed limit).",
)  # fmt: skip
@click.option(
    "--pool",
    help="Pool of the destination that stores the replica (default: the pool with the same name as "
    "that of VOLUME, or another pool with at least as many replicas).",
)  # fmt: skip
@pass_app
def replicate(
    app: App,
    *,
    volume: str,
    to: str,
    every: int | None,
    keep: str | None,
    rate: int,
    pool: str | None,
    to_identity: str | None = None,
    max_age: int | None = None,
    once: bool = False,
) -> None:
    """Replicate a volume to another cluster.

    The volume can stay in use. Each run stores the state of VOLUME as a snapshot of
    /replicas/VOLUME in the destination cluster, and copies only the changes since the previous run.
    After any interruption, the next run resumes the transfer.

    Run `copygate promote` at the destination to create a volume from the latest snapshot. See
    `copygate manual replication`.
    """
    if once:
        every = None
    keep_rules(keep, every)  # with --every, invalid rules would be retried forever
    if every and max_age and max_age <= every:
        raise click.UsageError("--max-age must be longer than --every")
    if every and not max_age:
        max_age = min(2 * every + TRANSFER_S, parse_period("10y"))
    other = destination(app, to, to_identity)
    end_at_once()
    yield_processor()
    path, due = volume_path(volume), time.monotonic()
    while True:
        try:
            with progress_bar(app) as bar:
                sent = Replication(app).replicate(
                    path, to, keep=keep, rate=rate, pool=pool, to_identity=to_identity,
                    max_age=max_age, progress=bar, notice=_warn,
                )  # fmt: skip
            _print_sent(app, sent, to)
            wait = every or 0
        except CopygateError as error:
            if every is None:
                raise
            log.error("cannot replicate %s to %s: %s", path, to, error)
            wait = min(every, RETRY_S)
        if every is None:
            return
        app.close()  # the next run finds the MDS and reads the password again
        now = time.monotonic()
        due = max(due + wait, now)
        for session in (app, other):
            session.keep_renewed()
        time.sleep(max(0.0, due - time.monotonic()))


def _warn(text: str) -> None:
    click.echo(text, err=True)


def _print_sent(app: App, sent: Replicated, target: str) -> None:
    when = f"{sent.taken.astimezone():%Y-%m-%d %H:%M:%S}"

    def human() -> None:
        click.echo(
            f"{sent.path} replicated to {target} as of {when}\n"
            f"  {format_size(sent.copied)} copied in {sent.seconds:.1f} s"
        )
        for name in sent.deleted:
            click.echo(f"  deleted {sent.replica}@{name}")
        if sent.promoted:
            click.echo(
                f"the destination also has a volume {sent.path}, promoted from an older snapshot\n"
                "  writes to that volume are not replicated back automatically",
                err=True,
            )

    app.emit(sent, human)


@click.command()
@click.argument("volumes", metavar="[VOLUME...]", type=VOLUME, nargs=-1)
@click.option(
    "--max-age", type=PERIOD, metavar="PERIOD",
    help="Exit with status 1 if a latest snapshot is older than PERIOD, is dated in the "
    "future, is suspect or is missing, if a replica has a fault, or if there is no replica.",
)  # fmt: skip
@pass_app
def replicas(app: App, volumes: tuple[str, ...], max_age: int | None) -> int:
    """List the volumes replicated from other clusters.

    The list shows the age of the latest snapshot of each volume. Name the volumes that you expect,
    so that --max-age also detects a volume that has never arrived.
    """
    found = Replication(app).list(*volumes)
    rows = [
        [
            r.volume,
            "none" if r.age_s is None else f"{format_period(max(1, r.age_s))} ago",
            r.states,
            "being copied" if r.copying else "suspect" if r.suspect else "",
            r.condition.summary if r.condition else "-",
        ]
        for r in found
    ]
    columns = ["volume", ">latest", ">snapshots", "", "condition"]
    app.emit(found, lambda: table(columns, rows, "no replicas"))
    for replica in found:
        if replica.postdated:
            click.echo(f"{replica.last} is dated in the future: check the clocks", err=True)
    is_usable = found and not any(
        r.suspect or (r.condition and r.condition.level == "fault") for r in found
    )
    return 1 if max_age and (not is_usable or any(r.is_older_than(max_age) for r in found)) else 0


@click.command()
@click.argument("volume", metavar="VOLUME", type=VOLUME)
@click.argument("new", metavar="[NEW-VOLUME]", type=VOLUME, required=False)
@click.option("--pool", help="Pool that stores new data (default: the pool of the replica).")
@pass_app
def promote(app: App, volume: str, new: str | None, pool: str | None = None) -> None:
    """Create a volume from the latest replicated snapshot.

    The new volume is a clone of the latest snapshot of VOLUME that another cluster has sent, and is
    available immediately. To use an older snapshot, run `copygate clone`.

    To rehearse, give NEW-VOLUME. Under the original name, the next transfer from the other cluster
    fails, and holds the original volume there.
    """
    made = Replication(app).promote(volume, new, pool=pool)
    if made.suspect:
        click.echo(f"{made.state} is suspect: some of its data may be missing", err=True)
    age = format_period(max(1, made.age_s))
    text = f"{made.path} created from the replica of {volume_path(volume)} as of {age} ago"
    app.emit(made, lambda: click.echo(text))
