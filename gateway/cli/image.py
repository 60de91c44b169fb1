# SPDX-License-Identifier: BSD-3-Clause
"""`copygate import` and `copygate export`."""

import contextlib
import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import VOLUME, App, pass_app
from gateway.cli.progress import progress_bar
from gateway.errors import CopygateError, InvalidArgumentError, StorageError
from gateway.images import formats
from gateway.units import format_size
lazy from gateway.api.images import ImageCopy, Images
lazy from gateway.backup.operations.results import LostRange

# A string, because Path would turn the file "./-" into "-".
image_argument = click.argument("image", type=click.Path(readable=False, allow_dash=True))


def format_option(disks: tuple[str, ...], default: str) -> Callable[[Any], Any]:
    """The --format option for these disk formats."""
    choices = formats.choices(disks)
    return click.option(
        "--format", "image_format", type=click.Choice(choices, case_sensitive=False),
        metavar="FORMAT", help=f"Format of the image: {', '.join(choices)} (default: {default}).",
    )  # fmt: skip


@click.command("import")
@image_argument
@click.argument("volume", type=VOLUME)
@format_option(formats.READABLE, "detected from the content")
@click.option(
    "--allow-backing-file", is_flag=True,
    help="Read the other files that the image names: parents, data files and VMDK extents.",
)  # fmt: skip
@click.option(
    "--as-is", is_flag=True,
    help="Import IMAGE although files next to it hold later writes or look like further parts.",
)  # fmt: skip
@click.option("--pool", help='Pool that stores a new volume (default: the pool "default").')
@click.option(
    "--take-over", is_flag=True,
    help="Fence a client that has the volume open, and allow a volume that is exported.",
)  # fmt: skip
@click.option("--overwrite", is_flag=True, help="Overwrite an existing volume.")
@click.option(
    "--if-id", type=click.IntRange(1), metavar="ID",
    help="With --overwrite: fail unless the volume exists and has this ID.",
)  # fmt: skip
@pass_app
def import_image(
    app: App, *, image: str, volume: str, image_format: str | None, **options: Any
) -> None:
    """Import a disk image into a volume.

    IMAGE is a file, block device or pipe, or - for standard input. It can be compressed (gzip, xz,
    zstd, bzip2) or be the only disk in an OVA, tar or zip archive. A file that is only an older
    state or a part of its disk is refused, and the message names the file to import.

    VOLUME is created if it does not exist. Holes are preserved. If the volume is larger than IMAGE,
    the rest of the volume reads as zeros.
    """
    source = sys.stdin.buffer if image in ("-", "/dev/stdin") and sys.stdin else image
    with progress_bar(app) as bar:
        done = Images(app).import_image(
            source, volume, format=image_format, progress=bar, notice=_warn, **options
        )
    done = replace(done, image=str(Path(image)))
    member = f" ({done.member!r})" if done.member else ""
    app.emit(done, lambda: click.echo(_line(done, f"{done.image}{member} -> volume {done.volume}")))


skip_damaged_option = click.option(
    "--skip-damaged", is_flag=True,
    help="Replace damaged data with zeros, list the lost ranges, and then exit with status 10.",
)  # fmt: skip


@click.command("export")
@click.argument("volume", type=VOLUME)
@image_argument
@format_option(formats.WRITABLE, "from the suffix of IMAGE, otherwise raw")
@click.option("--overwrite", is_flag=True, help="Replace an existing file, or write to a device.")
@skip_damaged_option
@pass_app
def export_image(
    app: App, *, volume: str, image: str, image_format: str | None, **options: Any
) -> int:
    """Export a volume to a disk image.

    IMAGE is a file, block device or pipe, or - for standard output. A suffix of .gz, .xz, .zst or
    .bz2 compresses the image.

    Holes are preserved. The volume can stay in use: the image is read from a temporary snapshot.
    Where no snapshot can be taken, the volume must have no writer until the export ends.
    """
    piped = is_standard_output(image)
    if piped and app.json:
        raise InvalidArgumentError("--json cannot be used when the image goes to standard output")
    target = sys.stdout.buffer if piped else image
    try:
        with progress_bar(app) as bar:
            done = Images(app).export_image(
                volume, target, format=image_format, progress=bar, notice=_warn, **options
            )
    except BrokenPipeError as error:
        if piped:
            sys.exit(141)  # click would turn the error into status 1
        raise CopygateError("the reader closed the pipe", context={"image": image}) from error
    line = _line(done, f"volume {done.volume} -> {Path(image)}")
    return report_copy(app, done, line, done.lost or (), err=piped)


def report_copy(app: App, done: object, line: str, lost: Sequence[LostRange], *, err: bool) -> int:
    """Prints the result and the ranges that --skip-damaged has skipped. Returns the exit status."""
    lines = [line, *(f"lost, now zeros: {r.length} bytes at offset {r.offset}" for r in lost)]
    app.emit(done, lambda: click.echo("\n".join(lines), err=err))
    return StorageError.exit_code if lost else 0


def is_standard_output(image: str) -> bool:
    """Whether IMAGE names this process's standard output."""
    with contextlib.suppress(OSError):
        path = Path(image)
        if not path.is_char_device() and os.path.samestat(path.stat(), os.fstat(1)):
            return True
    return image in ("-", "/dev/stdout")


def _warn(text: str) -> None:
    click.echo(f"copygate: {text}", err=True)


def _line(done: ImageCopy, what: str) -> str:
    rate = format_size(round(done.data_bytes / max(done.seconds, 1e-3)))
    return (
        f"{what}: {format_size(done.size)} with {format_size(done.data_bytes)} of data, "
        f"in {done.seconds:.1f} s ({rate}/s)"
    )
