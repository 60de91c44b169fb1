# SPDX-License-Identifier: BSD-3-Clause
"""`copygate fs`: creates, shows, changes, checks and deletes shared file systems."""

from typing import Any

import click

from gateway.cli import fs_backup, fs_mount, fs_serve, fs_trash
from gateway.cli.app import FILE_SYSTEM, PERIOD, SIZE, App, pairs, pass_app, table
from gateway.cli.fs_options import (
    OrNone,
    place_options,
    printable,
    reserving_damage_status,
    service_option,
    stage_option,
)
from gateway.cli.progress import progress_bar
from gateway.errors import StorageError, UnavailableError
from gateway.units import format_period, format_size
lazy from gateway.fs.check import Checked
lazy from gateway.fs.manage import Place
lazy from gateway.fs.report import UNAVAILABLE, FileSystemInfo
lazy from gateway.health import filesystems
lazy from gateway.library.filesystems import FileSystems
lazy from gateway.volumes.attributes import FS_DEFAULT

_capacity = click.option(
    "--capacity", type=OrNone(SIZE), metavar="SIZE|none",
    help="Maximum size of all files and the trash. A new file system has no limit.",
)  # fmt: skip
_trash = click.option(
    "--trash", type=OrNone(PERIOD), metavar="TIME|none",
    help="How long deleted files are kept, unless space is short. A new file system has 1d.",
)  # fmt: skip


@click.group()
def fs() -> None:
    """Manage and mount shared file systems.

    Many machines can mount a file system at the same time. See `copygate manual filesystem`.

    \b
    copygate fs create shared
    copygate fs mount shared /mnt/shared
    """


for _command in (*fs_mount.COMMANDS, *fs_backup.COMMANDS, fs_serve.serve, fs_trash.trash):
    fs.add_command(_command)


@fs.command("create")
@click.argument("name")
@place_options("--endpoint", "--region")
@_capacity
@_trash
@service_option
@pass_app
def create(
    app: App,
    *,
    name: str,
    place: Place,
    capacity: int | None,
    trash: int | None,
    service: str | None,
) -> None:
    """Create a file system.

    Its root directory belongs to the user who runs the command.
    """
    kept = "1d" if trash is None else trash
    made = _library(app).create(
        name, capacity=capacity or 0, trash=kept, service=service, **vars(place)
    )
    where = f" on the service {made.service}" * (made.service != FS_DEFAULT)
    text = f"created the file system {name}{where} with data in {made.data}"
    app.emit(made, lambda: click.echo(text))


@fs.command("list")
@pass_app
def list_file_systems(app: App) -> int:
    """List the file systems.

    If a metadata service does not answer, its file systems are listed as unavailable, and the exit
    status is 8.
    """
    found = _library(app).list()
    is_named = any(one.service != FS_DEFAULT for one in found)

    def row(f: FileSystemInfo) -> list[object]:
        facts = [f.files, format_size(f.live_bytes), _limit(f), len(f.mounts), f.data]
        known = ["-"] * len(facts) if f.state == UNAVAILABLE else facts
        return [f.name, *[f.service] * is_named, f.state, *known]

    columns = ["state", ">files", ">live", ">capacity", ">mounts", "data"]
    columns = ["name", *["service"] * is_named, *columns]
    app.emit(found, lambda: table(columns, map(row, found), "no file systems"))
    silent = sorted({one.service for one in found if one.state == UNAVAILABLE})
    for name in silent:
        click.echo(f"copygate: the service {name} does not answer; see `copygate status`", err=True)
    return UnavailableError.exit_code if silent else 0


@fs.command("info")
@click.argument("name", type=FILE_SYSTEM)
@pass_app
def info(app: App, *, name: str) -> None:
    """Show a file system's settings, space and mounts."""
    found = _library(app).get(name)
    app.emit(found, lambda: _show(found))


@fs.command("set")
@click.argument("name", type=FILE_SYSTEM)
@_capacity
@_trash
@stage_option
@click.option("--pool", help='Pool of a new stage (default: the pool "default").')
@click.option("--endpoint", metavar="URL", help="New S3 endpoint of the data.")
@click.option("--region", help="New S3 region of the data.")
@click.option("--force", is_flag=True, help="Accept an endpoint at which objects are missing.")
@pass_app
def set_options(app: App, *, name: str, force: bool, **settings: Any) -> None:
    """Change a file system's settings.

    A new endpoint must have the file system's data, and mounts follow it.
    A shorter time or a lower capacity also applies to the files that are in the trash.
    `--stage none` uploads all staged data, and removes the volume if there is no mount.
    """
    if all(value is None for value in settings.values()):
        raise click.UsageError("give a setting, such as --capacity", click.get_current_context())
    with progress_bar(app) as bar:
        found = _library(app).set(name, progress=bar, force=force, **settings)
    app.emit(found, lambda: _show(found))


@fs.command("move")
@click.argument("name", type=FILE_SYSTEM)
@click.argument("service")
@pass_app
def move(app: App, *, name: str, service: str) -> None:
    """Move a file system to another metadata service.

    It must not be mounted. Only the metadata is copied, but the data must be reachable. After an
    interruption, the file system is whole on one of the two services; run the command again.
    """
    with progress_bar(app) as bar:
        found = _library(app).move(name, service, progress=bar)
    app.emit(found, lambda: click.echo(f"the file system {name} is on the service {found.service}"))


