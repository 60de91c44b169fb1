# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume ...`: the namespace of the MDS."""

from __future__ import annotations

import datetime
import shlex
import uuid
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from gateway.api.usage import used_bytes
from gateway.cli.app import SIZE, VOLUME, App, pairs, pass_app, table, volume_path
from gateway.cli.cluster import connect
from gateway.cli.locate import locate
from gateway.errors import BusyError, InvalidArgumentError, NotFoundError
from gateway.units import format_size

if TYPE_CHECKING:
    from gateway.cli.cluster import Cluster
    from gateway.client.mds import Volume

SHOWN_MAX = 1000
"""Rows for people, if nothing else is said."""
# What lists a folder must not run for ever in one that contains itself by some defect.
DEPTH_MAX = 32


def describe(volume: Volume, path: str) -> dict[str, Any]:
    """A volume for --json."""
    data: dict[str, Any] = {"path": path, "id": volume.id, "owner": volume.owner}
    if volume.is_folder:
        return data | {"type": "folder", "created": volume.created.isoformat()}
    data |= {
        "type": "snapshot" if volume.is_snapshot else "volume",
        "size": volume.size,
        "allocated": volume.allocated,
        "created": volume.created.isoformat(),
        "epoch": volume.epoch,
        "stripe_unit": volume.stripe_unit,
        "stripe_count": volume.stripe_count,
        "pool": volume.pool or None,
        "uuid": str(uuid.UUID(bytes=volume.uuid)) if len(volume.uuid) == 16 else None,
    }
    if volume.is_clone:
        data["parent"] = volume.parent
    if volume.original_path:
        data |= {"original_path": volume.original_path, "purging": volume.is_being_purged}
    return data


def _when(moment: datetime.datetime) -> str:
    return moment.astimezone().strftime("%Y-%m-%d %H:%M")


def _size(volume: Volume) -> str:
    return "directory" if volume.is_folder else format_size(volume.size)


def _used(count: int | None) -> str:
    return "unknown" if count is None else format_size(count)


def _allocated(volume: Volume) -> str:
    return "" if volume.is_folder else format_size(volume.allocated)


@click.group()
def volume() -> None:
    """Create, inspect, change and delete volumes."""


volume.add_command(locate)


@volume.command("create")
@click.argument("name")
@click.argument("size", type=SIZE, required=False)
@click.option(
    "--stripe-unit", type=SIZE, default=0,
    help="Size of a stripe unit in bytes. Requires --stripe-count.",
)  # fmt: skip
@click.option(
    "--stripe-count", type=click.IntRange(0, 4096), default=0,
    help="Number of chunks per stripe.",
)  # fmt: skip
@click.option("--pool", help='Pool that stores the volume (default: the pool "default").')
@click.option(
    "--folder", is_flag=True,
    help="Create a directory instead of a volume. A directory has no SIZE.",
)  # fmt: skip
@pass_app
def create(
    app: App,
    *,
    name: str,
    size: int | None,
    stripe_unit: int,
    stripe_count: int,
    pool: str | None,
    folder: bool,
) -> None:
    """Create a volume.

    SIZE is in bytes, with an optional suffix that is a power of two: 512M, 10G, 1TiB. The volume
    uses no space until it is written.
    """
    if folder == (size is not None):
        raise click.UsageError("specify either SIZE or --folder")
    with connect(app) as cluster:
        made = (
            cluster.create(
                name, size, stripe_unit=stripe_unit, stripe_count=stripe_count, pool=pool
            )
            if size is not None
            else cluster.create_folder(name)
        )
    path = volume_path(name)
    app.emit(describe(made, path), lambda: click.echo(f"{path} created ({_size(made)})"))


def walk(
    cluster: Cluster, folder: str, *, recursive: bool, after: str = "", depth: int = 0
) -> Iterator[tuple[str, Volume]]:
    """What a folder has, behind the name ``after``, page by page; each folder before what is in
    it."""
    more = True
    while more:
        page, after = cluster.list_page(folder, after)
        more = bool(after)
        for item in page:
            path = f"{folder.rstrip('/')}/{item.name}"
            yield path, item
            if recursive and item.is_folder and depth < DEPTH_MAX:
                yield from walk(cluster, path, recursive=True, depth=depth + 1)


