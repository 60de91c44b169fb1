# SPDX-License-Identifier: BSD-3-Clause
"""`copygate backup ...`: volumes in a folder or an object store outside the cluster."""

from typing import Any
lazy from collections.abc import Sequence

import click

from gateway.api.backups import DAY_S, Backups
from gateway.base.results import to_json
from gateway.cli import backup_restore, backup_schedule
from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app, table
from gateway.cli.backup_options import (
    new_target_option,
    no_encryption_option,
    on_target,
    streams_option,
)
from gateway.cli.progress import progress_bar
from gateway.errors import StorageError
from gateway.units import format_size
lazy from gateway.backup.operations.results import BackupInfo, Pruned
lazy from gateway.backup.streams import end_at_once, yield_processor


@click.group()
def backup() -> None:
    """Back up and restore volumes.

    Backups are stored outside the cluster, in TARGET: a directory or s3://BUCKET/PREFIX. S3
    credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A restore needs only the
    target and, for encrypted backups, the key. See `copygate manual backup`.
    """


for _command in (*backup_restore.COMMANDS, *backup_schedule.COMMANDS):
    backup.add_command(_command)


@backup.command("create")
@click.argument("volume", metavar="VOLUME[@NAME]", type=VOLUME)
@on_target
@no_encryption_option
@streams_option
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second, for example 50M (default: 0, no fixed limit).",
)  # fmt: skip
@click.option("--full", is_flag=True, help="Copy all data and reuse nothing from older backups.")
@new_target_option
@pass_app
def create(app: App, *, volume: str, backups: Backups, **options: Any) -> None:
    """Back up a volume or a snapshot.

    The volume can stay in use. The command creates a snapshot of the volume and keeps it until the
    next backup, which then reads only the changes. After an interruption, run the command again: it
    completes that backup and then backs up the changes since.
    """
    end_at_once()
    yield_processor()
    with progress_bar(app) as bar:
        made = backups.create(volume, **options, progress=bar, notice=app.note)
    text = (
        f"backup {made.id} of {made.volume}: {format_size(made.read)} read, "
        f"{format_size(made.added)} added, in {made.seconds:.1f} s"
    )
    app.emit(made, lambda: click.echo(text))


@backup.command("list")
@on_target
@click.option("--volume", type=VOLUME, help="Only the backups of this volume.")
@click.option("--cluster", metavar="ID", help="Only the backups from this cluster.")
@click.option(
    "--max-age", type=PERIOD, metavar="PERIOD",
    help="Exit with status 1 if there is no backup, or if a volume's latest backup is older than "
    "PERIOD or dated in the future.",
)  # fmt: skip
@pass_app
def list_backups(
    app: App, *, backups: Backups, volume: str | None, cluster: str | None, max_age: int | None
) -> int:
    """List the backups of volumes, oldest first.

    For file systems, run `copygate fs backups`.
    """
    found = backups.list(volume, cluster=cluster)
    owners = backups.owners(found)
    listed = [to_json(one) | {"owner": owners[one.id]} for one in found]
    app.emit(listed, lambda: _print_backups(found, "no backups", owners))
    late = backups.overdue(max_age, volume, cluster=cluster) if max_age else ()
    for b in late:
        click.echo(f"{b.volume} has no current backup: {b.id} is dated {_when(b)}", err=True)
    return 1 if max_age and (late or not found) else 0


def _when(found: BackupInfo) -> str:
    return f"{found.created.astimezone():%Y-%m-%d %H:%M:%S}"


def _print_backups(
    found: Sequence[BackupInfo], empty: str, owners: dict[str, str] | None = None
) -> None:
    columns = ["backup", "volume", "created", ">size", ">read", ">added", "cluster", "host"]
    rows = [
        [
            *(b.id, b.volume, _when(b), *map(format_size, (b.size, b.read, b.added))),
            *(b.cluster[:8] or "unknown", b.host),
        ]
        for b in found
    ]
    if owners:
        columns.append("owner")
        rows = [[*row, owners[row[0]] or "unknown"] for row in rows]
    table(columns, rows, empty)


