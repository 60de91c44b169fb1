# SPDX-License-Identifier: BSD-3-Clause
"""VMDK descriptors and sparse extents (VMware's Virtual Disk Format 5.0).

QEMU ignores a descriptor's encoding, skips the extents that it does not know, and cannot follow the
parent links of Windows or VirtualBox. It therefore gets descriptors that are written here.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from gateway.images.errors import ImageError, damaged
from gateway.images.formats import SECTOR
from gateway.images.links import Links
from gateway.images.streams import File

INITIAL_ID = "cid fffffffe"
"""Every new disk has it, so it identifies none."""
_SPARSE = b"KDMV"
_DELTA = (b"COWD", b"\xbe\xba\xfe\xca")
_DESCRIPTOR_MAX = 1 << 20
_EXTENT_START = re.compile(r"(RW|RDONLY|NOACCESS)\s", re.I)
_EXTENT = re.compile(r'(\w+)\s+(\d{1,18})\s+(\w+)(?:\s+"([^"]*)"(?:\s+(\d{1,18}))?|\s*(?:#|$))')
_SETTING = re.compile(r'([\w.]+)\s*=\s*(?:"([^"]*)"|([^\s#]*))')
_ENCODING = re.compile(rb'(?:^|[\r\n])[ \t]*\.?encoding[ \t]*=[ \t]*"?([\w-]+)', re.I)
_PARENT_KEY = "parentFileNameHint"
_FLAT_TYPES = ("FLAT", "VMFS")
_SPARSE_TYPES = ("SPARSE", "VMFSSPARSE", "SESPARSE")

type Finder = Callable[[Path, str], Path | None]
"""Takes the path of a descriptor and a name in it, and returns the file."""


class _Extent(NamedTuple):
    access: str
    sectors: int
    kind: str
    name: str
    first: int


class _Descriptor:
    def __init__(self, file: File) -> None:
        magic, offset, self.capacity = file.peek(4), 0, 0
        if magic == _SPARSE:
            self.capacity, offset = file.unpack("<Q8xQ", 12)
        self.is_monolithic = magic in _DELTA or self.capacity > 0
        """Whether the data is in this file too."""
        has_text = offset > 0 or magic not in (_SPARSE, *_DELTA)
        raw = file.peek(_DESCRIPTOR_MAX, offset * SECTOR).partition(b"\0")[0] if has_text else b""
        self._codec = _codec(raw)
        self.settings: dict[str, str] = {}
        self.extents: list[_Extent] = []
        for line in (self._decode(one).strip("\ufeff \t") for one in raw.splitlines()):
            if _EXTENT_START.match(line):
                if not (found := _EXTENT.match(line)):
                    raise damaged(f"the VMDK descriptor has an invalid line: {line[:200]!r}")
                access, sectors, kind, name, first = found.groups("")
                extent = _Extent(access.upper(), int(sectors), kind.upper(), name, int(first or 0))
                self.extents.append(extent)
            elif found := _SETTING.match(line):
                self.settings[found[1].lower()] = found[2] or found[3] or ""

    def _decode(self, line: bytes) -> str:
        try:
            return line.decode(self._codec)
        except UnicodeError:
            return os.fsdecode(line)

    def spellings(self, name: str) -> tuple[str, ...]:
        """A copy from Windows may have converted the file names to UTF-8, or not."""
        with contextlib.suppress(UnicodeError):
            return tuple(dict.fromkeys([name, os.fsdecode(name.encode(self._codec))]))
        return (name,)

    def cid(self, key: str) -> set[str]:
        value = self.settings.get(key, "").lower().zfill(8)
        return {f"cid {value}"} if key in self.settings else set()

    def uuid(self, key: str) -> set[str]:
        """Of VirtualBox."""
        value = re.sub(r"[^0-9a-f]", "", self.settings.get(key, "").lower())
        return {f"uuid {value}"} if value.strip("0") else set()


def _codec(descriptor: bytes) -> str:
    """VMware uses ICU's names, such as windows-949-2000, and means Windows' Shift_JIS."""
    found = _ENCODING.search(descriptor)
    name = found[1].decode().lower().replace("shift_jis", "cp932") if found else "utf-8"
    name = re.sub(r"^windows-(\d+)(-\d+)?$", r"cp\1", name)
    with contextlib.suppress(LookupError, UnicodeError):
        if b"RW".decode(name) == "RW":
            return name
    return "utf-8"


def links(file: File) -> Links:
    """VMware links a snapshot by name and content ID, and VirtualBox by UUID alone."""
    found = _Descriptor(file)
    name = found.settings.get(_PARENT_KEY.lower())
    parent = found.cid("parentcid")
    if not name:
        parent = found.uuid("ddb.uuid.parent") or parent - {"cid ffffffff", "cid 00000000"}
    extents = [] if found.is_monolithic else found.extents
    is_plain = [(one.kind in _FLAT_TYPES, one.first) for one in extents] == [(True, 0)]
    return Links(
        frozenset(found.cid("cid") | found.uuid("ddb.uuid.image")),
        has_parent=bool(name or parent),
        parent_ids=frozenset(parent),
        parent_names=found.spellings(name) if name else (),
        parts=tuple(name for one in extents if one.name for name in found.spellings(one.name)),
        is_wrapper=is_plain and "encryption.keysafe" not in found.settings,
    )


def check_as_it_is(file: File) -> None:
    """Raises ImageError unless QEMU reads the whole disk from its own descriptor."""
    found = links(file)
    if (found.has_parent and not found.parent_names) or any(
        extent.access != "RW" or not path
        for extent, path in _extents(file, lambda descriptor, name: descriptor.parent / name)
    ):
        raise ImageError("QEMU cannot read this VMDK image as the backing file of another format")


@contextlib.contextmanager
def for_qemu(chain: Sequence[File], find: Finder) -> Iterator[Path]:
    """A file from which QEMU reads the first image in `chain`. Each is followed by its parent.

    Raises ImageError unless all parts of the disk are present.
    """
    # QEMU searches the text from the second sector on for this key, even in a comment.
    names_parent = (
        _PARENT_KEY.encode() in chain[0].peek(_DESCRIPTOR_MAX, SECTOR).partition(b"\0")[0]
    )
    if len(chain) == 1 and not names_parent and _Descriptor(chain[0]).is_monolithic:
        check_as_it_is(chain[0])
        yield chain[0].path
        return
    with contextlib.ExitStack() as stack:

        def temporary(content: bytes, size: int) -> Path:
            file = stack.enter_context(tempfile.TemporaryFile(buffering=0))
            file.write(content)
            file.truncate(size)
            return File(file.fileno()).path

        def quotable(path: Path) -> Path:
            if re.fullmatch(rb'[^"\r\n]{1,500}', bytes(path)) and _PARENT_KEY not in str(path):
                return path
            number = stack.enter_context(path.open("rb")).fileno()
            return Path("/proc/self").resolve() / "fd" / str(number)

        parent = ["parentCID=ffffffff"]
        for file in reversed(chain):
            lines = ["# Disk DescriptorFile", "version=1", "CID=1", *parent, 'createType="vmfs"']
            streams = []
            for (_, sectors, kind, _, first), found in _extents(file, find):
                if found and kind == "SPARSE" and _has_footer(found):
                    streams.append(found.stat().st_size)
                path = quotable(found) if found else temporary(b"", sectors * SECTOR)
                where = f'{kind} "{path}"' if kind in _SPARSE_TYPES else f'FLAT "{path}" {first}'
                lines.append(f"RW {sectors} {where}")
            if len(streams) > 1:
                raise ImageError("QEMU cannot read a VMDK with several stream-optimized extents")
            text = os.fsencode("\n".join([*lines, ""]))
            # QEMU takes the position of an extent's footer from the size of the descriptor.
            descriptor = temporary(text, max([len(text), *streams]))
            parent = ["parentCID=1", f'{_PARENT_KEY}="{descriptor}"']
        yield descriptor


def _has_footer(extent: Path) -> bool:
    """Whether the header of a sparse extent leaves the directory to a footer."""
    with extent.open("rb") as opened:
        file = File(opened.fileno(), extent)
        return file.peek(4) == _SPARSE and file.unpack("<q", 56) == (-1,)


def _extents(file: File, find: Finder) -> Iterator[tuple[_Extent, Path | None]]:
    """Each extent and its complete file. An extent of zeros has none."""
    found = _Descriptor(file)
    if "encryption.keysafe" in found.settings:
        raise ImageError("the image is encrypted", hint="decrypt it with VMware first")
    if found.is_monolithic:
        if len(found.extents) != 1:
            raise ImageError(
                "the file is only one extent of a VMDK image",
                hint="import the small .vmdk file that describes the disk, with "
                "--allow-backing-file",
            )
        _check_sparse(file)
        yield _Extent("RW", found.capacity, "SPARSE", "", 0), file.path
        return
    if not found.extents:
        raise damaged("the VMDK descriptor has no extents")
    for extent in found.extents:
        if extent.access == "NOACCESS" or extent.kind not in (*_FLAT_TYPES, *_SPARSE_TYPES, "ZERO"):
            raise ImageError(
                f"VMDK extents of the type {extent.access} {extent.kind} are not supported",
                hint="clone the disk with its hypervisor first, or import the mapped device",
            )
        paths = (find(file.path, name) for name in found.spellings(extent.name))
        yield extent, None if extent.kind == "ZERO" else _checked(extent, filter(None, paths))


def _checked(extent: _Extent, candidates: Iterator[Path]) -> Path:
    """The first of the files that exists."""
    for path in candidates:
        try:
            with path.open("rb") as opened:
                file = File(opened.fileno(), path)
                if extent.kind in _FLAT_TYPES:
                    file.require((extent.first + extent.sectors) * SECTOR)
                elif file.peek(4) == _SPARSE:
                    _check_sparse(file)
        except FileNotFoundError:
            continue
        except ImageError as error:
            error.context["extent"] = extent.name
            raise
        return path
    if re.search("[\udc80-\udcff]", extent.name):
        raise ImageError(
            f"the VMDK descriptor does not state a known encoding for {os.fsencode(extent.name)!r}",
            hint='add a line with the code page of its host, such as encoding="windows-1252"',
        )
    raise ImageError(
        f"the image is incomplete: the extent {extent.name!r} is missing",
        hint="put that file next to the descriptor, under that name",
    )


def _check_sparse(file: File) -> None:
    capacity, grain, entries, directory, compression = file.unpack("<QQ16xI8xQ13xH", 12)
    if compression:
        return  # each grain has a checksum
    if not grain or not 0 < entries <= 512:
        raise damaged("the VMDK header is invalid")
    for number in range(-(-capacity // (grain * entries))):
        [table] = file.unpack("<I", directory * SECTOR + 4 * number)
        starts = file.unpack(f"<{entries}I", table * SECTOR) if table > 1 else (0,)
        if (last := max(starts)) > 1:  # 0 and 1 mean zeros
            left = capacity - (number * entries + starts.index(last)) * grain
            file.require((last + min(grain, left)) * SECTOR)
