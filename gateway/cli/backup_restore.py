# SPDX-License-Identifier: BSD-3-Clause
"""The `copygate backup` commands that get data back from a target."""

from __future__ import annotations

import functools

import click

from gateway.api.backups import Backups
from gateway.cli.app import SIZE, VOLUME, App, pass_app
from gateway.cli.backup_options import on_target, streams_option
from gateway.cli.progress import progress_bar
from gateway.units import format_size


@click.command("restore")
@on_target
@click.argument("name", metavar="BACKUP|VOLUME")
@click.argument("new", metavar="NEW-VOLUME", type=VOLUME)
@streams_option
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
    "--listen", metavar="IP:PORT",
    help="With --lazy: address from which clients read data that is not restored yet (default: a "
    "Unix socket, if the MDS is on this machine).",
)  # fmt: skip
@pass_app
def restore(
    app: App,
    *,
    backups: Backups,
    name: str,
    new: str,
    streams: int,
    lazy: bool,
    length: int | None,
    listen: str | None,
) -> None:
    """Restore a backup to a new volume.

    A volume name selects the latest backup of that volume. The new volume is named
    NEW-VOLUME.part-NUMBER until the restore is complete.

    With --lazy, the volume gets its final name immediately. Data that is not restored yet is
    readable only while this command runs. To resume an interrupted restore, run the command again.
    """
    if listen and not lazy:
        raise click.UsageError("--listen requires --lazy")
    run = functools.partial(backups.restore_curvebs, size=length) if length else backups.restore
    with progress_bar(app) as bar:
        done = run(
            name, new, lazy=lazy, listen=listen, streams=streams, progress=bar, notice=app.note
        )
    when = f"{done.backup.created.astimezone():%Y-%m-%d %H:%M:%S}"
    text = f"{done.volume} restored from {done.backup.volume} as of {when}"
    app.emit(done, lambda: click.echo(f"{text}; {format_size(done.written)} written"))


COMMANDS = (restore,)
