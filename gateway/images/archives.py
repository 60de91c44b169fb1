# SPDX-License-Identifier: BSD-3-Clause
"""Finds the one disk in a tar (OVA) or zip archive."""

import contextlib
import html
import posixpath
import re
import stat
import tarfile
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePath
from typing import IO, cast
from urllib.parse import unquote

from gateway.base.progress import Monitor
from gateway.images import compression, family, formats, parallels, parts
from gateway.images.disk import CHUNK
from gateway.images.errors import ImageError, damaged
from gateway.images.streams import File, Head, Stream, head_bytes

_ENTRIES_MAX = 32
"""An archive with more entries is a tree of files, even if one of them looks like a disk."""
_COMPANIONS = ("ovf", "mf", "cert", "nvram", "iso", "pdf")
_UNPACK = "unpack the whole archive, and import each disk into its own volume"


class _Contents:
    """Decides, entry by entry, which file of an archive is the disk."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._entries = 0
        self.files: list[str] = []
        self._disks: list[str] = []
        self._family = family.Family(self._real)
        self._heads: dict[Path, Head] = {}

    def add(self, name: str, size: int | None, data: Stream) -> bool:
        """Returns whether the entry may be a disk. `size` is None unless it is a regular file.

        It only peeks at `data`.
        """
        self._entries += 1
        if self._entries > _ENTRIES_MAX:
            raise self._refusal(f"has more than {_ENTRIES_MAX} entries, so it is not a disk image")
        if size is None or PurePath(name).name.startswith("._"):  # metadata of macOS
            return False
        self.files.append(name)
        path = _path(name)
        head = Head(data.peek(head_bytes(data.peek(8))), path)
        self._heads[path] = Head(compression.unpacked(head).peek(formats.HEAD_BYTES), path)
        self._family.add(path, lambda: contextlib.nullcontext(head))
        large = size >= CHUNK and formats.suffix_of(name) not in _COMPANIONS
        if large or formats.has_disk_suffix(name):
            self._disks.append(name)
            return True
        return False

    def disk(self) -> str:
        """The name of the disk. Raises ImageError unless there is exactly one."""
        self._check_whole()
        if len(self._disks) > 1:
            raise self._refusal(f"has several disks: {_listed(self._disks)}")
        if not self._disks or (len(self.files) > 1 and not formats.has_disk_suffix(self._disks[0])):
            raise self._refusal("has no file that is named like a disk image")
        return self._disks[0]

    def _check_whole(self) -> None:
        """Refuses a disk that consists of several files."""
        disks = set(map(_path, self._disks))
        roles = {disk: role for disk in disks if (role := self._family.role(disk))}
        if any(role.is_split for role in roles.values()):
            raise parallels.split_refusal()
        current = {one for disk in disks for one in self._family.current(disk)}
        if current != disks:
            names = _listed(str(path.relative_to("/")) for path in sorted(current))
            raise self._refusal(
                "has a disk that consists of several files, such as checkpoints, snapshots or "
                "extents",
                f"unpack the whole archive, and import {names} with --allow-backing-file",
            )
        for disk, role in roles.items():
            if role.parent:
                raise parallels.packed_refusal(disk, role.parent)
        heads = {str(path.relative_to("/")): head for path, head in self._heads.items()}
        for disk in sorted(disks or self._heads):
            if found := parts.find(str(disk.relative_to("/")), heads, heads.__getitem__):
                raise self._refusal(
                    f"has parts of a split file: {_listed(found.names)}",
                    "unpack the whole archive, and join all parts with `cat`",
                )

    def _real(self, path: Path) -> Path | None:
        return found if (found := _path(str(path))) in self._heads else None

    def _refusal(self, reason: str, hint: str = _UNPACK) -> ImageError:
        return ImageError(f"the {self._kind} archive {reason}", hint=hint)


def _path(name: str) -> Path:
    """The archive is the root directory."""
    return Path(posixpath.normpath(f"/{name.lstrip('/')}"))


def _listed(names: Iterable[str]) -> str:
    return ", ".join(map(repr, names))


def _tar_data(archive: tarfile.TarFile, member: tarfile.TarInfo) -> Stream:
    def pieces() -> Iterator[bytes]:
        if {"size", "GNU.sparse.realsize"} <= member.pax_headers.keys():
            # tarfile confuses the two sizes.
            raise ImageError("cannot read large sparse files in pax archives", hint=_UNPACK)
        if data := archive.extractfile(member):
            yield from iter(lambda: data.read(CHUNK), b"")

    return Stream(pieces())


class _Tape:
    """A stream as the file that tarfile reads. It only seeks forward."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._position = 0
        self.last_read = b""

    def read(self, length: int) -> bytes:
        self.last_read = self._stream.read(length)
        self._position += len(self.last_read)
        return self.last_read

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> None:
        if position < self._position:
            raise tarfile.ReadError("entries overlap")
        while self._position < position and self.read(min(CHUNK, position - self._position)):
            pass


