# SPDX-License-Identifier: BSD-3-Clause
"""`copygate snapshot ...`: volumes as they were."""

from functools import partial

import click

from gateway.cli.app import PERIOD, SNAPSHOT, VOLUME, App, pass_app, table
from gateway.cli.progress import progress_bar, query_bar
from gateway.cli.rollback import printed_notes
from gateway.units import format_size
lazy from gateway.api.snapshots import SnapshotInfo, Snapshots, SnapshotUsage
lazy from gateway.volumes import deletions
lazy from gateway.volumes.names import volume_path
lazy from gateway.volumes.retention import format_interval, format_rule

_if_uuid = click.option(
    "--if-uuid", metavar="UUID",
    help="Fail if the name has passed to a snapshot with another UUID.",
)  # fmt: skip


@click.group()
def snapshot() -> None:
    """Create, manage and roll back to snapshots.

    You can read a snapshot, VOLUME@NAME, wherever you can read a volume: export it, attach it or
    copy it to an image. Later changes to the volume use additional space, once for each snapshot
    that needs the old data. See `copygate manual snapshots`.
    """


@snapshot.command("create")
@click.argument("name", metavar="VOLUME[@NAME]", type=VOLUME)
@click.option(
    "--group", metavar="VOLUME", type=VOLUME, multiple=True,
    help="Also snapshot VOLUME at the same point in time, with the same NAME (a consistency "
    "group). Can be given more than once.",
)  # fmt: skip
@pass_app
def create(app: App, name: str, group: tuple[str, ...]) -> None:
    """Create a crash-consistent snapshot of a volume.

    The volume can stay in use. The snapshot contains every write that was acknowledged before the
    command started. It contains a later write only together with the writes that preceded it, as
    after a power failure of the client. With --group, this holds across all the volumes.

    If NAME is omitted, the snapshot's number is used as its name.
    """
    taken = Snapshots(app).create_group(name, *group)

    def human() -> None:
        for one in taken:
            click.echo(f"{one.path} created ({format_size(one.size)})")
        if taken[0].pending:
            click.echo(
                "the snapshot is pending: earlier writes are still in flight, or the volume's\n"
                "writer does not respond. Until it is final, it may receive further writes",
                err=True,
            )

    app.emit(taken if group else taken[0], human)
    if any(one.may_be_torn for one in taken):
        click.echo(
            "the snapshot may be torn: a client that writes the volume could not be paused, and\n"
            "may have lost only the MDS. See the MDS's log and `copygate manual snapshots`",
            err=True,
        )


@snapshot.command("list")
@click.argument("volume", type=VOLUME, required=False)
@click.option(
    "--used", is_flag=True,
    help="Also query the chunkservers for the space that only this snapshot uses.",
)  # fmt: skip
@pass_app
def list_snapshots(app: App, volume: str | None, used: bool) -> None:
    """List the snapshots of one volume or of all volumes.

    Without VOLUME, the list covers all volumes, including those in subdirectories. The snapshots of
    each volume are listed oldest first.

    Deleting a snapshot frees the space that only this snapshot uses. Space that several snapshots
    share is freed when the last of them is deleted.
    """
    with query_bar(app) as bar:
        found = Snapshots(app).usage(volume, progress=bar) if used else Snapshots(app).list(volume)
    columns = ["snapshot", ">size", *([">exclusive"] if used else []), "created", "state"]
    app.emit(found, lambda: table(columns, map(_row, found), "no snapshots"))


def _row(found: SnapshotInfo) -> list[str]:
    row = [found.path, format_size(found.size)]
    if isinstance(found, SnapshotUsage):
        row.append("" if found.exclusive is None else format_size(found.exclusive))
    return [*row, f"{found.created.astimezone():%Y-%m-%d %H:%M:%S}", _state(found)]


def _state(found: SnapshotInfo) -> str:
    if found.deleting:
        return "being deleted"
    if found.suspect:
        return "suspect"
    if found.may_be_torn:
        return "pending, suspect: may be torn" if found.pending else "suspect: may be torn"
    if found.pending:
        return "pending"
    return "protected" if found.protected else ""


@snapshot.command("delete")
@click.argument("names", metavar="VOLUME@NAME...", type=SNAPSHOT, nargs=-1, required=True)
@_if_uuid
@pass_app
def delete(app: App, names: tuple[str, ...], if_uuid: str | None) -> None:
    """Delete snapshots.

    Their space is freed in the background.
    """
    if if_uuid is not None and len(names) > 1:
        raise click.UsageError("--if-uuid requires a single snapshot")
    for name in names:
        deletions.after_clones(partial(Snapshots(app).delete, name, if_uuid=if_uuid), app.note)
        app.note(f"{volume_path(name)} deleted")
    app.emit([{"path": volume_path(name)} for name in names], lambda: None)