@volume.command("list")
@click.argument("folder", default="/")
@click.option("-r", "--recursive", is_flag=True, help="Also list the contents of subdirectories.")
@click.option("--deleted", is_flag=True, help="List the volumes in the recycle bin.")
@click.option(
    "--limit", type=click.IntRange(1), metavar="N",
    help=f"List at most N entries (default: {SHOWN_MAX}; all with --json).",
)  # fmt: skip
@click.option("--after", metavar="NAME", help="Start after this name, to list the next page.")
@click.option(
    "--used", is_flag=True,
    help="Also query the chunkservers for the amount of data written.",
)  # fmt: skip
@pass_app
def list_volumes(
    app: App,
    *,
    folder: str,
    recursive: bool,
    deleted: bool,
    limit: int | None,
    after: str | None,
    used: bool,
) -> None:
    """List the volumes in a directory.

    FOLDER is the directory (default: /). Space is allocated in segments of 1 GiB, but only written
    data uses disk space.
    """
    if used and deleted:
        raise click.UsageError("--used cannot be combined with --deleted")
    if after is not None and (recursive or deleted):
        raise click.UsageError("--after cannot be combined with --recursive or --deleted")
    most = limit or (None if app.json else SHOWN_MAX)
    with connect(app) as cluster:
        if deleted:
            found = [(item.original_path or item.name, item) for item in cluster.list_deleted()]
        else:
            entries = walk(cluster, volume_path(folder), recursive=recursive, after=after or "")
            found = list(islice(entries, most and most + 1))
    more = most is not None and len(found) > most
    found = found[:most]

    written = used_bytes(app, [p for p, item in found if not item.is_folder]) if used else {}

    def human() -> None:
        columns = ["volume", ">size", ">allocated", "owner", "created", ">id"]
        rows: list[list[object]] = [
            [path, _size(item), _allocated(item), item.owner, _when(item.created), item.id]
            for path, item in found
        ]
        if used:
            columns.insert(3, ">used")
            for row, (path, _) in zip(rows, found, strict=True):
                row.insert(3, _used(written.get(path)) if path in written else "")
        table(columns, rows, "no deleted volumes" if deleted else "no volumes")
        if more:
            last = found[-1][0].rpartition("/")[2]
            next_page = "" if recursive or deleted else f"--after {shlex.quote(last)}, or "
            click.echo(f"more entries exist: use {next_page}--limit N", err=True)

    data = [describe(item, path) for path, item in found]
    for item in data if used else ():
        item["used"] = written.get(item["path"])
    app.emit(data, human)


@volume.command("info")
@click.argument("name", type=VOLUME)
@pass_app
def info(app: App, name: str) -> None:
    """Show the size, allocation, epoch and clients of a volume."""
    with connect(app) as cluster:
        found = cluster.get(name)
        sessions = cluster.sessions(name)
    path = volume_path(name)
    used = used_bytes(app, [path])[path]
    data = describe(found, path) | {"used": used, "sessions": sessions}

    def human() -> None:
        pairs(
            [
                ("volume", data["path"]),
                ("size", f"{format_size(found.size)} ({found.size} bytes)"),
                ("used", f"{_used(used)}, of {format_size(found.allocated)} allocated"),
                ("owner", found.owner),
                ("created", _when(found.created)),
                ("epoch", found.epoch),
                ("id", found.id),
                ("uuid", data["uuid"] or "-"),
                ("stripes", _stripes(found)),
                ("pool", found.pool or "-"),
                *([("clone of", found.parent)] if found.is_clone else []),
                ("clients", ", ".join(sessions) or "none"),
            ]
        )

    app.emit(data, human)


def _stripes(found: Volume) -> str:
    if found.stripe_count <= 1:
        return "none"
    return f"{found.stripe_count} of {format_size(found.stripe_unit)}"


