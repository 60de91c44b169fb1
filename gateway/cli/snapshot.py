# SPDX-License-Identifier: BSD-3-Clause
"""`copygate snapshot ...`: volumes as they were."""

from __future__ import annotations

import contextlib
import uuid
from typing import TYPE_CHECKING, Any

import click

from gateway.api.retention import COUNT_MAX as COUNT_MAX  # noqa: PLC0414
from gateway.api.retention import parse_keep
from gateway.api.usage import held_alone
from gateway.cli.app import PERIOD, SNAPSHOT, VOLUME, App, pass_app, table, volume_path
from gateway.cli.cluster import Cluster, connect
from gateway.cli.volume import walk
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.units import format_size

if TYPE_CHECKING:
    from collections.abc import Sequence

    from gateway.client.mds import Snapshot

MARK = "@"


def describe(found: Snapshot) -> dict[str, Any]:
    """A snapshot for --json."""
    return {
        "path": found.path,
        "volume": found.path.rpartition(MARK)[0],
        "name": found.name,
        "number": found.number,
        "size": found.size,
        "created": found.created.isoformat(),
        "uuid": str(uuid.UUID(bytes=found.uuid)),
        "protected": found.is_protected,
        "pending": found.is_pending,
        "deleting": found.is_being_deleted,
        "suspect": found.is_suspect,
    }


def find(cluster: Cluster, name: str) -> Snapshot:
    """The snapshot "volume@name"."""
    path = volume_path(name)
    volume, mark, own = path.rpartition(MARK)
    if not mark:
        raise InvalidArgumentError(
            "expected a snapshot, not a volume",
            context={"path": path},
            hint=f"specify the snapshot as {path}@NAME",
        )
    found = [s for s in cluster.snapshots(volume) if s.name == own and not s.is_being_deleted]
    if not found:
        cluster.get(path)  # says that it is not there
    return found[0]


@click.group()
def snapshot() -> None:
    """Create, manage and roll back to snapshots.

    You can read a snapshot, VOLUME@NAME, wherever you can read a volume: export it, attach it or
    copy it to an image. Later changes to the volume use additional space, once for each snapshot
    that needs the old data. See docs/snapshots.md.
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
    _, mark, own = name.rpartition(MARK)
    names = [name, *(other if MARK in other or not mark else other + mark + own for other in group)]
    with connect(app) as cluster:
        taken = cluster.create_snapshots(names)
    made = taken[0]

    def human() -> None:
        for one in taken:
            click.echo(f"{one.path} created ({format_size(one.size)})")
        if made.is_pending:
            click.echo(
                "the snapshot is pending: earlier writes are still in flight, or the volume's\n"
                "writer does not respond. Until it is final, it may receive further writes",
                err=True,
            )

    app.emit([describe(one) for one in taken] if group else describe(made), human)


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
    with connect(app) as cluster:
        if volume is None:
            by_volume = _all_snapshots(cluster)
        else:
            by_volume = {volume_path(volume): cluster.snapshots(volume)}
    found = [s for snapshots in by_volume.values() for s in snapshots]
    held = _exclusive_bytes(app, by_volume) if used else {}
    columns = ["snapshot", ">size", "created", "state"]
    rows = [
        [s.path, format_size(s.size), f"{s.created.astimezone():%Y-%m-%d %H:%M:%S}", _state(s)]
        for s in found
    ]
    if used:
        columns.insert(2, ">exclusive")
        for row, s in zip(rows, found, strict=True):
            row.insert(2, format_size(held[s.path, s.number]) if (s.path, s.number) in held else "")
    data = [describe(s) | ({"alone": held.get((s.path, s.number))} if used else {}) for s in found]
    app.emit(data, lambda: table(columns, rows, "no snapshots"))


def _all_snapshots(cluster: Cluster) -> dict[str, Sequence[Snapshot]]:
    """The snapshots of every volume of the caller, by volume path. Omits the recycle bin."""
    from gateway.rpc.curvebs import RECYCLE_BIN  # noqa: PLC0415

    found = {}
    for path, item in walk(cluster, "/", recursive=True):
        if not item.is_folder and not path.startswith(f"/{RECYCLE_BIN}/"):
            with contextlib.suppress(NotFoundError):  # deleted or renamed since it was listed
                found[path] = cluster.snapshots(path)
    return found


def _exclusive_bytes(
    app: App, by_volume: dict[str, Sequence[Snapshot]]
) -> dict[tuple[str, int], int]:
    """The bytes that only one snapshot uses, by its path and number.

    Numbers repeat across volumes, and a snapshot that is being deleted can share its path.
    """
    held = {}
    for path, snapshots in by_volume.items():
        if readable := [s for s in snapshots if not s.is_being_deleted]:
            for s, count in zip(readable, held_alone(app, path, readable), strict=True):
                held[s.path, s.number] = count
    return held


def _state(found: Snapshot) -> str:
    if found.is_being_deleted:
        return "being deleted"
    if found.is_suspect:
        return "suspect"
    if found.is_pending:
        return "pending"
    return "protected" if found.is_protected else ""


@snapshot.command("delete")
@click.argument("names", metavar="VOLUME@NAME...", type=SNAPSHOT, nargs=-1, required=True)
@pass_app
def delete(app: App, names: tuple[str, ...]) -> None:
    """Delete snapshots.

    Their space is freed in the background.
    """
    with connect(app) as cluster:
        for name in names:
            cluster.delete_snapshot(name)
            app.note(f"{volume_path(name)} deleted")
    if app.json:
        app.emit([{"path": volume_path(name)} for name in names], lambda: None)


@snapshot.command("protect")
@click.argument("name", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.option("--off", is_flag=True, help="Remove the protection.")
@pass_app
def protect(app: App, name: str, off: bool) -> None:
    """Protect a snapshot from deletion."""
    with connect(app) as cluster:
        cluster.protect_snapshot(name, protected=not off)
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
    from gateway.core import Client  # noqa: PLC0415 - the compiled part

    with connect(app) as cluster:
        base = find(cluster, older)
        volume = base.path.rpartition(MARK)[0]
        path = volume_path(newer) if newer else volume
        _check_pair(cluster, base, volume, path)
    with (
        Client(app.mds, owner=app.owner, root_password=app.root_password()) as client,
        client.open_volume(path, read_only=True) as opened,
    ):
        found = merged(opened.changes(base.number, opened.info().size, 0))
    total = sum(length for _, length in found)
    data = {
        "from": base.path,
        "to": path,
        "changed": total,
        "ranges": [{"offset": offset, "length": length} for offset, length in found],
    }

    def human() -> None:
        table([">offset", ">length"], found, "nothing has changed")
        click.echo(f"{format_size(total)} changed from {base.path} to {path}", err=True)

    app.emit(data, human)


def _check_pair(cluster: Cluster, base: Snapshot, volume: str, path: str) -> None:
    if path == volume:
        return
    later = find(cluster, path)
    if later.path.rpartition(MARK)[0] != volume or later.number <= base.number:
        raise InvalidArgumentError(
            f"{path} is not a snapshot of {volume} that is newer than {base.path}",
            hint="specify two snapshots of the same volume, the older one first",
        )


def merged(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Ranges in order, those that touch as one."""
    found: list[tuple[int, int]] = []
    for offset, length in ranges:
        if found and sum(found[-1]) == offset:
            found[-1] = (found[-1][0], found[-1][1] + length)
        else:
            found.append((offset, length))
    return found


