# SPDX-License-Identifier: BSD-3-Clause
"""Opens an image for import: removes compression and archives until a disk remains."""

import contextlib
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from gateway import filestat
from gateway.base.progress import Monitor
from gateway.errors import NotFoundError
from gateway.images import archives, compression, containers, formats, neighbours, qemu, raw, vhdx
from gateway.images.disk import Disk
from gateway.images.errors import FORCE_RAW, ImageError, damaged
from gateway.images.formats import FIXED_VHD, HEAD_BYTES, RAW, SECTOR, SIZE_MIN, Format
from gateway.images.streams import File, Stream, descriptor_of, read_pipe, spool

_LAYERS_MAX = 5
_TRAILER_FORMATS = ("vhd", "dmg")
"""These can have their only signature at the end, where truncation removes it."""


@dataclass
class Source:
    """An open image. For a stream, `format` is final only after the last piece."""

    content: Disk | Iterator[bytes]
    """A stream yields pieces of CHUNK bytes, and can raise ImageError up to its end."""
    format: str = RAW
    compression: str | None = None
    member: str | None = None
    """The disk's name in an archive."""
    block_size: int | None = None
    """The logical sector size, if the format states one."""


def check_source(image: Path | IO[bytes]) -> None:
    """Refuses what cannot be an image, without opening it."""
    if not isinstance(image, Path):
        if (descriptor := descriptor_of(image)) is not None and os.isatty(descriptor):
            raise ImageError("cannot read an image from a terminal", hint="redirect standard input")
    elif not filestat.exists(image):
        raise NotFoundError("the image does not exist", context={"image": image})
    elif filestat.is_dir(image):
        raise ImageError("the image is a directory")
    elif image.is_char_device() or image.is_socket():
        raise ImageError("the image is not a regular file, block device or pipe")


@contextlib.contextmanager
def open_source(
    image: Path | IO[bytes],
    wanted: Format | None,
    monitor: Monitor,
    *,
    allow_backing: bool,
    as_is: bool = False,
) -> Iterator[Source]:
    """Detects the format unless it is `wanted`. Raises ImageError for an unusable image.

    Without `as_is`, that includes a file whose neighbours hold later writes or further parts.
    """
    with contextlib.ExitStack() as stack:
        yield _Opener(stack, wanted, monitor, allow_backing).open(image, as_is=as_is)


