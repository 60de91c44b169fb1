# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume ...`: the namespace of the MDS."""

import shlex
from typing import Any

import click

from gateway.base.results import to_json
from gateway.cli.app import SIZE, VOLUME, App, pairs, pass_app, table
from gateway.cli.condition import condition_rows, forget_jobs
from gateway.cli.limit import summary, volume_limit
from gateway.cli.link import link, unlink
from gateway.cli.locate import locate
from gateway.cli.move import move
from gateway.cli.progress import query_bar
from gateway.client._capabilities import Capability
from gateway.errors import AccessError
from gateway.units import format_size
lazy from gateway import held
lazy from gateway.api.volumes import DirectoryInfo, VolumeInfo, Volumes
lazy from gateway.records import Volume
lazy from gateway.rpc.curvebs import RECYCLE_BIN
lazy from gateway.volumes import deletions, namespace
lazy from gateway.volumes.names import volume_path

SHOWN_MAX = 1000
"""Rows for people, if nothing else is said."""


def _created(entry: VolumeInfo | DirectoryInfo) -> str:
    return f"{entry.created.astimezone():%Y-%m-%d %H:%M}"


def _size(entry: VolumeInfo | DirectoryInfo) -> str:
    return "directory" if entry.type == "folder" else format_size(entry.size)


def _pool(entry: VolumeInfo | DirectoryInfo) -> str:
    if entry.type == "folder":
        return ""
    if entry.link:
        return entry.link.image
    return (entry.pool or "-") + (f" (moving to {entry.moving_to})" if entry.moving_to else "")


def _name(entry: VolumeInfo | DirectoryInfo) -> str:
    if entry.type != "folder" and entry.held:
        return f"{entry.path} (held)"
    if entry.type != "folder" and entry.rewrite and not entry.unfinished:
        state = "rolled back" if entry.partial_rollback else "overwritten"
        return f"{entry.path} (partially {state})"
    operation = None if entry.type == "folder" else entry.unfinished
    return f"{entry.path} (unfinished {operation})" if operation else entry.path


def _condition(entry: VolumeInfo | DirectoryInfo) -> str:
    return "" if entry.type == "folder" else entry.condition.summary if entry.condition else "-"


def _used(count: int | None) -> str:
    return "unknown" if count is None else format_size(count)


@click.group()
def volume() -> None:
    """Create, inspect, change and delete volumes."""