@contextlib.contextmanager
def _reading(kind: str) -> Iterator[None]:
    try:
        yield
    except (tarfile.TarError, zipfile.BadZipFile, zlib.error, EOFError, ValueError) as error:
        raise damaged(f"cannot read the {kind} archive ({error or 'it ends early'})") from error


def check_tar(file: File) -> None:
    """Refuses a tar file without exactly one disk, before any data is read."""
    contents = _Contents("tar")
    with _reading("tar"), tarfile.open(file.path, "r:") as archive:
        for member in archive:
            size = member.size if member.isreg() else None
            contents.add(member.name, size, _tar_data(archive, member))
    contents.disk()


def open_tar(source: Stream) -> tuple[str, Stream]:
    """The name and contents of the disk. The rest of the archive is checked as the contents end."""
    names: list[str] = []
    stream = Stream(_tar_disk(source, names))
    stream.peek(1)
    return names[0], stream


def _tar_disk(source: Stream, names: list[str]) -> Iterator[bytes]:
    contents, tape = _Contents("tar"), _Tape(source)
    listed: list[str] = []
    with _reading("tar"), tarfile.TarFile(fileobj=cast("IO[bytes]", tape)) as archive:
        for member in archive:
            data = _tar_data(archive, member)
            is_disk = contents.add(member.name, member.size if member.isreg() else None, data)
            if is_disk and not names:
                names.append(member.name)
                yield from data
            elif member.isreg() and formats.suffix_of(member.name) == "ovf":
                listed += _files_in_ovf(data.read(CHUNK))
    # tarfile takes any invalid header for the end. Some OVAs do lack the end marker.
    if tape.last_read != bytes(tarfile.BLOCKSIZE):
        present = {PurePath(name).name for name in contents.files}
        if tape.last_read or not listed or not present.issuperset(listed):
            raise damaged("the tar archive has no end marker")
    if source.skip_zeros():
        raise damaged(
            "other data follows the tar archive", hint="if it is a raw disk, add --format raw"
        )
    contents.disk()


def _files_in_ovf(descriptor: bytes) -> list[str]:
    found = re.findall(r"""href=["']([^"']+)""", descriptor.decode(errors="replace"))
    return [unquote(html.unescape(name)) for name in found]


@contextlib.contextmanager
def open_zip(file: File, monitor: Monitor) -> Iterator[tuple[str, Stream]]:
    """The name and contents of the disk."""
    with _reading("zip"):
        archive = zipfile.ZipFile(file.path)
    with archive:
        contents = _Contents("zip")
        for entry in archive.infolist():
            regular = not entry.is_dir() and not stat.S_ISLNK(entry.external_attr >> 16)
            data = Stream(_zip_disk(archive, entry, Monitor()) if _is_readable(entry) else ())
            contents.add(entry.filename, entry.file_size if regular else None, data)
        entry = archive.getinfo(contents.disk())
        if not _is_readable(entry):
            encrypted = entry.flag_bits & 1
            method = zipfile.compressor_names.get(entry.compress_type, "an unknown method")  # type: ignore[attr-defined]
            raise ImageError(
                f"the zip archive is {'encrypted' if encrypted else f'compressed with {method}'}",
                hint="unpack it first, or run `unzip -p IMAGE DISK | copygate import - VOLUME`",
            )
        yield entry.filename, Stream(_zip_disk(archive, entry, monitor))


def _is_readable(entry: zipfile.ZipInfo) -> bool:
    """zipfile lacks Deflate64, and does not limit the memory of the other methods."""
    is_encrypted = entry.flag_bits & 1
    return not is_encrypted and entry.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)


def _zip_disk(
    archive: zipfile.ZipFile, entry: zipfile.ZipInfo, monitor: Monitor
) -> Iterator[bytes]:
    done = 0
    with _reading("zip"):
        data = archive.open(entry)
    with data:
        while True:
            monitor.report("unzip", done, entry.file_size)
            with _reading("zip"):
                piece = data.read(CHUNK)
            if not piece:
                return
            done += len(piece)
            yield piece