class _Opener:
    def __init__(
        self,
        stack: contextlib.ExitStack,
        wanted: Format | None,
        monitor: Monitor,
        allow_backing: bool,
    ) -> None:
        self._stack = stack
        self._wanted = wanted and wanted.disk.replace(FIXED_VHD, "vhd")
        self._wanted_compression = wanted and wanted.compression
        self._monitor = monitor
        self._allow_backing = allow_backing
        self._source = Source(iter(()))
        self._name = ""
        """The file name of the current layer."""
        self._original: File | None = None

    def open(self, image: Path | IO[bytes], *, as_is: bool) -> Source:
        layer = self._open_input(image)
        if isinstance(layer, File) and not as_is and _has_directory(layer):
            neighbours.check(layer.path)
        if self._wanted_compression:
            if formats.by_head(layer.peek(HEAD_BYTES)) != self._wanted_compression:
                raise ImageError(f"the image is not compressed with {self._wanted_compression}")
            layer = self._unwrap(layer, self._wanted_compression)
        for _ in range(_LAYERS_MAX):
            kind = self._identify(layer)
            if kind in (*formats.COMPRESSIONS.values(), *formats.ARCHIVES):
                layer = self._unwrap(layer, kind)
            elif kind not in formats.READABLE:
                raise _unreadable(kind)
            elif isinstance(layer, File):
                self._source.content = self._open_disk(layer, kind)
                return self._source
            elif kind == RAW:
                self._source.content = self._raw_pieces(layer)
                return self._source
            else:
                layer = self._file(layer)
        raise ImageError("the image has too many layers of compression and archives")

    def _open_input(self, image: Path | IO[bytes]) -> File | Stream:
        path = None
        if isinstance(image, Path):
            self._name = image.name
            # Backing files are relative to this path, but /dev/fd/N differs in other processes.
            if image.absolute().parts[1] not in ("dev", "proc"):
                path = image.absolute()
            image = self._stack.enter_context(_open_path(image))
        descriptor = descriptor_of(image)
        if descriptor is not None:
            mode = os.fstat(descriptor).st_mode
            if (stat.S_ISREG(mode) or stat.S_ISBLK(mode)) and image.tell() == 0:
                file = File(descriptor, path)
                if os.access(file.path, os.R_OK):
                    self._original = file
                    return file
                image.seek(0)  # inherited from another user, so QEMU could not open it
        return Stream(read_pipe(image, self._monitor))

    def _identify(self, layer: File | Stream) -> str:
        if self._wanted == RAW:
            return RAW
        kind = formats.by_head(layer.peek(HEAD_BYTES))
        if isinstance(layer, File):
            kind = formats.by_tail(layer.peek(SECTOR, layer.size - SECTOR), layer.size) or kind
        elif kind == RAW and (self._wanted or formats.suffix_of(self._name)) == "dmg":
            kind = "dmg"  # identified again when it is a file
        if kind != RAW and not self._wanted:
            self._refuse_ambiguous(layer, kind)
        return kind

    def _refuse_ambiguous(self, layer: File | Stream, kind: str) -> None:
        """A guest can write anything to a raw disk, including the header of another format."""
        if formats.suffix_of(self._name) == RAW:
            what = "is named .raw"
        elif isinstance(layer, File) and layer.path.is_block_device():
            what = "is a block device"
        else:
            return
        looks = kind.replace(FIXED_VHD, "vhd")
        as_it_is = Format(RAW, self._source.compression)
        convert = f", or --format {looks} to convert it" if looks in formats.READABLE else ""
        raise ImageError(
            f"the image {what}, but its content looks like another format: {looks}",
            hint=f"add --format {as_it_is} to copy the disk as it is{convert}",
        )

    def _unwrap(self, layer: File | Stream, kind: str) -> Stream:
        if kind == "zip":
            opened = archives.open_zip(self._file(layer), self._monitor)
            self._name, stream = self._stack.enter_context(opened)
            self._source.member = self._name
            return stream
        if isinstance(layer, File):
            if kind == "tar":
                archives.check_tar(layer)
            layer = Stream(layer.pieces(self._monitor, "read"))
        if kind == "tar":
            self._name, stream = archives.open_tar(layer)
            self._source.member = self._name
            return stream
        self._name = formats.split_compression(self._name)[0]
        self._source.compression = self._source.compression or kind
        return Stream(compression.decompress(kind, layer))

    def _file(self, layer: File | Stream) -> File:
        if isinstance(layer, File):
            return layer
        return self._stack.enter_context(spool(layer, self._monitor))

    def _open_disk(self, file: File, kind: str) -> Disk:
        if kind in (RAW, FIXED_VHD):
            size = file.size - (SECTOR if kind == FIXED_VHD else 0)
            self._accept(kind, size, file.peek(HEAD_BYTES))
            qemu.refuse_written(file.descriptor)
            used = file.data_ranges() if file.size > qemu.LONG_GAP else None
            extents = [e for e in qemu.extents(file.path, RAW, used) if e["data"] and not e["zero"]]
            file.read(1, file.size - 1)  # if it has shrunk, the map lacks its end
            ends = ((e["start"], min(e["start"] + e["length"], size)) for e in extents)
            ranges = [(start, end - start) for start, end in ends if start < end]
            return Disk(size, lambda: ranges, file.read)
        self._check_wanted(kind)
        self._check_references(file, kind)
        disk = self._stack.enter_context(containers.open_disk(file, kind))
        self._accept(kind, disk.size, b"")
        if kind == "vhdx":
            self._source.block_size = vhdx.sector_size(file)
        return disk

    def _check_references(self, file: File, kind: str) -> None:
        other = containers.reference(file, kind)
        if other is None or (self._allow_backing and file is self._original):
            return
        hint = "add --allow-backing-file if you trust the source of the image"
        if file is not self._original:
            hint = f"save it as an unpacked file next to that one, and {hint}"
        raise ImageError(f"the image refers to a backing or data file: {other}", hint=hint)

    def _raw_pieces(self, stream: Stream) -> Iterator[bytes]:
        """Holds the last pieces back, because they can end in the footer of a fixed VHD."""
        head = stream.peek(HEAD_BYTES)
        size, before, last = 0, b"", b""
        for piece in stream:
            if before:
                yield before
            size, before, last = size + len(piece), last, piece
        rest = before + last
        kind = RAW if self._wanted == RAW else formats.by_tail(rest[-SECTOR:], size) or RAW
        if kind == "dmg":
            raise ImageError("the stream is a DMG image", hint="add --format dmg")
        if kind not in formats.READABLE:
            raise _unreadable(kind)
        if kind == FIXED_VHD:
            if not self._wanted:
                self._refuse_ambiguous(stream, kind)
            rest, size = rest[:-SECTOR], size - SECTOR
        self._accept(kind, size, head)
        yield from Stream([rest])

    def _check_wanted(self, kind: str) -> None:
        found = kind.replace(FIXED_VHD, "vhd")
        if self._wanted and self._wanted != found:
            raise ImageError(f"the image is not in {self._wanted} format: it looks like {found}")

    def _accept(self, kind: str, size: int, head: bytes) -> None:
        """The last checks, when format and size are known."""
        self._check_wanted(kind)
        if size < SIZE_MIN:
            raise ImageError(f"the image is too small: {size} bytes, the minimum is {SIZE_MIN}")
        if kind == RAW and not self._wanted:
            raw.check_size(head, size)
            named = formats.named_format(self._name)
            is_writable_dmg = named == "dmg" and raw.needed_bytes(head)  # which has no trailer
            if named in _TRAILER_FORMATS and not is_writable_dmg:
                raise damaged(
                    f"it is named .{named}, but has no {named.upper()} trailer",
                    hint=f"download or copy the image again; {FORCE_RAW}",
                )
            if named not in (None, RAW) and not self._name.lower().endswith("-flat.vmdk"):
                self._monitor.notify(f"{self._name} has no {named} header, so it is read as raw")
        self._source.format = kind.replace(FIXED_VHD, "vhd")


def _has_directory(file: File) -> bool:
    status = os.fstat(file.descriptor)
    return stat.S_ISREG(status.st_mode) and not file.path.is_relative_to("/proc")


def _unreadable(kind: str) -> ImageError:
    hint = f"unpack or convert it first; {FORCE_RAW}"
    return ImageError(f"the file is {kind}, which Copygate cannot import", hint=hint)


def _open_path(path: Path) -> IO[bytes]:
    # Opening a FIFO would block until it has a writer, and could not be cancelled.
    flags = os.O_NONBLOCK if path.is_fifo() else 0
    return os.fdopen(os.open(path, os.O_RDONLY | flags), "rb", buffering=0)
