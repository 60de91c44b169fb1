# SPDX-License-Identifier: BSD-3-Clause
"""Opens a container (qcow2, VHDX, VMDK ...) after checking that it is safe and complete.

QEMU cannot be left to do either. Even `qemu-img info` opens the extents and data files that an
image names, and most drivers read zeros beyond the end of a truncated file.
"""

import contextlib
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from gateway import filestat
from gateway.images import blocks, family, parallels, qcow, qemu, vdi, vhd, vhdx, vmdk
from gateway.images.disk import Disk, Range
from gateway.images.errors import ImageError
from gateway.images.formats import FIXED_VHD, RAW, SECTOR
from gateway.images.links import Links
from gateway.images.streams import File

_TABLES = {"vhdx": vhdx.table, "vhd": vhd.table, "vdi": vdi.table, "parallels": parallels.table}
_SUITS_QEMU = {"vhdx": vhdx.suits_qemu, "vhd": vhd.suits_qemu, "vdi": vdi.suits_qemu}
_FOLLOWED_BY_QEMU = ("qcow", "qcow2", "qed")
_PLAIN_PARENTS = {"vhd": FIXED_VHD, "parallels": RAW}


def _links(file: File, disk_format: str) -> Links:
    if disk_format == "parallels" and (role := family.around(file.path).role(file.path)):
        parents = (role.parent.name,) if role.parent else ()
        return Links(has_parent=bool(parents), parent_names=parents)
    found = family.links_of(file, disk_format)
    if disk_format == "bochs" and found.has_parent:
        raise ImageError(
            "the image is a Bochs redo log, which holds only the changes to its parent",
            hint="commit it with `bximage` first, and import the parent",
        )
    return found


def reference(file: File, disk_format: str) -> str | None:
    """The name of another file that the image needs, if there is one."""
    links = _links(file, disk_format)
    if links.has_parent and not links.parent_names:
        return "the parent of this differencing disk"
    return next(map(repr, (*links.parent_names, *links.parts)), None)


@contextlib.contextmanager
def open_disk(file: File, disk_format: str) -> Iterator[Disk]:
    """Follows references to other files, so the caller has to check reference() first."""
    with contextlib.ExitStack() as stack:
        chain = [(file, disk_format)]
        while disk_format not in _FOLLOWED_BY_QEMU and (path := _parent(chain)):
            parent = stack.enter_context(family.opened(path))
            chain.append((parent, _check_parent(parent, *chain[-1])))
        if disk_format == "vmdk":
            finder = functools.cache(family.around)
            descriptor = vmdk.for_qemu(
                [layer for layer, _ in chain], lambda path, name: finder(path).find(path, name)
            )
            described = stack.enter_context(family.opened(stack.enter_context(descriptor)))
            yield stack.enter_context(_open_with_qemu(described, disk_format))
            return
        disk = None
        for layer, kind in reversed(chain[1:]):
            with _naming(layer.path):
                disk = _open_layer(stack, layer, kind, disk)
        yield _open_layer(stack, file, disk_format, disk)


def _parent(chain: list[tuple[File, str]]) -> Path | None:
    """Of the last image in the chain."""
    child, kind = chain[-1]
    links = _links(child, kind)
    if not links.has_parent:
        return None
    found = family.around(child.path).parents(child.path, links)
    found = [path for path in found if filestat.exists(path)]
    if len(found) > 1:
        raise ImageError(
            f"several files could be the parent of {child.path.name}: "
            + ", ".join(map(str, found)),
            hint="move the copies to another directory",
        )
    if not found or any(found[0].samefile(layer.path) for layer, _ in chain):
        name = f" {links.parent_names[0]!r}" if links.parent_names else ""
        raise ImageError(
            f"{child.path.name} is a differencing disk, and its parent{name} is missing",
            hint="put the parent into the same directory",
        )
    return found[0]


