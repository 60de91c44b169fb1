# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume move`: a volume changes its pool."""

import click

from gateway.cli.app import SIZE, VOLUME, App, pass_app
from gateway.cli.progress import progress_bar
from gateway.cli.rollback import printed_notes
from gateway.units import format_size
lazy from gateway.api.volumes import Volumes
lazy from gateway.transfer.move_result import MoveResult


@click.command()
@click.argument("name", metavar="VOLUME", type=VOLUME)
@click.option("--pool", help="Pool to move the volume to.")
@click.option(
    "--wait", is_flag=True,
    help="If the volume is in use, keep copying its changes, and switch as soon as it is closed.",
)  # fmt: skip
@click.option(
    "--rate", type=SIZE, metavar="SIZE",
    help="Maximum bytes to copy per second. The final switch is not limited.",
)  # fmt: skip
@click.option("--cancel", is_flag=True, help="Give up a move, and delete the data that it copied.")
@pass_app
def move(
    app: App, *, name: str, pool: str | None, wait: bool, rate: int | None, cancel: bool
) -> None:
    """Move a volume with its snapshots to another pool.

    The volume can stay in use while its data is copied, but it must be closed for the final switch:
    stop its NBD server, detach it, or remove its iSCSI export. If it stays open, the command fails
    and keeps what it has copied. Run it again to resume, also after any interruption.

    The volume keeps its name, UUID, owner, striping, snapshots and snapshot schedule, and its
    backups and replication stay incremental. After the move, `copygate iscsi export` restores the
    settings of a removed export. A clone becomes independent of its parent. A volume that has
    clones cannot be moved until they are flattened.
    """
    if cancel:
        if pool is not None or wait or rate is not None:
            raise click.UsageError("--cancel cannot be combined with --pool, --wait or --rate")
        kept = Volumes(app).cancel_move(name)
        app.emit(kept, lambda: click.echo(f"{kept.path} stays in pool {kept.pool}"))
        return
    if pool is None:
        raise click.UsageError("specify either --pool or --cancel")
    with printed_notes(), progress_bar(app) as bar:
        done = Volumes(app).move(name, pool, wait=wait, rate=rate, progress=bar, notice=_note)
    app.emit(done, lambda: click.echo(_summary(done)))


def _note(text: str) -> None:
    click.echo(text, err=True)


def _summary(done: MoveResult) -> str:
    if done.pool == done.previous_pool:
        return f"{done.path} is already in pool {done.pool}"
    snapshots = f"{done.snapshots} snapshot{'' if done.snapshots == 1 else 's'}"
    return (
        f"{done.path} moved from pool {done.previous_pool} to pool {done.pool} with {snapshots}; "
        f"{format_size(done.copied)} copied in {done.seconds:.1f} s"
    )
