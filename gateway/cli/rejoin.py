# SPDX-License-Identifier: BSD-3-Clause
"""`copygate rejoin`: a chunkserver's folder that the cluster refuses comes back as an empty one."""

from pathlib import Path

import click

from gateway.cli.app import App, pass_app
lazy from gateway.api import rejoin as api


@click.command("rejoin")
@click.argument(
    "folder", type=click.Path(path_type=Path, file_okay=False, exists=True, resolve_path=True)
)
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.option(
    "--data-is-lost", is_flag=True,
    help="Delete the data even if no other chunkserver has a complete copy.",
)  # fmt: skip
@click.option(
    "--keep-data", is_flag=True,
    help="In a cluster with one replica: continue with the old data and lose all later writes.",
)  # fmt: skip
@pass_app
def rejoin(app: App, folder: Path, *, yes: bool, data_is_lost: bool, keep_data: bool) -> None:
    """Empty a chunkserver so that it can rejoin the cluster.

    Use this command if the cluster refuses the data directory FOLDER because it was restored from a
    backup, was copied, or has lost its log. Stop the chunkserver first, and start it as usual
    afterwards. It then copies its replicas from the other chunkservers.
    """

    def confirm(warning: str) -> bool:
        app.note(warning)
        if not yes:
            app.confirm("Continue with this data?" if keep_data else "Delete the data?")
        return True

    if keep_data:
        result = api.keep_data(folder, confirm=confirm)
    else:
        result = api.empty(app, folder, data_is_lost=data_is_lost, confirm=confirm)
    held = "; `copygate status` then names the volumes that are held" if keep_data else ""
    app.emit(result, lambda: click.echo(f"done; start the chunkserver now{held}"))
