# SPDX-License-Identifier: BSD-3-Clause
"""`copygate clone` and `copygate flatten`: volumes that begin as a snapshot."""

import contextlib

import click

from gateway.cli.app import SIZE, SNAPSHOT, VOLUME, App, pass_app
from gateway.cli.progress import progress_bar
from gateway.units import format_size
lazy from gateway.api.clones import Clones
lazy from gateway.backup.streams import end_at_once
lazy from gateway.volumes.names import volume_path

_rate = click.option("--rate", type=SIZE, metavar="SIZE", help="Maximum bytes to copy per second.")


@click.command()
@click.argument("snapshot", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.argument("name", type=VOLUME)
@click.option(
    "--full", is_flag=True,
    help="Copy all data first, so that the new volume does not depend on the snapshot.",
)  # fmt: skip
@click.option(
    "--pool",
    help="Pool that stores the clone's own data (default: the pool of VOLUME). Shared data stays "
    "in the pool of VOLUME until the clone is flattened.",
)  # fmt: skip
@_rate
@pass_app
def clone(
    app: App, *, snapshot: str, name: str, full: bool, pool: str | None, rate: int | None
) -> None:
    """Create a writable volume from a snapshot.

    The clone NAME is available immediately, regardless of its size. It shares unchanged data with
    the snapshot. The snapshot cannot be deleted while a clone depends on it; see `copygate
    flatten`.
    """
    if rate and not full:
        raise click.UsageError("--rate requires --full")
    end_at_once()
    with progress_bar(app) if full else contextlib.nullcontext() as bar:
        made = Clones(app).create(
            snapshot, name, full=full, pool=pool, rate=rate, progress=bar, notice=app.note
        )
    what = "cloned" if made.copied is None else f"copied ({format_size(made.copied)})"
    app.emit(made, lambda: click.echo(f"{made.path} is {what} from {volume_path(snapshot)}"))


@click.command()
@click.argument("name", metavar="CLONE", type=VOLUME)
@_rate
@pass_app
def flatten(app: App, *, name: str, rate: int | None) -> None:
    """Make a clone independent of its parent snapshot.

    The command copies the data that CLONE shares with the snapshot. CLONE can stay in use. To
    resume after an interruption, run the command again. Earlier snapshots of CLONE still depend on
    the parent.
    """
    end_at_once()
    with progress_bar(app) as bar:
        done = Clones(app).flatten(name, rate=rate, progress=bar, notice=app.note)
    app.emit(done, lambda: click.echo(f"{done.path} flattened; {format_size(done.copied)} copied"))
