# SPDX-License-Identifier: BSD-3-Clause
"""`copygate fs trash`: the deleted files of a file system."""

from datetime import UTC, datetime, timedelta
lazy from collections.abc import Sequence

import click

from gateway.cli.app import FILE_SYSTEM, PERIOD, App, pass_app
from gateway.cli.fs_options import counted, printable
from gateway.cli.progress import progress_bar
from gateway.errors import ExistsError, NotFoundError
from gateway.units import format_size
lazy from gateway.base.progress import Monitor
lazy from gateway.fs import trash as deleted
lazy from gateway.fs.trash import Trashed

_paths = click.argument("paths", metavar="[PATH]...", nargs=-1)


@click.group()
def trash() -> None:
    """List, restore and remove deleted files.

    A PATH begins at the root of the file system, not at the mount point. It can name a file or a
    directory.
    """


@trash.command("list")
@click.argument("name", type=FILE_SYSTEM)
@_paths
@pass_app
def list_files(app: App, *, name: str, paths: tuple[str, ...]) -> None:
    """List the files in the trash, oldest first."""
    found = deleted.list_files(app, name, paths or None)
    app.emit(found, lambda: _show(found))


@trash.command("restore")
@click.argument("name", type=FILE_SYSTEM)
@_paths
@click.option(
    "--id", "ids", type=click.IntRange(1), multiple=True,
    help="Restore all names of the file with this ID. Can be given more than once.",
)  # fmt: skip
@click.option("--to", metavar="PATH", help="Restore below this directory of the file system.")
@click.option(
    "--within", type=PERIOD, metavar="TIME",
    help="Of a PATH, restore only files that were deleted within this time, for example 10min.",
)  # fmt: skip
@click.option(
    "--all", "earlier", is_flag=True,
    help="Of a directory, also restore the files that were deleted or replaced earlier. An old "
    "journal can then undo a commit of its database.",
)  # fmt: skip
@pass_app
def restore(
    app: App,
    *,
    name: str,
    paths: tuple[str, ...],
    ids: tuple[int, ...],
    to: str | None,
    within: int | None,
    earlier: bool = False,
) -> int:
    """Restore deleted files.

    A directory is restored as it was before its latest deletion. Of several files with the same
    path, the latest is restored. No file is overwritten: if a path is in use, its file stays in the
    trash and the exit status is 4.
    """
    since = datetime.now(UTC) - timedelta(seconds=within) if within else None
    with progress_bar(app) as bar:
        done = deleted.restore(
            app, name, paths, ids, to=to, since=since, earlier=earlier, monitor=Monitor(bar)
        )
    text = f"restored {counted(len(done.restored))}"
    if done.directories:
        text += f" and {counted(done.directories, 'directory', 'directories')}"
    if done.left_out:
        which = counted(done.left_out, "file that was", "files that were")
        text += f"\nleft out {which} replaced or deleted separately"
        text += "" if earlier else "; restore them by their own paths, or with --all"
    app.emit(done, lambda: click.echo(text))
    for path in done.in_the_way:
        click.echo(f"copygate: {printable(path)} is in use; restore it with --to", err=True)
    for path in done.expired:
        click.echo(f"copygate: {printable(path)} has just left the trash", err=True)
    if done.expired:
        return NotFoundError.exit_code
    return ExistsError.exit_code if done.in_the_way else 0


@trash.command("empty")
@click.argument("name", type=FILE_SYSTEM)
@_paths
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show what would be removed, and change nothing.")
@pass_app
def empty(app: App, *, name: str, paths: tuple[str, ...], yes: bool, dry_run: bool) -> None:
    """Remove files from the trash, and free their space."""
    shown = None
    if not yes and not dry_run:
        shown = set(deleted.empty(app, name, paths or None, dry_run=True))
        what = ", ".join(map(printable, paths)) or "everything"
        app.confirm(f"Remove {what} ({counted(len(shown))}) from the trash of {name}?")
    found = deleted.empty(app, name, paths or None, dry_run=dry_run, only=shown)
    size = format_size(sum({one.id: one.size for one in found}.values()))

    def show() -> None:
        if dry_run and found:
            _show(found)
        click.echo(f"{'would remove' if dry_run else 'removed'} {counted(len(found))}, {size}")

    app.emit({"files": found, "dry_run": dry_run}, show)


def _show(found: Sequence[Trashed]) -> None:
    """Not a rich table, which would take minutes for a large trash."""
    click.echo(f"{'id':>10}  {'deleted':<19}  {'size':>10}  path" if found else "no deleted files")
    for one in found:
        when = f"{one.deleted.astimezone():%Y-%m-%d %H:%M:%S}"
        click.echo(f"{one.id:>10}  {when}  {format_size(one.size):>10}  {printable(one.path)}")
