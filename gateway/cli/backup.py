# SPDX-License-Identifier: BSD-3-Clause
"""`copygate backup ...`: volumes in a folder or an object store outside the cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from gateway.api.backup_find import find
from gateway.api.backup_results import Pruned, backup_info
from gateway.api.backups import DAY_S, RATE_MIN, Backups
from gateway.api.results import to_json
from gateway.backup.streams import end_at_once, yield_processor
from gateway.cli import backup_restore
from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app, table
from gateway.cli.backup_options import on_target, streams_option
from gateway.cli.progress import progress_bar
from gateway.errors import StorageError
from gateway.units import format_size

if TYPE_CHECKING:
    from gateway.backup.repository import Backup

__all__ = ["DAY_S", "RATE_MIN", "backup", "describe", "find"]


def describe(found: Backup) -> dict[str, Any]:
    """A backup for --json."""
    return dict(to_json(backup_info(found)))


@click.group()
def backup() -> None:
    """Back up and restore volumes.

    Backups are stored outside the cluster, in TARGET: a directory or s3://BUCKET/PREFIX. S3
    credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A restore needs only the
    target and, for encrypted backups, the key. See docs/backup.md.
    """


for _command in backup_restore.COMMANDS:
    backup.add_command(_command)


@backup.command("create")
@click.argument("volume", metavar="VOLUME[@NAME]", type=VOLUME)
@on_target
@streams_option
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second, for example 50M.",
)  # fmt: skip
@pass_app
def create(app: App, *, volume: str, backups: Backups, streams: int, rate: int) -> None:
    """Back up a volume or a snapshot.

    The volume can stay in use. The command creates a snapshot of the volume and keeps it until the
    next backup, which then reads only the changes. To resume an interrupted backup, run the command
    again.
    """
    end_at_once()
    yield_processor()
    with progress_bar(app) as bar:
        made = backups.create(volume, streams=streams, rate=rate, progress=bar, notice=app.note)
    text = (
        f"backup {made.id} of {made.volume}: {format_size(made.read)} read, "
        f"{format_size(made.added)} added, in {made.seconds:.1f} s"
    )
    app.emit(made, lambda: click.echo(text))


@backup.command("list")
@on_target
@pass_app
def list_backups(app: App, *, backups: Backups) -> None:
    """List the backups, oldest first."""
    found = backups.list()
    columns = ["backup", "volume", "created", ">size", ">read", ">added"]
    rows = [
        [
            *(b.id, b.volume, f"{b.created.astimezone():%Y-%m-%d %H:%M:%S}"),
            *map(format_size, (b.size, b.read, b.added)),
        ]
        for b in found
    ]
    app.emit(found, lambda: table(columns, rows, "no backups"))


@backup.command("verify")
@on_target
@click.argument("name", metavar="[BACKUP|VOLUME]", required=False)
@click.option("--deep", is_flag=True, help="Also read all data and compare the checksums.")
@streams_option
@pass_app
def verify(app: App, *, backups: Backups, name: str | None, deep: bool, streams: int) -> int:
    """Verify that backups are complete.

    Every object that the backups need must exist and have the correct size. The exit status is 10
    if an object is missing or damaged.
    """
    with progress_bar(app) as bar:
        found = backups.verify(name, deep=deep, streams=streams, progress=bar)
    rows = [[fault.object, fault.problem, " ".join(fault.backups)] for fault in found.faults]
    good = f"{len(found.backups)} backups verified, no problems found"
    app.emit(found, lambda: table(["object", "problem", "affected backups"], rows, good))
    return 0 if found.ok else StorageError.exit_code


@backup.command("prune")
@on_target
@click.argument("names", metavar="[BACKUP...]", nargs=-1)
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Backups to keep for each volume. For example, 24h,7d,4w keeps the last backup of each "
    "of 24 hours, 7 days and 4 weeks. Without this option, only the named backups are "
    "deleted.",
)  # fmt: skip
@click.option(
    "--give-up", type=PERIOD, default=DAY_S, metavar="PERIOD",
    help="Discard interrupted backups that are older than PERIOD (default: 1d).",
)  # fmt: skip
@pass_app
def prune(
    app: App, *, backups: Backups, names: tuple[str, ...], keep: str | None, give_up: int
) -> None:
    """Delete old backups and unreferenced objects.

    Other backups can be written while this command runs.
    """
    done = backups.prune(*names, keep=keep, give_up=give_up)
    summary = f"{len(done.deleted)} backups deleted, {format_size(done.size)} freed"
    app.emit(done, lambda: _print_pruned(done, summary, "will be"))


@backup.command("check")
@on_target
@pass_app
def check(app: App, *, backups: Backups) -> None:
    """Report the objects that no backup needs.

    Run `copygate backup prune` to delete them.
    """
    found = backups.check()
    objects = f"{len(found.orphans)} unreferenced objects, {format_size(found.size)}"
    app.emit(found, lambda: _print_pruned(found, f"prune would delete {objects}", "would be"))


def _print_pruned(found: Pruned, summary: str, verb: str) -> None:
    click.echo(summary)
    for name in found.unfinished:
        click.echo(f"{name} is being written or restored, or was interrupted")
    for name in found.needed:
        click.echo(f"{name} {verb} deleted by a later prune: it is still in use")