volume.add_command(volume_limit)
volume.add_command(forget_jobs)
volume.add_command(link)
volume.add_command(locate)
volume.add_command(move)
volume.add_command(unlink)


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
    volumes = Volumes(app)
    made = (
        volumes.create(name, size, stripe_unit=stripe_unit, stripe_count=stripe_count, pool=pool)
        if size is not None
        else volumes.create_directory(name)
    )
    app.emit(made, lambda: click.echo(f"{made.path} created ({_size(made)})"))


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

    FOLDER is the directory (default: /). Address space (`allocated` in JSON) is assigned in
    segments of 1 GiB and is not disk usage. --used shows the written data.
    """
    if used and deleted:
        raise click.UsageError("--used cannot be combined with --deleted")
    if after is not None and (recursive or deleted):
        raise click.UsageError("--after cannot be combined with --recursive or --deleted")
    volumes, most = Volumes(app), limit or (None if app.json else SHOWN_MAX)
    listed = (
        volumes.list_deleted()
        if deleted
        else volumes.list(folder, recursive=recursive, after=after, limit=most and most + 1)
    )
    found = listed[:most]
    with query_bar(app) as bar:
        paths = [e.path for e in found if used and e.type != "folder"]
        written = volumes.used(*paths, progress=bar)
    if used and any(e.type != "folder" and e.link for e in found):
        # Opening a linked volume has reported its image's present name and size.
        again = volumes.list(folder, recursive=recursive, after=after, limit=most)
        present = {e.path: e for e in again}
        found = [present.get(e.path, e) for e in found]

    def human() -> None:
        columns = ["volume", ">size", ">address space", *([">used"] if used else [])]
        rows = []
        for e in found:
            allocated = "" if e.type == "folder" else "-" if e.link else format_size(e.allocated)
            usage = [_used(written[e.path]) if e.path in written else ""] if used else []
            facts = [_pool(e), e.owner, _created(e), e.id, *([] if deleted else [_condition(e)])]
            rows.append([_name(e), _size(e), allocated, *usage, *facts])
        empty = "no deleted volumes" if deleted else "no volumes"
        columns += ["pool", "owner", "created", ">id", *([] if deleted else ["condition"])]
        table(columns, rows, empty)
        if not (used or deleted) and any(e.type != "folder" and e.allocated for e in found):
            is_ours = Capability.SERVICES in app.capabilities
            advice = ": --used shows the written data" if is_ours else ""
            click.echo(f"address space is not disk usage{advice}", err=True)
        if len(listed) > len(found):
            last = found[-1].path.rpartition("/")[2]
            next_page = "" if recursive or deleted else f"--after {shlex.quote(last)}, or "
            click.echo(f"more entries exist: use {next_page}--limit N", err=True)

    app.emit([to_json(e) | {"used": written.get(e.path)} for e in found] if used else found, human)


@volume.command("info")
@click.argument("name", type=VOLUME)
@pass_app
def info(app: App, name: str) -> None:
    """Show the size, pool, clients and condition of a volume."""
    with query_bar(app) as bar:
        found = Volumes(app).details(name, progress=bar)
    stripes = f"{found.stripe_count} of {format_size(found.stripe_unit)}"
    used = _used(found.used)
    if ceph := found.link:
        placement = [
            ("linked to", ceph.image + ("" if ceph.snapshot_id is None else " (read-only)")),
            ("ceph cluster", ceph.fsid),
            ("ceph user", ceph.ceph_user),
            ("ceph writer", ceph.writer or "none"),
            *([("cannot read", found.link_error)] if found.link_error else []),
        ]
    else:
        placement = [
            ("address space", f"{format_size(found.allocated)} in whole segments (not disk usage)"),
            ("stripes", stripes if found.stripe_count > 1 else "none"),
            ("pool", _pool(found)),
        ]
    rows = [
        ("volume", _name(found)),
        ("size", f"{format_size(found.size)} ({found.size} bytes)"),
        ("used", used),
        ("owner", found.owner),
        ("created", _created(found)),
        ("epoch", found.epoch),
        ("id", found.id),
        ("uuid", found.uuid or "-"),
        *placement,
        *([] if found.parent is None else [("clone of", found.parent)]),
        ("limits", summary(found.limits)),
        ("clients", ", ".join(found.clients) or "none"),
        *([("unknown", held.describe(found.held))] if found.held else []),
        *(condition_rows(found.condition) if found.condition else []),
    ]
    app.emit(found, lambda: pairs(rows))


@volume.command("resize")
@click.argument("name", type=VOLUME)
@click.argument("size")
@click.option(
    "--force", is_flag=True,
    help="Allow a size that is many times the capacity of the volume's pool.",
)  # fmt: skip
@pass_app
def resize(app: App, name: str, size: str, force: bool) -> None:
    """Extend a volume.

    SIZE is the new size, and +SIZE is the amount to add. The volume can stay in use. Because a
    volume cannot shrink, the command refuses an implausibly large size unless --force is given.
    """
    before, after = Volumes(app).get(name), Volumes(app).resize(name, size, force=force)
    app.emit(after, lambda: click.echo(f"{after.path}: {_size(before)} -> {_size(after)}"))


@volume.command("rename")
@click.argument("old", type=VOLUME)
@click.argument("new")
@click.option(
    "--force", is_flag=True,
    help="Also rename an unfinished volume, or a file system's data volume. It becomes an ordinary "
    "volume with its present data.",
)  # fmt: skip
@pass_app
def rename(app: App, old: str, new: str, force: bool) -> None:
    """Rename a volume.

    No client may have the volume open.
    """
    Volumes(app).rename(old, new, force=force)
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
@click.option(
    "--if-id", type=click.IntRange(1), metavar="ID",
    help="Fail if the name has passed to a volume with another ID.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True,
    help="Also delete a file system's data volume. The file system loses all its files.",
)  # fmt: skip
@pass_app
def delete(
    app: App,
    *,
    name: str,
    permanent: bool,
    with_snapshots: bool,
    volume_id: int | None,
    if_id: int | None,
    force: bool,
) -> None:
    """Delete a volume or an empty directory.

    The volume moves to the recycle bin, where it stays recoverable for 30 days (see `copygate mds
    --keep-deleted`). Its space is freed after that time, or immediately with --permanent.

    To permanently delete a volume that is already in the recycle bin, use --permanent --id. Run
    `copygate volume list --deleted` to see the IDs.

    A protected snapshot prevents both expiry and permanent deletion. The Ceph image of a linked
    volume is never deleted.
    """
    if volume_id is not None and not permanent:
        raise click.UsageError("--id requires --permanent")
    path = volume_path(name)
    found = None if permanent or app.json else namespace.find(app, path)
    deletions.after_clones(
        lambda: Volumes(app).delete(
            path, permanent=permanent, volume_id=volume_id, with_snapshots=with_snapshots,
            if_id=if_id, force=force,
        ),
        app.note,
    )  # fmt: skip
    text = f"{path} deleted{_in_bin(shlex.quote(path), found)}"
    app.emit({"path": path, "permanent": permanent}, lambda: click.echo(text))


def _in_bin(name: str, found: Volume | None) -> str:
    if found is None or found.is_folder:
        return ""
    undo = f"; to undo, run: copygate volume recover {name}"
    if found.link is not None:
        return undo
    return (
        f"{undo}\nthe recycle bin keeps its space; to free it, run: "
        f"copygate volume delete {name} --permanent --id {found.id}"
    )


@volume.command("recover")
@click.argument("name", type=VOLUME)
@click.argument("new_name", required=False)
@click.option(
    "--id", "volume_id", type=click.IntRange(1), default=None,
    help="ID of the volume to recover, if several deleted volumes have this name.",
)  # fmt: skip
@pass_app
def recover(app: App, name: str, new_name: str | None, volume_id: int | None) -> None:
    """Recover a deleted volume.

    It gets its original name, or NEW_NAME. If several deleted volumes have that NAME, the most
    recently deleted volume is recovered. CurveBS recovers the most recently created one.
    """
    found = Volumes(app).recover(name, volume_id=volume_id, new_name=new_name)
    app.emit(found, lambda: click.echo(f"{found.path} recovered ({_size(found)})"))


@volume.command("accept")
@click.argument("name", type=VOLUME, required=False)
@click.option(
    "--all", "all_held", is_flag=True,
    help="Accept every held volume, also in the recycle bin, but no partial rewrite.",
)  # fmt: skip
@click.option("--take-over", is_flag=True, help="Fence the operation if it may still be running.")
@pass_app
def accept(app: App, name: str | None, all_held: bool, take_over: bool) -> None:
    """Use a held or partially rewritten volume as it is.

    An interrupted rollback, overwriting import or transfer leaves a mix of two states, and the
    volume cannot be used. This command makes it usable as it is. Its file system may be damaged.
    To get a consistent volume instead, repeat the operation or roll back to a snapshot.

    A volume is held if `copygate mds recover` cannot determine everything about it, if `copygate
    copyset force` may have lost its writes, or if a second site has promoted its replica. `copygate
    volume info` shows what is unknown. Check that, and stop the volume's clients first.
    """
    if all_held == (name is not None):
        raise click.UsageError("specify either NAME or --all")
    volumes = Volumes(app)
    if name is not None:
        one = _accept(volumes, volumes.get(name), take_over=take_over)
        app.emit(one, lambda: click.echo(_accepted(volumes, one)))
        return
    entries = [*volumes.list(recursive=True), *volumes.list(f"/{RECYCLE_BIN}")]
    waiting = {entry.path: entry for entry in entries if entry.type != "folder" and entry.held}
    done, refused = [], []
    for entry in waiting.values():
        try:
            # Another command may have released it, and a second call would accept a rewrite.
            if volumes.get(entry.path).held:
                done.append(_accept(volumes, entry, take_over=False))
                if not app.json:
                    click.echo(_accepted(volumes, done[-1]))
        except AccessError as error:
            refused.append(error)
    if refused:
        refused[0].hint = f"{len(refused)} volumes are still held; their owners must accept them"
        raise refused[0]
    app.emit(done, lambda: None if done else click.echo("no volume is held"))


def _accept(volumes: Volumes, found: VolumeInfo, *, take_over: bool) -> dict[str, Any]:
    result = {"path": found.path, "changed": volumes.accept(found.path, take_over=take_over)}
    return result | ({"unknown": found.held} if found.held else {})


def _accepted(volumes: Volumes, result: dict[str, Any]) -> str:
    path = result["path"]
    if not result["changed"]:
        return f"{path} is not being rewritten, and is not held"
    if "unknown" not in result:
        return f"{path} can be used again, with its present content"
    text = f"{path} is no longer held; still unknown: {held.describe(result['unknown'])}"
    if operation := volumes.get(path).rewrite:
        text += f"\n{path} cannot be used yet: repeat its interrupted {operation}, or accept again"
    return text
