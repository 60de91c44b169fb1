# SPDX-License-Identifier: BSD-3-Clause
"""`copygate clone` and `copygate flatten`: volumes that begin as a snapshot."""

from __future__ import annotations

import click

from gateway.cli.app import SIZE, SNAPSHOT, VOLUME, App, pass_app, volume_path
from gateway.cli.cluster import connect
from gateway.cli.volume import describe
from gateway.errors import InvalidArgumentError
from gateway.units import format_size

_rate = click.option("--rate", type=SIZE, metavar="SIZE", help="Maximum bytes to copy per second.")


@click.command()
@click.argument("snapshot", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.argument("name", type=VOLUME)
@click.option(
    "--full", is_flag=True,
    help="Copy all data first, so that the new volume does not depend on the snapshot.",
)  # fmt: skip
@_rate
@pass_app
def clone(app: App, *, snapshot: str, name: str, full: bool, rate: int | None) -> None:
    """Create a writable volume from a snapshot.

    The clone NAME is available immediately, regardless of its size. It shares unchanged data with
    the snapshot. The snapshot cannot be deleted while a clone depends on it; see `copygate
    flatten`.
    """
    if rate and not full:
        raise click.UsageError("--rate requires --full")
    with connect(app) as cluster:
        made = cluster.clone(snapshot, name)
    path = volume_path(name)
    copied = _flatten(app, path, rate) if full else None
    data = describe(made, path) | {"copied": copied}
    if full:
        del data["parent"]
    what = "cloned" if copied is None else f"copied ({format_size(copied)})"
    app.emit(data, lambda: click.echo(f"{path} is {what} from {volume_path(snapshot)}"))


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
    path = volume_path(name)
    with connect(app) as cluster:
        if not cluster.get(name).is_clone:
            raise InvalidArgumentError(
                "the volume is not a clone, or is already flattened", context={"volume": path}
            )
    copied = _flatten(app, path, rate)
    text = f"{path} flattened; {format_size(copied)} copied"
    app.emit({"path": path, "copied": copied}, lambda: click.echo(text))


def _flatten(app: App, path: str, rate: int | None) -> int:
    from gateway.api.clones import copy_missing, let_go  # noqa: PLC0415 - the compiled part

    copied, volume_id = copy_missing(app, path, rate)
    let_go(app, path, volume_id)
    return copied
