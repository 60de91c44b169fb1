# SPDX-License-Identifier: BSD-3-Clause
"""`copygate fs backup`, `copygate fs backups` and `copygate fs restore`."""

import os
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import FILE_SYSTEM, App, pass_app, table
from gateway.cli.backup_options import new_target_option, no_encryption_option
from gateway.cli.fs_options import (
    Command,
    counted,
    place_options,
    printable,
    reserving_damage_status,
    service_option,
)
from gateway.cli.progress import progress_bar
from gateway.errors import StorageError
from gateway.units import format_size
lazy from gateway.base.progress import Monitor
lazy from gateway.config.environment import FS_KEY_VARIABLES, check_backup_variables
lazy from gateway.fs.backup import Backup, Backups
lazy from gateway.fs.check import check
lazy from gateway.fs.manage import Place
lazy from gateway.fs.salvage import Damage

_key_file = click.option(
    "--key-file", type=click.Path(path_type=Path, dir_okay=False),
    help="File with the key that encrypts the backup (64 hexadecimal digits).",
)  # fmt: skip


def _target(function: Command) -> Command:
    region = click.option("--region", help="S3 region of TARGET (default: AWS_REGION).")
    endpoint = click.option(
        "--endpoint", metavar="URL",
        help="S3 endpoint of TARGET (default: AWS_ENDPOINT_URL, or Amazon S3).",
    )  # fmt: skip
    profile = click.option(
        "--profile", metavar="NAME",
        help="AWS profile with the keys, endpoint and region of TARGET. The AWS_ variables then "
        "apply only to the file system's data.",
    )  # fmt: skip
    return click.argument("target", type=click.Path())(endpoint(region(profile(function))))


def _open(app: App, target: str, key_file: Path | None, s3: dict[str, str | None]) -> Backups:
    return Backups(app, target, key_file, **s3)


def _report(app: App, result: dict[str, Any], text: str, damage: Damage, hint: str) -> int:
    """Returns the exit status. Damage in deleted files is only a warning."""

    def show() -> None:
        click.echo(text)
        for path in damage.damaged_files:
            click.echo(f"damaged: {printable(path)}")
        for path in damage.damaged_deleted_files:
            click.echo(f"damaged, but deleted: {printable(path)}")
        if count := len(damage.damaged_files):
            click.echo(f"copygate: the backup lacks data of {counted(count)}\n  {hint}", err=True)

    app.emit(result | vars(damage), show)
    return StorageError.exit_code if damage.damaged_files else 0


def _damaged(backup: Backup) -> str:
    deleted = f" (+{backup.damaged_deleted} deleted)" if backup.damaged_deleted else ""
    return f"{backup.damaged}{deleted}"


@click.command("backup")
@click.argument("name", type=FILE_SYSTEM)
@_target
@_key_file
@no_encryption_option
@click.option("--full", is_flag=True, help="Copy all data and reuse nothing from older backups.")
@new_target_option
@click.option(
    "--keep-last", type=click.IntRange(1), metavar="N",
    help="Afterwards, delete all but the latest N backups of this file system, and the last "
    "intact backup of each damaged file.",
)  # fmt: skip
@pass_app
@reserving_damage_status()
def backup(
    app: App,
    *,
    name: str,
    target: str,
    key_file: Path | None,
    no_encryption: bool,
    full: bool,
    new_target: bool,
    keep_last: int | None,
    **s3: str | None,
) -> int:
    """Back up a file system as it is at one moment.

    TARGET is a directory or s3://BUCKET/PREFIX. The file system can stay in use. A backup shares
    the unchanged data with the last one. If files are damaged or unreadable, they are named, the
    other files are saved, and the exit status is 10. A failed backup has another status.
    """
    if key_file is None:
        for_volumes = [
            variable for variable in os.environ if variable.startswith("COPYGATE_BACKUP_")
        ]
        for warning in check_backup_variables(for_volumes, FS_KEY_VARIABLES[0]):
            click.echo(f"copygate: warning: {warning}", err=True)
    backups = _open(app, target, key_file, s3)
    with progress_bar(app) as bar:
        made = backups.create(
            name, Monitor(bar), full=full, new_target=new_target, no_encryption=no_encryption
        )
    pruned = backups.prune(made, keep_last) if keep_last else ()
    text = f"backup {made.id} of {name}: {counted(made.files)}, {format_size(made.live_bytes)}"
    text += f"; deleted {len(pruned)} older backups" if pruned else ""
    hint = "all other files are saved; delete these, or copy them from an earlier backup"
    return _report(app, {"backup": made, "pruned": pruned}, text, backups.damage(made), hint)


@click.command("backups")
@_target
@click.argument("name", required=False)
@pass_app
def list_backups(app: App, *, target: str, name: str | None, **s3: str | None) -> None:
    """List the backups of file systems, oldest first."""
    found = _open(app, target, None, s3).list(name)
    rows = (
        [
            *(one.id, one.file_system, f"{one.created.astimezone():%Y-%m-%d %H:%M:%S}"),
            *(one.files, format_size(one.live_bytes), "yes" if one.encrypted else "no"),
            _damaged(one),
        ]
        for one in found
    )
    columns = ["backup", "file system", "created", ">files", ">live", "encrypted", "damaged"]
    app.emit(found, lambda: table(columns, rows, "no backups"))


@click.command("restore")
@_target
@click.argument("source", metavar="BACKUP|NAME")
@click.argument("new_name", metavar="[NEW_NAME]", required=False)
@_key_file
@place_options("--data-endpoint", "--data-region")
@service_option
@click.option(
    "--skip-damaged", is_flag=True,
    help="Continue if data at the target is damaged. The files that need it cannot be read.",
)  # fmt: skip
@pass_app
def restore(
    app: App,
    *,
    target: str,
    source: str,
    new_name: str | None,
    key_file: Path | None,
    place: Place,
    service: str | None,
    skip_damaged: bool,
    **s3: str | None,
) -> int:
    """Create a file system from a backup.

    NAME stands for the latest backup of that file system. An existing file system is never
    overwritten. After an interruption, run the command again. If the backup has damaged files, they
    are named and cannot be read, and the exit status is 10.
    """
    backups = _open(app, target, key_file, s3)
    found = backups.find(source)
    lost: list[str] = []
    with progress_bar(app) as bar:
        skipped = lost.append if skip_damaged else None
        made = backups.restore(found.id, new_name, place, Monitor(bar), service, skipped=skipped)
        damage = backups.damage(found)
        if lost:
            damage = Damage(check(app, made.name, deep=True, monitor=Monitor(bar)).damaged_files)
    text = f"restored {made.name}: {counted(made.files)}, {format_size(made.live_bytes)}"
    hint = "all other files are restored; delete these, or copy them from an earlier backup"
    return _report(app, vars(made), text, damage, hint)


COMMANDS = (backup, list_backups, restore)
