# SPDX-License-Identifier: BSD-3-Clause
"""`copygate backup ...`: volumes in a folder or an object store outside the cluster."""

from __future__ import annotations

import contextlib
import functools
import secrets
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import asdict
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app, table, volume_path
from gateway.cli.cluster import connect
from gateway.cli.image import STORE_TIMEOUT, progress
from gateway.cli.snapshot import parse_keep
from gateway.errors import (
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
)
from gateway.units import format_size

if TYPE_CHECKING:
    from gateway.backup.curvebs import CurveSnapshot
    from gateway.backup.layout import Source
    from gateway.backup.repository import Backup, Repository
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule

DAY_S = 86_400
RATE_MIN = 64 << 10
"""With less an interrupted backup could not be told from a slow one."""


def _on_target(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds TARGET and what is needed to use it. The command gets a function that opens it."""

    @click.argument("target", type=click.Path())
    @click.option(
        "--key-file", type=click.Path(path_type=Path, dir_okay=False),
        help="File with the key that encrypts the backups (64 hexadecimal digits).",
    )  # fmt: skip
    @click.option(
        "--endpoint", metavar="URL",
        help="S3 endpoint (default: AWS_ENDPOINT_URL, or Amazon S3).",
    )  # fmt: skip
    @click.option("--region", help="S3 region (default: AWS_REGION).")
    @functools.wraps(function)
    def wrapper(
        *args: Any,
        target: str,
        key_file: Path | None,
        endpoint: str | None,
        region: str | None,
        **kwargs: Any,
    ) -> Any:
        def opened(
            *, create: bool = False, curvebs: tuple[str, int] | None = None
        ) -> Repository | CurveSnapshot:
            """``curvebs``: not ours, but this snapshot of CurveBS, and the length of its volume."""
            from gateway.backup.repository import Repository  # noqa: PLC0415 - large libraries
            from gateway.backup.seal import read_key  # noqa: PLC0415
            from gateway.backup.target import Target  # noqa: PLC0415

            if curvebs is not None:
                from gateway.backup.curvebs import CurveSnapshot  # noqa: PLC0415

                place = Target(target, endpoint=endpoint, region=region, rooted=True)
                return CurveSnapshot(place, *curvebs)
            key = read_key(key_file) if key_file else None
            place = Target(target, endpoint=endpoint, region=region, create=create)
            return Repository(place, key, create=create)

        return function(*args, opened=opened, **kwargs)

    return wrapper


_streams = click.option(
    "--streams", type=click.IntRange(1, 64), default=8, show_default=True,
    help="Number of backup objects to copy concurrently.",
)  # fmt: skip


def describe(found: Backup) -> dict[str, Any]:
    """A backup for --json."""
    names = ("id", "volume", "size", "snapshot", "base", "read", "added")
    return {name: getattr(found, name) for name in names} | {"created": found.created.isoformat()}


@click.group()
def backup() -> None:
    """Back up and restore volumes.

    Backups are stored outside the cluster, in TARGET: a directory or s3://BUCKET/PREFIX. S3
    credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A restore needs only the
    target and, for encrypted backups, the key. See docs/backup.md.
    """


@backup.command("create")
@click.argument("volume", metavar="VOLUME[@NAME]", type=VOLUME)
@_on_target
@_streams
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second, for example 50M.",
)  # fmt: skip
@pass_app
def create(
    app: App, *, volume: str, opened: Callable[..., Repository], streams: int, rate: int
) -> None:
    """Back up a volume or a snapshot.

    The volume can stay in use. The command creates a snapshot of the volume and keeps it until the
    next backup, which then reads only the changes. To resume an interrupted backup, run the command
    again.
    """
    from gateway.api import backup_plan  # noqa: PLC0415
    from gateway.backup.streams import end_at_once, yield_processor  # noqa: PLC0415
    from gateway.backup.write import Writer  # noqa: PLC0415
    from gateway.core import Client  # noqa: PLC0415 - the compiled part

    if 0 < rate < RATE_MIN:
        raise InvalidArgumentError(f"--rate must be at least {format_size(RATE_MIN)} per second")
    began = time.monotonic()
    end_at_once()
    yield_processor()
    with connect(app) as cluster:
        cluster.get(volume)  # before a target is made for nothing
        repository = opened(create=True)
        if repository.is_new:  # the folder may be where a file system should be mounted
            app.note(f"{repository.target.url} contains no backups: initialized as a new target")
        plan, resumed = backup_plan.begin(cluster, repository, volume_path(volume))
        if resumed:
            app.note(f"resuming interrupted backup {plan.id}")
        with (
            Client(app.mds, owner=app.owner, root_password=app.root_password()) as client,
            client.open_volume(
                plan.snapshot, read_only=True, io_timeout=float(STORE_TIMEOUT)
            ) as snapshot,
            progress(app, "backup") as report,
        ):
            changed = backup_plan.changes(cluster, repository, plan, snapshot)
            writer = Writer(repository, plan, snapshot, streams=streams, rate=rate)
            made = writer.run(changed, report)
        if plan.taken:
            backup_plan.delete_older(cluster, repository, plan)
    seconds = time.monotonic() - began
    data = describe(made) | {"resumed": resumed, "seconds": round(seconds, 3)}
    text = (
        f"backup {made.id} of {made.volume}: {format_size(made.read)} read, "
        f"{format_size(made.added)} added, in {seconds:.1f} s"
    )
    app.emit(data, lambda: click.echo(text))


@backup.command("list")
@_on_target
@pass_app
def list_backups(app: App, *, opened: Callable[..., Repository]) -> None:
    """List the backups, oldest first."""
    found = opened().backups()
    columns = ["backup", "volume", "created", ">size", ">read", ">added"]
    rows = [
        [
            *(b.id, b.volume, f"{b.created.astimezone():%Y-%m-%d %H:%M:%S}"),
            *map(format_size, (b.size, b.read, b.added)),
        ]
        for b in found
    ]
    app.emit([describe(b) for b in found], lambda: table(columns, rows, "no backups"))


def find(repository: Repository, name: str) -> Backup:
    """A backup by its own name, or the last one of a volume."""
    found = [b for b in repository.backups() if name == b.id or volume_path(name) == b.volume]
    if not found:
        raise NotFoundError(
            f"no backup has the ID or volume name {name}",
            context={"target": repository.target.url},
            hint="see `copygate backup list`",
        )
    # A new volume may have the name of an old one. But where backups of several come in turn they
    # are of different clusters, and the last of all need not be what is meant.
    first = next(i for i, b in enumerate(found) if b.volume_uuid == found[-1].volume_uuid)
    last = {b.volume_uuid: f"{b.id} from {b.host}" for b in found[first:]}
    if len(last) > 1:
        raise InvalidArgumentError(
            f"{len(last)} different volumes were backed up as {volume_path(name)}",
            context={"target": repository.target.url},
            hint=f"specify a backup ID; the latest of each volume: {', '.join(last.values())}",
        )
    return found[-1]


@backup.command("restore")
@_on_target
@click.argument("name", metavar="BACKUP|VOLUME")
@click.argument("new", metavar="NEW-VOLUME", type=VOLUME)
@_streams
@click.option(
    "--lazy", is_flag=True,
    help="Make NEW-VOLUME usable immediately and copy its data in the background.",
)  # fmt: skip
@click.option(
    "--curvebs", "length", type=SIZE, metavar="SIZE",
    help="Restore a CurveBS snapshot. TARGET is the location of the CurveBS snapshots, and SIZE "
    "is the size of the original volume. Name the snapshot as VOLUME@NUMBER.",
)  # fmt: skip
@click.option(
    "--listen", metavar="IP:PORT",
    help="With --lazy: address from which clients read data that is not restored yet (default: a "
    "Unix socket, if the MDS is on this machine).",
)  # fmt: skip
@pass_app
def restore(
    app: App,
    *,
    opened: Callable[..., Any],
    name: str,
    new: str,
    streams: int,
    lazy: bool,
    length: int | None,
    listen: str | None,
) -> None:
    """Restore a backup to a new volume.

    A volume name selects the latest backup of that volume. The new volume is named
    NEW-VOLUME.part-NUMBER until the restore is complete.

    With --lazy, the volume gets its final name immediately. Data that is not restored yet is
    readable only while this command runs. To resume an interrupted restore, run the command again.
    """
    if listen and not lazy:
        raise click.UsageError("--listen requires --lazy")
    from gateway.backup.read import held  # noqa: PLC0415 - large libraries

    repository = opened(curvebs=(name, length) if length else None)
    found = repository.backup() if length else find(repository, name)
    with contextlib.nullcontext() if length else held(repository, found):
        if lazy:
            from gateway.api.restore_lazy import restore_lazily  # noqa: PLC0415 - the compiled part

            written = restore_lazily(app, repository, found, new, listen=listen, streams=streams)
        else:
            written = _restore_whole(app, repository, found, new, streams)
    data = {"volume": volume_path(new), "backup": describe(found), "written": written}
    text = (
        f"{volume_path(new)} restored from {found.volume} as of "
        f"{found.created.astimezone():%Y-%m-%d %H:%M:%S}; {format_size(written)} written"
    )
    app.emit(data, lambda: click.echo(text))


def _restore_whole(app: App, repository: Source, found: Backup, new: str, streams: int) -> int:
    from gateway.backup.read import restore as write  # noqa: PLC0415
    from gateway.core import Client  # noqa: PLC0415 - the compiled part

    part = f"{new}.part-{secrets.token_hex(4)}"
    with connect(app) as cluster:
        if cluster.find(new) is not None:
            raise ExistsError("the volume already exists", context={"volume": volume_path(new)})
        cluster.create(part, found.size)
        try:
            with (
                Client(app.mds, owner=app.owner, root_password=app.root_password()) as client,
                client.open_volume(part, io_timeout=float(STORE_TIMEOUT)) as volume,
                progress(app, "restore") as report,
            ):
                written = write(repository, found, volume, streams=streams, report=report)
            cluster.rename(part, new)
        except BaseException:
            with contextlib.suppress(CopygateError):
                cluster.delete(part, permanent=True)
            raise
    return written


@backup.command("verify")
@_on_target
@click.argument("name", metavar="[BACKUP|VOLUME]", required=False)
@click.option("--deep", is_flag=True, help="Also read all data and compare the checksums.")
@_streams
@pass_app
def verify(
    app: App, *, opened: Callable[..., Repository], name: str | None, deep: bool, streams: int
) -> int:
    """Verify that backups are complete.

    Every object that the backups need must exist and have the correct size. The exit status is 10
    if an object is missing or damaged.
    """
    from gateway.backup.read import verify as look  # noqa: PLC0415

    repository = opened()
    backups = repository.ids()
    if name and name not in backups:
        name = find(repository, name).id
    backups = [name] if name else backups
    with progress(app, "verify") as report:
        faults = look(repository, backups, deep=deep, streams=streams, report=report)
    data = {"backups": backups, "faults": [asdict(fault) for fault in faults]}

    def human() -> None:
        rows = [[f.object, f.problem, " ".join(f.backups)] for f in faults]
        good = f"{len(backups)} backups verified, no problems found"
        table(["object", "problem", "affected backups"], rows, good)

    app.emit(data, human)
    return StorageError.exit_code if faults else 0


@backup.command("prune")
@_on_target
@click.argument("names", metavar="[BACKUP...]", nargs=-1)
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Backups to keep for each volume. For example, 24h,7d,4w keeps the last backup of each "
    "of 24 hours, 7 days and 4 weeks. Without this option, only the named backups are "
    "deleted.",
)  # fmt: skip
@click.option(
    "--give-up", type=PERIOD, default=DAY_S, metavar="PERIOD",
    help="Discard interrupted backups that are older than PERIOD (default: 1d).",
)  # fmt: skip
@pass_app
def prune(
    app: App,
    *,
    opened: Callable[..., Repository],
    names: tuple[str, ...],
    keep: str | None,
    give_up: int,
) -> None:
    """Delete old backups and unreferenced objects.

    Other backups can be written while this command runs.
    """
    rules = parse_keep(keep) if keep else None
    repository = opened()
    unknown = sorted(set(names) - set(repository.ids()))
    if unknown:
        raise NotFoundError(
            f"there is no backup {unknown[0]}", context={"target": repository.target.url}
        )
    old = _expired(repository.backups(), rules) if rules else []
    deleted = sorted({*names, *old})
    repository.mark_deleted(deleted)
    _tell_orphans(app, repository, give_up, deleted)


def _expired(backups: list[Backup], rules: list[SnapshotSchedule.Keep]) -> Iterator[str]:
    """Which are not kept, of each volume by itself."""
    from gateway.mds.volumes.schedule import expired  # noqa: PLC0415

    volumes: dict[str, list[Backup]] = defaultdict(list)
    for found in backups:
        volumes[found.volume_uuid].append(found)
    for those in volumes.values():
        for place in expired([backup.created_us for backup in those], rules):
            yield those[place].id


@backup.command("check")
@_on_target
@pass_app
def check(app: App, *, opened: Callable[..., Repository]) -> None:
    """Report the objects that no backup needs.

    Run `copygate backup prune` to delete them.
    """
    _tell_orphans(app, opened(), DAY_S, None)


def _tell_orphans(
    app: App, repository: Repository, give_up: int, deleted: list[str] | None
) -> None:
    """Deletes what nobody needs; if ``deleted`` is None it only looks."""
    found = repository.sweep(timedelta(seconds=give_up), look=deleted is None)
    size = sum(orphan.size for orphan in found.objects)
    data = {
        "deleted": deleted or [],
        "orphans": [orphan.name for orphan in found.objects],
        "bytes": size,
        "unfinished": found.unfinished,
        "needed": found.needed,
    }

    def human() -> None:
        if deleted is not None:
            click.echo(f"{len(deleted)} backups deleted, {format_size(size)} freed")
        else:
            click.echo(
                f"prune would delete {len(found.objects)} unreferenced objects, {format_size(size)}"
            )
        for name in found.unfinished:
            click.echo(f"{name} is being written or restored, or was interrupted")
        verb = "would be" if deleted is None else "will be"
        for name in found.needed:
            click.echo(f"{name} {verb} deleted by a later prune: it is still in use")

    app.emit(data, human)
