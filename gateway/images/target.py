# SPDX-License-Identifier: BSD-3-Clause
"""Writes an image for export. Only a regular file is ever replaced, and only by a complete one."""

import contextlib
import errno
import fcntl
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from gateway import filestat, private_files
from gateway.base.progress import Monitor
from gateway.errors import BusyError, ExistsError, NoSpaceError, NotFoundError
from gateway.images import compression, formats, qemu, vhdx
from gateway.images.disk import CHUNK, data_runs
from gateway.images.errors import ImageError
from gateway.images.formats import RAW, SECTOR, Format
from gateway.images.outputs import Compressed, output_to
from gateway.images.streams import File, descriptor_of, temporary_space
from gateway.units import format_size
lazy from gateway.images.fitting import Layout

type Chunks = Iterable[tuple[int, bytes]]

_READER_POLL_S = 0.05
_BLKSSZGET = 0x1268


def choose_format(image: Path | IO[bytes], wanted: Format | None, monitor: Monitor) -> Format:
    """`wanted` overrides the format in the file name. A compression suffix always applies."""
    name = image.name if isinstance(image, Path) and not image.is_block_device() else ""
    stem, packed = formats.split_compression(name)
    named = formats.named_format(stem)
    if wanted is None:
        if named is not None and named not in formats.WRITABLE:
            raise ImageError(
                f"Copygate cannot write .{named} files",
                hint="use a suffix such as .raw, .raw.zst, .qcow2, .vhdx or .vmdk, or add --format",
            )
        return Format(named or RAW, packed)
    if packed and wanted.compression not in (None, packed):
        raise ImageError(f"the suffix means {packed}, but the format means {wanted.compression}")
    if named not in (None, wanted.disk.replace(formats.FIXED_VHD, "vhd")):
        monitor.notify(f"{name} is written as {wanted.disk}, despite its suffix")
    return Format(wanted.disk, wanted.compression or packed)


def check_target(image: Path | IO[bytes], *, overwrite: bool) -> None:
    """Refuses what must not be written, without opening it."""
    if not isinstance(image, Path):
        _refuse_terminal(image)
        return
    mode = _mode(image)
    if mode is None:
        folder = image.resolve().parent
        if not filestat.is_dir(folder):
            raise NotFoundError("the image's directory does not exist", context={"folder": folder})
    elif not (overwrite or stat.S_ISFIFO(mode) or image.samefile(os.devnull)):
        raise _exists(image)
    elif stat.S_ISDIR(mode) or stat.S_ISSOCK(mode):
        raise ImageError("the image is not a regular file, device or pipe")


def write_image(
    image: Path | IO[bytes],
    chosen: Format,
    chunks: Chunks,
    monitor: Monitor,
    *,
    layout: Layout,
    overwrite: bool,
) -> None:
    """Writes a disk, after check_target()."""
    # A VMDK file contains its own name.
    name = formats.split_compression(image.name)[0] if isinstance(image, Path) else "disk.vmdk"
    if not isinstance(image, Path):
        _write_stream(image, chosen, chunks, monitor, layout=layout, name=name)
    elif (mode := _mode(image)) is not None and not stat.S_ISREG(mode):
        with _open_special(image, mode, monitor) as file:
            _write_stream(file, chosen, chunks, monitor, layout=layout, name=name)
    else:
        path = image.resolve()  # a symbolic link stays
        if not chosen.compression:
            _check_space(path.parent, layout.data_bytes)
        with _replacing(path, overwrite=overwrite) as partial:
            if chosen.disk != RAW and not chosen.compression:
                _write_container(partial, chosen.disk, chunks, layout)
            else:
                with partial.open("xb", buffering=0) as file:
                    _write_stream(file, chosen, chunks, monitor, layout=layout, name=name)


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return None


def _exists(path: Path) -> ExistsError:
    if path.is_block_device() or path.is_char_device():
        what, hint = "the image is a device", "add --overwrite to overwrite its contents"
    else:
        what, hint = "the file already exists", "add --overwrite to replace it"
    return ExistsError(what, context={"image": path}, hint=hint)


def _refuse_terminal(file: IO[bytes]) -> None:
    descriptor = descriptor_of(file)
    if descriptor is not None and os.isatty(descriptor):
        raise ImageError("cannot write an image to a terminal", hint="redirect standard output")


def _check_space(folder: Path, needed: int) -> None:
    free = shutil.disk_usage(folder).free
    if free < needed:
        raise NoSpaceError(
            f"not enough free space for the image: {format_size(needed)} needed, "
            f"{format_size(free)} free",
            context={"folder": folder},
        )