def _check_parent(parent: File, child: File, child_format: str) -> str:
    """Returns its format."""
    with _naming(parent.path):
        kind = family.kind_of(parent)
        if kind not in (child_format, _PLAIN_PARENTS.get(child_format)):
            raise ImageError(
                f"the parent of {child.path.name} is not in {child_format} format: it is {kind}",
                hint="unpack the parent, or merge the disks with their hypervisor",
            )
        ids = family.links_of(child, child_format).parent_ids
        if ids and not ids & family.links_of(parent, kind).ids:
            raise ImageError(
                f"the parent of {child.path.name} was changed or replaced after the snapshot",
                hint="restore the original parent, or import the parent alone with --as-is",
            )
        if kind == "vhdx" and vhdx.sector_size(parent) != vhdx.sector_size(child):
            raise ImageError(f"the parent of {child.path.name} has another sector size")
    return kind


def _open_layer(stack: contextlib.ExitStack, file: File, kind: str, parent: Disk | None) -> Disk:
    if kind in (RAW, FIXED_VHD):  # always below a layer, which limits the ranges to its size
        size = file.size - (SECTOR if kind == FIXED_VHD else 0)
        return Disk(size, file.data_ranges, file.read)
    if parent is None and (kind not in _SUITS_QEMU or _SUITS_QEMU[kind](file)):
        _check_layout(file, kind)
        return stack.enter_context(_open_with_qemu(file, kind))
    qemu.refuse_written(file.descriptor)
    if kind == "vhdx":
        vhdx.check_log(file)
    return blocks.as_disk(file, _TABLES[kind](file), parent)


@contextlib.contextmanager
def _open_with_qemu(file: File, disk_format: str) -> Iterator[Disk]:
    layers = qemu.chain(file.path, disk_format)
    if any(layer.get("encrypted") for layer in layers):
        raise ImageError("the image is encrypted", hint="decrypt it with qemu-img first")
    size = int(layers[0]["virtual-size"])
    is_sparse = size > qemu.LONG_GAP and [layer["format"] for layer in layers] == ["qcow2"]
    used = qcow.mapped(file, size) if is_sparse and qcow.links(file) == Links() else None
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
        ranges, compressed = blocks.stored(file, vhdx.table(file)), False
    with qemu.open_image(file.path, disk_format) as image:
        yield Disk(size, lambda: ranges, image.read, compressed)


@contextlib.contextmanager
def _naming(path: Path) -> Iterator[None]:
    try:
        yield
    except ImageError as error:
        error.context["file"] = str(path)
        raise


@contextlib.contextmanager
def _backing_file(name: str) -> Iterator[File]:
    with _naming(Path(name)), family.opened(Path(name)) as file:
        yield file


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
    # After a crash, qcow2's lazy reference counts are outdated by design. Reading needs none.
    if not (info["format"] == "qcow2" and info.get("dirty-flag")):
        qemu.check(file.path, info["format"])


def _check_layout(file: File, disk_format: str) -> None:
    """Finds what neither the image's map nor `qemu-img check` shows."""
    if disk_format in ("qcow", "qcow2"):
        qcow.check(file)
    elif disk_format == "vmdk":
        vmdk.check_as_it_is(file)
    elif disk_format == "parallels":
        [entries] = file.unpack("<I", 32)
        file.require(64 + 4 * entries)
    elif disk_format == "bochs":
        _check_bochs(file)
    elif disk_format == "vpc" and vhd.links(file).has_parent:  # QEMU would read zeros
        raise ImageError(
            "the backing file is a differencing disk, which holds only the changes to its parent",
            hint="merge it with its parent first, for example with Merge-VHD",
        )


def _check_bochs(file: File) -> None:
    header, entries, bitmap, extent = file.unpack("<4I", 68)
    catalog = file.unpack(f"<{min(entries, 1 << 20)}I", header)
    count = max((number + 1 for number in catalog if number != 0xFFFFFFFF), default=0)
    file.require(header + 4 * entries + count * (bitmap + -bitmap % SECTOR + extent))