@snapshot.command("protect")
@click.argument("name", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.option("--off", is_flag=True, help="Remove the protection.")
@pass_app
def protect(app: App, name: str, off: bool) -> None:
    """Protect a snapshot from deletion.

    Its volume can move to the recycle bin, but does not expire there and cannot be deleted
    permanently.
    """
    Snapshots(app).protect(name, protected=not off)
    text = f"{volume_path(name)} is " + ("no longer protected" if off else "protected")
    app.emit({"path": volume_path(name), "protected": not off}, lambda: click.echo(text))


@snapshot.command("diff")
@click.argument("older", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.argument("newer", metavar="[VOLUME[@NAME]]", type=VOLUME, required=False)
@pass_app
def diff(app: App, older: str, newer: str | None) -> None:
    """List the ranges that changed since a snapshot.

    The command compares the snapshot with its volume or with a later snapshot. Every range that was
    written counts as changed, even if its data is the same.
    """
    with query_bar(app) as bar:
        found = Snapshots(app).diff(older, newer, progress=bar)

    def human() -> None:
        rows = ((r.offset, r.length) for r in found.ranges)
        table([">offset", ">length"], rows, "nothing has changed")
        total = format_size(found.changed)
        click.echo(f"{total} changed from {found.older} to {found.newer}", err=True)

    app.emit(found, human)


@snapshot.command("rollback")
@click.argument("name", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.option(
    "--take-over", is_flag=True,
    help="Fence a client that has the volume open, and allow a volume that is exported.",
)  # fmt: skip
@click.option(
    "--no-snapshot", is_flag=True,
    help="Do not create a snapshot of the current state first.",
)  # fmt: skip
@_if_uuid
@pass_app
def rollback(app: App, name: str, take_over: bool, no_snapshot: bool, if_uuid: str | None) -> None:
    """Roll a volume back to a snapshot.

    The command first saves the current state as another snapshot. It then writes only the data that
    differs. An interrupted rollback leaves a mix of both states in the volume, which cannot be used
    until you run the command again, or run `copygate volume accept`.
    """
    with printed_notes(), progress_bar(app) as bar:
        done = Snapshots(app).rollback(
            name, take_over=take_over, keep_current=not no_snapshot, if_uuid=if_uuid,
            progress=bar, notice=app.note,
        )  # fmt: skip
    text = f"{done.volume} rolled back to {done.path}; {format_size(done.written)} written"
    app.emit(done, lambda: click.echo(text))


@snapshot.command("schedule")
@click.argument("volume", type=VOLUME)
@click.option(
    "--every", type=PERIOD, metavar="PERIOD",
    help="Interval between snapshots, for example 30m, 1h or 1d.",
)  # fmt: skip
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Snapshots to keep. For example, 24h,7d,6mo keeps the last snapshot of each of 24 hours, "
    "7 days and 6 months. The units are min, h, d, w, mo and y.",
)  # fmt: skip
@click.option("--off", is_flag=True, help="Remove the schedule. Existing snapshots are kept.")
@pass_app
def schedule(app: App, *, volume: str, every: int | None, keep: str | None, off: bool) -> None:
    """Show or set the snapshot schedule of a volume.

    The MDS creates the scheduled snapshots of VOLUME and deletes old scheduled snapshots. Without
    options, the command shows the schedule.
    """
    if (every is None) != (keep is None) or (off and every is not None):
        raise click.UsageError("specify both --every and --keep, or only --off, or no options")
    snapshots = Snapshots(app)
    if every is not None and keep is not None:
        snapshots.set_schedule(volume, every=every, keep=keep)
    elif off:
        snapshots.remove_schedule(volume)
    found = snapshots.get_schedule(volume)

    def human() -> None:
        if found.every_s is None:
            click.echo(f"{found.volume} has no schedule")
            return
        kept = ",".join(format_rule(rule.count, rule.period_s) for rule in found.keep)
        click.echo(f"{found.volume}: every {format_interval(found.every_s)}, keeps {kept}")
        if found.problem:
            click.echo(f"  scheduled snapshots are not being created: {found.problem}")

    app.emit(found, human)