@backup.command("verify")
@on_target
@click.argument("name", metavar="[BACKUP|VOLUME]", required=False)
@click.option(
    "--deep/--sizes-only", default=True,
    help="Read all data (default), or check only that the objects exist and have their sizes.",
)  # fmt: skip
@streams_option
@pass_app
def verify(app: App, *, backups: Backups, name: str | None, deep: bool, streams: int) -> int:
    """Verify that backups can be restored.

    The command reads every object that the backups need, once, and compares its checksum. The exit
    status is 10 if an object is missing, damaged or in an archive storage class.
    """
    with progress_bar(app) as bar:
        found = backups.verify(name, deep=deep, streams=streams, progress=bar)
    rows = [[fault.object, fault.problem, " ".join(fault.backups)] for fault in found.faults]

    def show() -> None:
        checked = "checked by sizes only" if found.sizes_only else "verified"
        good = f"{len(found.backups)} backups {checked}, no problems found"
        table(["object", "problem", "affected backups"], rows, good)
        if found.sizes_only:
            click.echo("the data was not read; without --sizes-only, damage in it is found too")

    app.emit(found, show)
    return 0 if found.ok else StorageError.exit_code


@backup.command("prune")
@on_target
@click.argument("names", metavar="[BACKUP...]", nargs=-1)
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Backups to keep for each volume. For example, 24h,7d,4w keeps the last backup of each "
    "of 24 hours, 7 days and 4 weeks. Units: min, h, d, w, mo, y. Without this option or "
    "--keep-last, only the named backups are deleted.",
)  # fmt: skip
@click.option("--keep-last", type=int, metavar="N", help="Keep each volume's N latest backups.")
@click.option(
    "--volume", "volumes", type=VOLUME, multiple=True,
    help="Only the backups of this volume, or of filesystems/NAME. Can be repeated.",
)  # fmt: skip
@click.option(
    "--cluster", metavar="ID",
    help="Prune for this cluster, as `list` shows it (default: the cluster that the command uses).",
)  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Show what would be deleted, and change nothing.")
@click.option(
    "--give-up", type=PERIOD, default=DAY_S, metavar="PERIOD",
    help="Discard interrupted backups that are older than PERIOD (default: 1d).",
)  # fmt: skip
@click.option(
    "--give-up-restores", is_flag=True,
    help="Apply --give-up to interrupted restores too. Their volumes may never be completed.",
)  # fmt: skip
@click.option(
    "--offline", is_flag=True,
    help="Do not ask the cluster which backups are its own, and which its partially rewritten "
    "volumes need.",
)  # fmt: skip
@pass_app
def prune(
    app: App, *, backups: Backups, names: tuple[str, ...], volumes: tuple[str, ...], **options: Any
) -> None:
    """Delete old backups and unreferenced objects.

    Other clusters' backups and interrupted work stay, unless BACKUP or --cluster names them.
    Volumes that were backed up as a group keep complete sets. Other backups can be written while
    this command runs.
    """
    done = backups.prune(*names, volumes=volumes or None, **options)
    would = "would be " if options["dry_run"] else ""
    summary = f"{len(done.deleted)} backups {would}deleted, {format_size(done.size)} {would}freed"
    app.emit(done, lambda: _print_pruned(done, summary, would.strip() or "will be"))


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
    if found.backups:
        _print_backups(found.backups, "")
    for name in sorted(set(found.deleted) - {b.id for b in found.backups}):
        system = found.file_systems.get(name)
        click.echo(f"{name} of the file system {system}" if system else f"{name} (unreadable)")
    click.echo(summary)
    for name in found.unfinished:
        click.echo(f"{name} is being written or restored, or was interrupted")
    for name in found.spared:
        click.echo(f"{name} is kept: its volume is partially rolled back or overwritten")
    for name in found.needed:
        click.echo(f"{name} {verb} deleted by a later prune: it is still in use")
    for name in found.other_clusters:
        click.echo(f"cluster {name[:8]} is left alone: prune for it with --cluster {name[:8]}")