@snapshot.command("rollback")
@click.argument("name", metavar="VOLUME@NAME", type=SNAPSHOT)
@click.option("--take-over", is_flag=True, help="Fence a client that has the volume open.")
@click.option(
    "--no-snapshot", is_flag=True,
    help="Do not create a snapshot of the current state first.",
)  # fmt: skip
@pass_app
def rollback(app: App, name: str, take_over: bool, no_snapshot: bool) -> None:
    """Roll a volume back to a snapshot.

    The command first saves the current state as another snapshot. It then writes only the data that
    differs. An interrupted rollback leaves a mix of both states in the volume. To resume, run the
    command again with --no-snapshot.
    """
    from gateway.api.rollback import roll_back  # noqa: PLC0415 - the compiled part

    with connect(app) as cluster:
        base = find(cluster, name)
        volume = base.path.rpartition(MARK)[0]
        cluster.refuse_in_use(volume, take_over=take_over)
        written, kept = roll_back(app, cluster, base, volume, keep=not no_snapshot)
    data = {"path": base.path, "volume": volume, "written": written, "kept": kept and kept.path}
    text = f"{volume} rolled back to {base.path}; {format_size(written)} written"
    app.emit(data, lambda: click.echo(text))


@snapshot.command("schedule")
@click.argument("volume", type=VOLUME)
@click.option(
    "--every", type=PERIOD, metavar="PERIOD",
    help="Interval between snapshots, for example 30m, 1h or 1d.",
)  # fmt: skip
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Snapshots to keep. For example, 24h,7d,4w keeps the last snapshot of each of 24 hours, "
    "7 days and 4 weeks.",
)  # fmt: skip
@click.option("--off", is_flag=True, help="Remove the schedule. Existing snapshots are kept.")
@pass_app
def schedule(app: App, *, volume: str, every: int | None, keep: str | None, off: bool) -> None:
    """Show or set the snapshot schedule of a volume.

    The MDS creates the scheduled snapshots of VOLUME and deletes old scheduled snapshots. Without
    options, the command shows the schedule.
    """
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule  # noqa: PLC0415

    if (every is None) != (keep is None) or (off and every is not None):
        raise click.UsageError("specify both --every and --keep, or only --off, or no options")
    with connect(app) as cluster:
        if every is not None and keep is not None:
            cluster.schedule_snapshots(
                volume, SnapshotSchedule(everyS=every, keep=parse_keep(keep))
            )
        elif off:
            cluster.schedule_snapshots(volume, None)
        found = cluster.get(volume).schedule
        missed = cluster.status().missed_schedules if found else ()
    path = volume_path(volume)
    problem = next((m.reason for m in missed if m.volume == path), None)
    counts = [{"count": k.count, "period_s": k.periodS} for k in found.keep] if found else []
    data = {"volume": path, "every_s": found and found.everyS, "keep": counts, "problem": problem}

    def human() -> None:
        if found is None:
            click.echo(f"{path} has no schedule")
            return
        kept = ",".join(_short(k.periodS, k.count) for k in found.keep)
        click.echo(f"{path}: every {_short(found.everyS)}, keeps {kept}")
        if problem:
            click.echo(f"  scheduled snapshots are not being created: {problem}")

    app.emit(data, human)


def _short(period_s: int, count: int = 1) -> str:
    """As the options have it: 24h."""
    for unit, length in (("w", 604_800), ("d", 86_400), ("h", 3600), ("m", 60)):
        if period_s % length == 0:
            return f"{count * period_s // length}{unit}"
    return f"{count * period_s}s"