@volume.command("resize")
@click.argument("name", type=VOLUME)
@click.argument("size")
@click.option(
    "--force", is_flag=True,
    help="Allow a size that is many times the capacity of the cluster.",
)  # fmt: skip
@pass_app
def resize(app: App, name: str, size: str, force: bool) -> None:
    """Extend a volume.

    SIZE is the new size, and +SIZE is the amount to add. The volume can stay in use. Because a
    volume cannot shrink, the command refuses an implausibly large size unless --force is given.
    """
    from gateway.units import parse_size  # noqa: PLC0415

    with connect(app) as cluster:
        before = cluster.get(name)
        wanted = parse_size(size.removeprefix("+")) + (before.size if size.startswith("+") else 0)
        if wanted < before.size:
            raise InvalidArgumentError(
                f"cannot shrink the volume below its current size of {format_size(before.size)}",
                context={"volume": volume_path(name), "size": size},
                hint="create a smaller volume and copy the data to it",
            )
        if wanted != before.size:
            cluster.resize(name, wanted, force=force)
        after = cluster.get(name)
    text = f"{volume_path(name)}: {format_size(before.size)} -> {format_size(after.size)}"
    app.emit(describe(after, volume_path(name)), lambda: click.echo(text))


@volume.command("rename")
@click.argument("old", type=VOLUME)
@click.argument("new")
@pass_app
def rename(app: App, old: str, new: str) -> None:
    """Rename a volume.

    No client may have the volume open.
    """
    with connect(app) as cluster:
        cluster.rename(old, new)
    paths = {"old": volume_path(old), "path": volume_path(new)}
    app.emit(paths, lambda: click.echo(f"{paths['old']} is now {paths['path']}"))


@volume.command("delete")
@click.argument("name", type=VOLUME)
@click.option("--permanent", is_flag=True, help="Delete permanently, bypassing the recycle bin.")
@click.option(
    "--with-snapshots", is_flag=True,
    help="Delete the volume even if it has snapshots. The snapshots are deleted with it.",
)  # fmt: skip
@click.option(
    "--id", "volume_id", type=click.IntRange(1), default=None,
    help="With --permanent: ID of the volume in the recycle bin to delete.",
)  # fmt: skip
@pass_app
def delete(
    app: App, *, name: str, permanent: bool, with_snapshots: bool, volume_id: int | None
) -> None:
    """Delete a volume or an empty directory.

    The volume moves to the recycle bin, where it stays recoverable for 30 days (see `copygate mds
    --keep-deleted`). Its space is freed after that time, or immediately with --permanent.

    To permanently delete a volume that is already in the recycle bin, use --permanent --id. Run
    `copygate volume list --deleted` to see the IDs.
    """
    if volume_id is not None and not permanent:
        raise click.UsageError("--id requires --permanent")
    path = volume_path(name)
    with connect(app) as cluster:
        cluster.delete(
            path, permanent=permanent, volume_id=volume_id, with_snapshots=with_snapshots
        )
    text = f"{path} deleted" + (
        "" if permanent else f"; to undo, run: copygate volume recover {path}"
    )
    data = {"path": path, "permanent": permanent}
    app.emit(data, lambda: click.echo(text))


@volume.command("recover")
@click.argument("name", type=VOLUME)
@click.option(
    "--id", "volume_id", type=click.IntRange(1), default=None,
    help="ID of the volume to recover, if several deleted volumes have this name.",
)  # fmt: skip
@pass_app
def recover(app: App, name: str, volume_id: int | None) -> None:
    """Recover a deleted volume under its original name.

    If several deleted volumes have that name, the most recently deleted volume is recovered.
    """
    path = volume_path(name)
    with connect(app) as cluster:
        if cluster.find(path) is not None:
            raise BusyError(
                "the name is already in use",
                context={"volume": path},
                hint="rename the existing volume first",
            )
        try:
            cluster.recover(path, volume_id or 0)
        except NotFoundError as error:
            error.hint = error.hint or "see: copygate volume list --deleted"
            raise
        found = cluster.get(path)
    app.emit(describe(found, path), lambda: click.echo(f"{path} recovered ({_size(found)})"))