@fs.command("take-over")
@click.argument("name", type=FILE_SYSTEM)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@pass_app
def take_over(app: App, *, name: str, yes: bool) -> None:
    """Make this cluster the owner of a file system's objects.

    A copy of a cluster may not change the data in S3 or a directory. Use this after a deliberate
    move or a disaster. The former owner is refused from then on, and its changes since the copy
    are lost. The command also lets metadata from before `fs move` use its volume again.
    """
    shown = _library(app).get(name)
    if not yes:
        app.confirm(f"Take {shown.data} from any other copy of the file system {name}?")
    found = _library(app).take_over(name, if_uuid=shown.uuid)
    text = f"this cluster owns the data of {name}; run `copygate fs check {name} --deep`"
    app.emit(found, lambda: click.echo(text))


@fs.command("delete")
@click.argument("name", type=FILE_SYSTEM)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show what would be deleted, and change nothing.")
@click.option("--force", is_flag=True, help="End the leases of its mounts.")
@click.option(
    "--keep-data", is_flag=True,
    help="Delete only the metadata, for example if the bucket is gone.",
)  # fmt: skip
@pass_app
def delete(app: App, *, name: str, yes: bool, dry_run: bool, force: bool, keep_data: bool) -> None:
    """Delete a file system with all its files.

    This cannot be undone. After an interruption, run the command again.
    """
    found = _library(app).get(name)
    what = f"the file system {name} ({found.files} files, {format_size(found.live_bytes)})"
    if not dry_run:
        if not yes:
            app.confirm(f"Delete {what}?")
        _library(app).delete(name, force=force, keep_data=keep_data, if_uuid=found.uuid)
    text = f"{'would delete' if dry_run else 'deleted'} {what}"
    app.emit({"file_system": found, "dry_run": dry_run}, lambda: click.echo(text))


@fs.command("check")
@click.argument("name", type=FILE_SYSTEM)
@click.option("--deep", is_flag=True, help="Also read all data and verify its checksums.")
@click.option("--dry-run", is_flag=True, help="Report leaked space, but do not reclaim it.")
@pass_app
@reserving_damage_status()
def check(app: App, *, name: str, deep: bool, dry_run: bool) -> int:
    """Compare the metadata with the data, and reclaim leaks.

    The file system can stay in use. The exit status is 10 if a file is damaged or the metadata is
    inconsistent.
    """
    with progress_bar(app) as bar:
        checked = _library(app).check(name, deep=deep, dry_run=dry_run, progress=bar)
    app.emit(checked, lambda: _show_check(checked))
    return 0 if checked.ok else StorageError.exit_code


def _library(app: App) -> FileSystems:
    return FileSystems(app)


def _limit(found: FileSystemInfo) -> str:
    return format_size(found.capacity) if found.capacity else "none"


def _stage(found: FileSystemInfo) -> str:
    limit = f" of {format_size(found.stage_limit)}" if found.stage_limit else ""
    parts = [f"{format_size(found.staged_bytes)}{limit} in volume {found.stage_volume}"]
    if found.staged_age_s:
        parts.append(f"the oldest slice has waited for {format_period(found.staged_age_s)}")
    if found.stuck_slices:
        parts.append(f"{found.stuck_slices} slices are stuck: run `copygate fs check`")
    if found.stage_short:
        parts.append("paused, because its pool is short of space")
    if not found.stage_limit:
        parts.append("off; `--stage none` removes the volume when there is no mount")
    return "; ".join(parts)


def _show(found: FileSystemInfo) -> None:
    kept = f"kept for {format_period(found.trash_s)}" if found.trash_s else "the trash is off"
    trashed = f"{found.trashed_files} files and directories"
    parts = (
        f"{format_size(found.unlinked_bytes)} in deleted files, "
        f"{format_size(found.overhead_bytes)} overwritten or padding, "
        f"{format_size(found.garbage_bytes)} about to be freed"
    )
    pairs(
        [
            ("name", found.name),
            ("state", found.state),
            *([("service", found.service)] if found.service != FS_DEFAULT else []),
            ("created", f"{found.created.astimezone():%Y-%m-%d %H:%M:%S}"),
            ("data", found.data + (f" at {found.endpoint}" if found.endpoint else "")),
            *([("stage", _stage(found))] if found.stage_volume else []),
            ("capacity", _limit(found)),
            ("live", f"{format_size(found.live_bytes)} in {found.files} files and directories"),
            ("trashed", f"{format_size(found.trashed_bytes)} in {trashed}, {kept}"),
            ("reclaimable", f"{format_size(found.reclaimable_bytes)}: {parts}"),
            ("mounts", ", ".join(map(printable, found.mounts)) or "none"),
        ]
    )
    if found.health is not None:
        _show_health(found.health)


def _show_health(health: filesystems.FileSystemHealth) -> None:
    for queue in (one for one in health.queues if one.mount):
        age = format_period(queue.age_s)
        click.echo(f"write queue at {queue.mount}: {format_size(queue.bytes)}, up to {age} old")
    for kind, find in ("fault", filesystems.faults), ("warning", filesystems.warnings):
        for what, hint in find(health):
            click.echo(f"{kind}: {what}; {hint}")


def _show_check(checked: Checked) -> None:
    for problem in checked.problems:
        click.echo(f"inconsistent: {problem}")
    for path in checked.damaged_files:
        click.echo(f"damaged: {printable(path)}")
    click.echo(
        f"{'no damage' if checked.ok else 'damage'} found in {checked.files} files and "
        f"{checked.slices} slices; {format_size(checked.leaked_bytes)} leaked, "
        f"{format_size(checked.reclaimed_bytes)} reclaimed"
    )
