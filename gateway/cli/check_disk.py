# SPDX-License-Identifier: BSD-3-Clause
"""`copygate check-disk`: what the units run before they use a data directory."""

from pathlib import Path

import click

from gateway.cli.app import App, pass_app
lazy from gateway.daemon import data_disk


@click.command("check-disk")
@click.argument("data", type=click.Path(path_type=Path, readable=False))
@pass_app
def check_disk(app: App, data: Path) -> None:
    """Check that the disk of a data directory is mounted.

    The units run this command as root before each start. It fails if the directory DATA belongs on
    a file system that is not mounted: one in /etc/fstab, or the one that it was on before.
    Otherwise it creates DATA for the user copygate.
    """
    target = data_disk.prepare(data.absolute())
    app.emit({"mount_point": target}, lambda: click.echo(f"{data} is on the disk at {target}"))
