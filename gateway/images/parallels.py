# SPDX-License-Identifier: BSD-3-Clause
"""Parallels disks (docs/interop/parallels and prl-xml in QEMU).

A snapshot's file looks like a complete image. Only the descriptor beside it shows what it is.
"""

from dataclasses import dataclass
from pathlib import Path, PurePath
from xml.etree import ElementTree

from gateway.images.blocks import Block, Table
from gateway.images.errors import ImageError, damaged
from gateway.images.formats import SECTOR
from gateway.images.streams import File

DESCRIPTOR = "DiskDescriptor.xml"
_DEFAULT_TOP = "{5fbaabe3-6958-40ff-92a7-860e329aab41}"
_NO_GUID = "{00000000-0000-0000-0000-000000000000}"


@dataclass(frozen=True)
class Role:
    """The place of a file in its disk."""

    parent: Path | None
    top: Path | None
    """The file with the current state, unless it is this one."""
    is_split: bool


def roles(descriptor: File) -> dict[Path, Role]:
    """Of the files that a descriptor lists."""
    try:
        root = ElementTree.fromstring(descriptor.peek(1 << 20))  # noqa: S314 - expat limits entities
    except ElementTree.ParseError, LookupError, ValueError:
        raise damaged(f"cannot parse {DESCRIPTOR}") from None

    def text(node: ElementTree.Element, path: str) -> str:
        return node.findtext(path, "").strip()

    parents = {text(s, "GUID").lower(): text(s, "ParentGUID").lower() for s in root.iter("Shot")}
    top = text(root, ".//TopGUID").lower() or _DEFAULT_TOP
    folder = descriptor.path.parent
    storages, found = list(root.iter("Storage")), {}
    for storage in storages:
        names = {
            text(image, "GUID").lower(): folder / PurePath(text(image, "File")).name
            for image in storage.iter("Image")
        }
        for guid, name in names.items():
            above = parents.get(guid) or _NO_GUID
            parent = None if above == _NO_GUID else names.get(above, folder / above)
            found[name] = Role(parent, None if guid == top else names.get(top), len(storages) > 1)
    return found


def split_refusal() -> ImageError:
    """No file of a split disk can be imported."""
    return ImageError(
        f"the image is one part of a split Parallels disk, which {DESCRIPTOR} lists",
        hint="join the parts with `prl_disk_tool convert --merge` first",
    )


def packed_refusal(snapshot: Path, parent: Path) -> ImageError:
    """Once it is unpacked to a temporary file, nothing links a snapshot to its parent."""
    return ImageError(
        f"{snapshot.name} is a Parallels snapshot, which holds only the changes to {parent.name}",
        hint="unpack all files of the disk, and import it with --allow-backing-file",
    )


def table(file: File) -> Table:
    """The first version of the format counts in sectors, and the second in blocks."""
    magic, sectors, entries, size = file.unpack("<16s12xIIQ", 0)
    is_old, block = magic == b"WithoutFreeSpace", sectors * SECTOR
    size = (size & 0xFFFFFFFF if is_old else size) * SECTOR
    if not block or entries * block < size:
        raise damaged("the Parallels header is invalid")
    starts = enumerate(file.unpack(f"<{-(-size // block)}I", 64))
    unit = SECTOR if is_old else block
    return Table(size, block, {number: Block(at * unit) for number, at in starts if at})
