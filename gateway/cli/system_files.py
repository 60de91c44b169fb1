# SPDX-License-Identifier: BSD-3-Clause
"""`copygate system-files`: lists, prints and installs the units and other files of the wheel."""

from pathlib import Path

import click

from gateway.cli.app import App, pass_app, table
lazy from gateway.api import system_files as api


@click.command("system-files")
@click.argument("names", metavar="[NAME...]", nargs=-1)
@click.option("--install", is_flag=True, help="Install the named files, or all of them.")
@click.option(
    "--overwrite", is_flag=True,
    help="With --install: replace files that differ, except the configuration file.",
)  # fmt: skip
@click.option(
    "--root", type=click.Path(path_type=Path, file_okay=False), default="/",
    help="Use the directories below this one instead of those of the system.",
)  # fmt: skip
@pass_app
def system_files(
    app: App, names: tuple[str, ...], *, install: bool, overwrite: bool, root: Path
) -> None:
    """Print or install the systemd units and other files.

    A pip installation includes the systemd units, the udev rule, the helpers for mount(8), a
    configuration file, the C header and the monitoring files. Without arguments, this command lists
    them with their destinations. With a NAME, it prints that file. The files contain the paths of
    this installation.

    \b
    copygate system-files copygate.service
    sudo copygate system-files --install
    """
    if overwrite and not install:
        raise click.UsageError("--overwrite requires --install")
    wanted = names or None
    files = api.install(wanted, root, overwrite=overwrite) if install else api.find(wanted, root)
    if names and not install:
        texts = {file.name: file.text for file in files}
        app.emit(texts, lambda: click.echo("".join(texts.values()), nl=False))
        return
    rows = [(file.name, file.state, file.path) for file in files]
    app.emit(files, lambda: table(("NAME", "STATE", "PATH"), rows, ""))
    if root == Path("/") and any(file.state == "installed" for file in files):
        app.note("next, run: systemd-sysusers && systemctl daemon-reload")
