# SPDX-License-Identifier: BSD-3-Clause
"""The `copygate backup` commands that get data back from a target."""

import functools
import sys
from typing import Any
lazy from collections.abc import Callable

import click

from gateway.cli.app import SIZE, VOLUME, App, pass_app
from gateway.cli.backup_options import on_target, streams_option
from gateway.cli.image import (
    format_option,
    image_argument,
    is_standard_output,
    report_copy,
    skip_damaged_option,
)
from gateway.cli.progress import progress_bar
from gateway.cli.rollback import printed_notes
from gateway.errors import InvalidArgumentError
from gateway.images.formats import WRITABLE
from gateway.units import format_size
lazy from gateway.api.backups import Backups
lazy from gateway.backup.operations.results import ExportedBackup, Restored, ServedBackup

_name = click.argument("name", metavar="BACKUP|VOLUME")


@click.command("restore")
@on_target
@_name
@click.argument("new", metavar="NEW-VOLUME", type=VOLUME)
@click.option(
    "--in-place", is_flag=True,
    help="Replace the content of the existing volume NEW-VOLUME, after saving it as a snapshot.",
)  # fmt: skip
@click.option(
    "--take-over", is_flag=True,
    help="With --in-place: fence a client that has the volume open, and allow a volume that is "
    "exported.",
)  # fmt: skip
@click.option(
    "--if-id", type=click.IntRange(1), metavar="ID",
    help="With --in-place: fail unless the volume has this ID.",
)  # fmt: skip
@click.option(
    "--pool",
    help="Pool that stores NEW-VOLUME (default: the pool of the original volume, or another pool "
    "with at least as many replicas).",
)  # fmt: skip
@streams_option
@skip_damaged_option
@click.option(
    "--lazy", is_flag=True,
    help="Make NEW-VOLUME usable immediately and copy its data in the background.",
)  # fmt: skip
@click.option(
    "--curvebs", "length", type=SIZE, metavar="SIZE",
    help="Restore a CurveBS snapshot. TARGET is the location of the CurveBS snapshots, and SIZE "
    "is the size of the original volume. Name the snapshot as VOLUME@NUMBER.",
)  # fmt: skip
@click.option(
    "--listen", metavar="HOST:PORT",
    help="With --lazy: address from which clients read data that is not restored yet (default: a "
    "Unix socket, if the MDS is on this machine).",
)  # fmt: skip
@pass_app
def restore(
    app: App, *, backups: Backups, name: str, new: str, length: int | None, **options: Any
) -> int:
    """Restore a backup to a new volume, or in place.

    A volume name selects the latest backup of that volume. The new volume is named
    NEW-VOLUME.part-NUMBER until the restore is complete. To resume an interrupted restore, run the
    command again.

    With --lazy, the volume gets its final name immediately. Data that is not restored yet is
    readable only while this command runs.

    With --in-place, the volume keeps its name, serial number, export, schedule, limits and size.
    Whatever the backup lacks reads as zeros. A backup of another volume must be given by its ID. An
    interrupted restore leaves a mix of both states in the volume, which cannot be used until you
    run the command again.
    """
    if options["listen"] and not options["lazy"]:
        raise click.UsageError("--listen requires --lazy")
    in_place = {key: options.pop(key) for key in ("in_place", "take_over", "if_id")}
    if any(in_place.values()) and not in_place["in_place"]:
        raise click.UsageError("--take-over and --if-id require --in-place")
    if in_place["in_place"] and (length or options["lazy"] or options["pool"]):
        raise click.UsageError("--in-place cannot be used with --curvebs, --lazy or --pool")
    run: Callable[..., Restored] = functools.partial(backups.restore, **in_place)
    if length:
        run = functools.partial(backups.restore_curvebs, size=length)
    with printed_notes(), progress_bar(app) as bar:
        done = run(name, new, progress=bar, notice=_note if app.json else app.note, **options)
    return _report(app, done, f"{done.volume} restored", done.written)


@click.command("export")
@on_target
@_name
@image_argument
@format_option(WRITABLE, "from the suffix of IMAGE, otherwise raw")
@click.option("--overwrite", is_flag=True, help="Replace an existing file, or write to a device.")
@skip_damaged_option
@streams_option
@pass_app
def export(app: App, *, backups: Backups, image: str, image_format: str, **options: Any) -> int:
    """Write a backup to a disk image, without a cluster.

    IMAGE is a file, block device or pipe, or - for standard output.
    """
    piped = is_standard_output(image)
    if piped and app.json:
        raise InvalidArgumentError("--json cannot be used when the image goes to standard output")
    options |= {"image": sys.stdout.buffer if piped else image, "format": image_format}
    with progress_bar(app) as bar:
        done = backups.export_image(progress=bar, notice=_note, **options)
    return _report(app, done, f"{done.image} exported", done.data_bytes, err=piped)


@click.command("serve")
@on_target
@_name
@click.option(
    "--listen", metavar="HOST:PORT|unix:PATH",
    help="Address for NBD clients (default: a Unix socket that only this user can open).",
)  # fmt: skip
@click.option("--allow-remote", is_flag=True, help="Admit other machines and all local users.")
@pass_app
def serve(app: App, *, backups: Backups, **options: Any) -> None:
    """Export a backup read-only over NBD, without a cluster.

    The command prints the NBD URI and runs until it is stopped.
    """

    def ready(served: ServedBackup) -> None:
        _note(f"serving backup {served.backup.id} of {served.backup.volume} read-only")
        app.emit(served, lambda: click.echo(served.uri))
        sys.stdout.flush()

    backups.serve(on_ready=ready, notice=_note, **options)


def _note(text: str) -> None:
    click.echo(text, err=True)


def _report(
    app: App, done: Restored | ExportedBackup, what: str, size: int, *, err: bool = False
) -> int:
    when = f"{done.backup.created.astimezone():%Y-%m-%d %H:%M:%S}"
    line = f"{what} from {done.backup.volume} as of {when}; {format_size(size)} written"
    return report_copy(app, done, line, done.lost, err=err)


COMMANDS = (restore, export, serve)