@contextlib.contextmanager
def _open_special(path: Path, mode: int, monitor: Monitor) -> Iterator[IO[bytes]]:
    """Opens a device or a FIFO. With O_EXCL, Linux refuses a block device that is in use."""
    flags = os.O_WRONLY | os.O_NOCTTY | (os.O_EXCL if stat.S_ISBLK(mode) else os.O_NONBLOCK)
    while True:
        try:
            descriptor = os.open(path, flags)
            break
        except OSError as error:
            if error.errno == errno.EBUSY:
                hint = "unmount it and its partitions, or stop the program that uses it"
                context = {"image": path}
                raise BusyError("the device is in use", context=context, hint=hint) from error
            if error.errno != errno.ENXIO or not stat.S_ISFIFO(mode):
                raise
        monitor.sleep(_READER_POLL_S)
    with os.fdopen(descriptor, "wb", buffering=0) as file:
        _refuse_terminal(file)
        yield file


@contextlib.contextmanager
def _replacing(path: Path, *, overwrite: bool) -> Iterator[Path]:
    """Yields a path of the same name in a private directory, and moves the file into place."""
    with tempfile.TemporaryDirectory(".part", ".copygate-", path.parent) as folder:
        partial = Path(folder) / path.name
        yield partial
        _sync(partial)
        model, owner = path.parent.stat(), -1
        with contextlib.suppress(FileNotFoundError):
            old = path.lstat()
            if not overwrite or not stat.S_ISREG(old.st_mode):
                raise _exists(path)  # it appeared during the export
            model, owner = model if old.st_mode & stat.S_IRWXO else old, old.st_uid
        private_files.inherit(partial, model, owner=owner)
        partial.replace(path)
    with contextlib.suppress(OSError):  # the directory may be write-only
        _sync(path.parent)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _write_container(path: Path, disk_format: str, chunks: Chunks, layout: Layout) -> None:
    size = layout.size
    qemu.create(path, disk_format, size)
    with qemu.open_image(path, disk_format, writable=True) as image:
        if image.size != size:
            raise ImageError(f"{disk_format} cannot hold a disk of exactly {size} bytes")
        for start, data in chunks:
            for offset, run in data_runs(data + bytes(-len(data) % SECTOR), start):
                image.write(run, offset)
    if disk_format == "vhdx" and layout.sector_size != SECTOR:
        vhdx.enlarge_sectors(path, size, layout.sector_size)


def _write_stream(
    file: IO[bytes], chosen: Format, chunks: Chunks, monitor: Monitor, *, layout: Layout, name: str
) -> None:
    """Writes sequentially. A container is not built in order, so it needs a temporary file."""
    size = layout.size
    with contextlib.ExitStack() as stack:
        if chosen.disk != RAW:
            with temporary_space() as base, tempfile.TemporaryDirectory(dir=base) as folder:
                path = Path(folder) / name
                _write_container(path, chosen.disk, chunks, layout)
                built = File(stack.enter_context(path.open("rb")).fileno(), path)
            size = built.size
            chunks = zip(range(0, size, CHUNK), built.pieces(monitor, "write"), strict=True)
        output = output_to(file, monitor)
        if chosen.compression:
            output = Compressed(output, compression.compressor(chosen.compression, size))
        else:
            needs_sectors = chosen.disk == RAW and layout.needs_sector_size
            _check_device(file, size, layout.sector_size if needs_sectors else None)
        output.write_disk(chunks, size)


def _check_device(file: IO[bytes], needed: int, sector_size: int | None) -> None:
    descriptor = descriptor_of(file)
    if descriptor is None or not stat.S_ISBLK(os.fstat(descriptor).st_mode):
        return
    own_size = int.from_bytes(fcntl.ioctl(descriptor, _BLKSSZGET, bytes(4)), sys.byteorder)
    if sector_size not in (None, own_size):
        raise ImageError(
            f"the disk is partitioned or formatted for {sector_size}-byte sectors, but the device "
            f"has {own_size}-byte sectors",
            hint="use another device; to copy the bytes regardless, export to - and pipe into dd",
        )
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    available = os.lseek(descriptor, 0, os.SEEK_END) - position
    os.lseek(descriptor, position, os.SEEK_SET)
    if available < needed:
        raise NoSpaceError(
            f"the device is too small: it has {available} bytes, and the image needs {needed}"
        )
