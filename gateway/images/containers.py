# SPDX-License-Identifier: BSD-3-Clause
"""Opens a container (qcow2, VHDX, VMDK ...) after checking that it is safe and complete.

QEMU cannot be left to do either. Even `qemu-img info` opens the extents and data files that an
image names, and most drivers read zeros beyond the end of a truncated file.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from gateway import filestat
from gateway.images import qcow, qemu, vhdx, vmdk
from gateway.images.disk import Disk, Range
from gateway.images.errors import ImageError
from gateway.images.formats import RAW, SECTOR
from gateway.images.streams import File

_DIFFERENCING_VHD = 4


def reference(file: File, disk_format: str) -> str | None:
    """The name of another file that the image needs, if there is one."""
    if disk_format in ("qcow", "qcow2"):
        return qcow.reference(file)
    if disk_format == "vmdk":
        return vmdk.reference(file)
    if disk_format == "qed":
        features, offset, length = file.unpack("<Q32xII", 16)
        if features & 1:
            return repr(file.peek(min(length, 1024), offset).decode(errors="replace"))
    return None


@contextlib.contextmanager
def open_disk(file: File, disk_format: str) -> Iterator[Disk]:
    """Follows references to other files, so the caller has to check reference() first."""
    _check_layout(file, disk_format)
    layers = qemu.chain(file.path, disk_format)
    if any(layer.get("encrypted") for layer in layers):
        raise ImageError("the image is encrypted", hint="decrypt it with qemu-img first")
    size = int(layers[0]["virtual-size"])
    is_sparse = size > qemu.LONG_GAP and [layer["format"] for layer in layers] == ["qcow2"]
    used = qcow.mapped(file, size) if is_sparse and qcow.reference(file) is None else None
    extents = qemu.extents(file.path, disk_format, used)
    for depth, layer in enumerate(layers):
        stored = [e for e in extents if e["depth"] == depth and e["data"] and "offset" in e]
        end = max((e["offset"] + e["length"] for e in stored), default=0)
        if depth == 0:
            _check_layer(file, layer, end)
        elif filestat.exists(Path(layer["filename"])):  # not a URL
            with _backing_file(layer["filename"]) as backing:
                _check_layout(backing, layer["format"])
                _check_layer(backing, layer, end)
    data = [e for e in extents if not e["zero"]]
    ranges: list[Range] = [(e["start"], e["length"]) for e in data]
    compressed = any("offset" not in e for e in data)
    if disk_format == "vhdx":  # QEMU reports all of it as data
        ranges, compressed = vhdx.allocated(file, size), False
    with qemu.open_image(file.path, disk_format) as image:
        yield Disk(size, lambda: ranges, image.read, compressed)


@contextlib.contextmanager
def _backing_file(name: str) -> Iterator[File]:
    try:
        with Path(name).open("rb") as opened:
            yield File(opened.fileno(), Path(name))
    except ImageError as error:
        error.context["file"] = name
        raise


def _check_layer(file: File, info: dict[str, Any], data_end: int) -> None:
    """`data_end` is where the last data of the layer ends in its file."""
    if info["format"] == RAW:
        return
    data_file = info.get("format-specific", {}).get("data", {}).get("data-file")
    if data_file and filestat.exists(Path(data_file)):
        with _backing_file(data_file) as data:
            data.require(data_end)
    elif not data_file and info["format"] != "vmdk":  # its offsets are in several files
        file.require(data_end)
    qemu.check(file.path, info["format"])


def _check_layout(file: File, disk_format: str) -> None:
    """Finds what neither the image's map nor `qemu-img check` shows."""
    if disk_format in ("qcow", "qcow2"):
        qcow.check(file)
    elif disk_format == "vmdk":
        vmdk.check(file)
    elif disk_format == "parallels":
        [entries] = file.unpack("<I", 32)
        file.require(64 + 4 * entries)
    elif disk_format == "bochs":
        _check_bochs(file)
    elif _is_differencing(file, disk_format):
        raise ImageError(
            "the image is a differencing disk, which holds only the changes to its parent",
            hint="merge it with its parent first, for example with Merge-VHD",
        )


def _is_differencing(file: File, disk_format: str) -> bool:
    if disk_format in ("vhd", "vpc"):  # QEMU would read the parent's data as zeros
        return file.peek(8) == b"conectix" and file.unpack(">I", 60) == (_DIFFERENCING_VHD,)
    return disk_format == "vhdx" and vhdx.has_parent(file)


def _check_bochs(file: File) -> None:
    header, entries, bitmap, extent = file.unpack("<4I", 68)
    catalog = file.unpack(f"<{min(entries, 1 << 20)}I", header)
    count = max((number + 1 for number in catalog if number != 0xFFFFFFFF), default=0)
    file.require(header + 4 * entries + count * (bitmap + -bitmap % SECTOR + extent))
