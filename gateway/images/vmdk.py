# SPDX-License-Identifier: BSD-3-Clause
"""Checks of VMDK descriptors and sparse extents (VMware's Virtual Disk Format 5.0)."""

import re

from gateway.images.errors import ImageError, damaged
from gateway.images.formats import SECTOR
from gateway.images.streams import File

_SPARSE = b"KDMV"
_DELTA = (b"COWD", b"\xbe\xba\xfe\xca")
_DESCRIPTOR_MAX = 1 << 20
_EXTENT = re.compile(
    r'^[ \t]*(RW|RDONLY|NOACCESS)\s+(\d+)\s+(\w+)(?:[ \t]+"([^"\n]*)"(?:[ \t]+(\d+))?)?', re.M
)
_PARENT = re.compile(r'parentFileNameHint(?!="")[ ="]*([^"\n]*)')
_PARENT_ID = re.compile(r"^parentCID\s*=\s*(?!f{8}|0+\b)\w", re.M | re.I)
_FLAT_TYPES = ("FLAT", "VMFS")
_SPARSE_TYPES = ("SPARSE", "VMFSSPARSE", "SESPARSE")


def _text(file: File, offset: int) -> str:
    return file.peek(_DESCRIPTOR_MAX, offset).partition(b"\0")[0].decode(errors="surrogateescape")


def _descriptor(file: File) -> tuple[str, bool]:
    """The descriptor, and whether the data is in this file too."""
    magic = file.peek(4)
    if magic in _DELTA:
        return "", True
    if magic != _SPARSE:
        return _text(file, 0), False
    capacity, offset = file.unpack("<Q8xQ", 12)
    # QEMU takes a sparse file without capacity for a descriptor file.
    return _text(file, offset * SECTOR) if offset else "", capacity > 0


def reference(file: File) -> str | None:
    """The name of the parent, or of the first extent in another file."""
    text, monolithic = _descriptor(file)
    if not monolithic:
        extent = _EXTENT.search(text)
        return repr(extent[4]) if extent and extent[4] else "its extents"
    # QEMU looks for the parent in the second sector, wherever the descriptor is.
    parent = _PARENT.search(text) or _PARENT.search(_text(file, SECTOR))
    return repr(parent[1]) if parent else None


def check(file: File) -> None:
    """Raises ImageError unless all parts of the disk are present and QEMU reads them all."""
    text, monolithic = _descriptor(file)
    extents = _EXTENT.findall(text)
    if monolithic and len(extents) != 1:
        raise ImageError(
            "the file is only one extent of a VMDK image",
            hint="import the small .vmdk file that describes the disk, with --allow-backing-file",
        )
    if _PARENT_ID.search(text) and not _PARENT.search(text):
        raise damaged("it is a VMDK snapshot that does not name its parent")
    if monolithic:
        _check_sparse(file)
        return
    for access, sectors, kind, name, first in extents:
        if access != "RW" or kind not in _FLAT_TYPES + _SPARSE_TYPES:
            # QEMU skips such a line, which moves all later data.
            raise ImageError(f"VMDK extents of the type {access} {kind} are not supported")
        path = file.path.parent / name
        try:
            with path.open("rb") as opened:
                extent = File(opened.fileno(), path)
                if kind in _FLAT_TYPES:
                    extent.require((int(first or 0) + int(sectors)) * SECTOR)
                elif extent.peek(4) == _SPARSE:
                    _check_sparse(extent)
        except FileNotFoundError:
            raise damaged(f"the extent {name!r} is missing") from None
        except ImageError as error:
            error.context["extent"] = name
            raise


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
