# SPDX-License-Identifier: BSD-3-Clause
"""The snapshot files of hypervisors, made from images of qemu-img by the formats' specifications.

Each function adds a snapshot to `parent`, writes WRITTEN bytes of `value` at `offset` into it, and
returns its path.
"""

import re
import struct
import uuid
from pathlib import Path

from support.images import MIB, patch_vhd, write
from support.tools import run

WRITTEN = 12288
_PARAMETERS = uuid.UUID("caa16737-fa36-4d43-b3b6-33f0aa44e76b")
_SECTOR_SIZE = uuid.UUID("8141bf1d-a96f-4709-ba47-f233a8faab5f")
_BLOCK_TABLE = uuid.UUID("2dc27766-f623-4200-9d64-115e9bfd4a08")


def changed(disk: bytes, offset: int, value: int) -> bytes:
    return disk[:offset] + bytes([value]) * WRITTEN + disk[offset + WRITTEN :]


def _new(path: Path, driver: str, size: int, offset: int, value: int, *options: object) -> Path:
    path.parent.mkdir(exist_ok=True)
    run("qemu-img", "create", "-f", driver, *options, path, str(size))
    run("qemu-io", "-f", driver, "-c", f"write -P {value} {offset} {WRITTEN}", path)
    return path


def _whole_block(path: Path, driver: str, disk: bytes, offset: int, value: int) -> Path:
    """For the formats that copy a block of 1 MiB from the parent before they change it."""
    start = offset - offset % MIB
    block = write(path.parent / "block", changed(disk, offset, value)[start : start + MIB])
    run("qemu-img", "create", "-f", driver, path, str(len(disk)))
    run("qemu-io", "-f", driver, "-c", f"write -s {block} {start} {MIB}", path)
    block.unlink()
    return path


def _item(content: bytes, key: uuid.UUID) -> int:
    entry = content.index(key.bytes_le)
    return (entry & -MIB) + struct.unpack_from("<I", content, entry + 16)[0]


def make_4kn(vhdx: Path) -> Path:
    """Below 4 GiB, the block table is the same for both sector sizes."""
    content = bytearray(vhdx.read_bytes())
    struct.pack_into("<I", content, _item(content, _SECTOR_SIZE), 4096)
    return write(vhdx, content)


def avhdx(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    path = parent.with_name(f"disk_{uuid.uuid4()}.avhdx")
    _new(path, "vhdx", len(disk), offset, value, "-o", "block_size=1M,block_state_zero=off")
    old, new = parent.read_bytes(), bytearray(path.read_bytes())
    [sector] = struct.unpack_from("<I", old, _item(old, _SECTOR_SIZE))
    struct.pack_into("<I", new, _item(new, _SECTOR_SIZE), sector)
    new[_item(new, _PARAMETERS) + 4] |= 2

    header = max(64 << 10, 128 << 10, key=lambda at: struct.unpack_from("<Q", old, at + 8))
    linkage = f"{{{uuid.UUID(bytes_le=old[header + 32 : header + 48])}}}"
    entries, texts = b"", b""
    for pair in (("parent_linkage", linkage), ("relative_path", f".\\{parent.name}")):
        key, text = (word.encode("utf-16-le") for word in pair)
        at = 44 + len(texts)
        entries += struct.pack("<IIHH", at, at + len(key), len(key), len(text))
        texts += key + text
    locator = uuid.UUID("b04aefb7-d19e-4a81-b789-25b8e9445913").bytes_le + b"\0\0\2\0"
    locator += entries + texts
    metadata = new.index(b"metadata")
    new[metadata + 10] += 1
    key = uuid.UUID("a8d35f2d-b30b-454d-abf7-d3d84834ab0c").bytes_le
    entry = metadata + 32 * new[metadata + 10]
    struct.pack_into("<16sIII", new, entry, key, MIB // 2, len(locator), 4)
    new[metadata + MIB // 2 : metadata + MIB // 2 + len(locator)] = locator

    [table] = struct.unpack_from("<Q", new, new.index(_BLOCK_TABLE.bytes_le) + 16)
    new[table + 8 * (offset // MIB)] = 7  # partly present
    struct.pack_into("<Q", new, table + 8 * ((sector << 23) // MIB), len(new) | 6)
    bits = (1 << WRITTEN // sector) - 1 << offset // sector
    return write(path, new + bits.to_bytes(MIB, "little"))


def avhd(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    path = parent.with_name(f"disk_{uuid.uuid4()}.avhd")
    _new(path, "vpc", len(disk), offset, value, "-o", "force_size=on")
    patch_vhd(path, 60, struct.pack(">I", 4))
    new = bytearray(path.read_bytes())
    name = f"D:\\Machines\\{parent.name}".encode("utf-16-be")
    struct.pack_into(">I16s8x512s", new, 512 + 36, 0, parent.read_bytes()[-512:][68:84], name)
    struct.pack_into(">I", new, 512 + 36, ~sum(new[512:1536]) & 0xFFFFFFFF)
    number, inside = divmod(offset, 2 * MIB)
    start = 512 * struct.unpack_from(">I", new, 1536 + 4 * number)[0]
    bits = (1 << WRITTEN // 512) - 1 << 4096 - (inside + WRITTEN) // 512
    new[start : start + 512] = bits.to_bytes(512, "big")
    return write(path, new)


def _in_snapshots(parent: Path) -> Path:
    folder = parent.parent if parent.parent.name == "Snapshots" else parent.parent / "Snapshots"
    folder.mkdir(exist_ok=True)
    return folder / f"{{{uuid.uuid4()}}}{parent.suffix}"


def vdi(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    path = _whole_block(_in_snapshots(parent), "vdi", disk, offset, value)
    new = bytearray(path.read_bytes())
    new[76], new[424:456] = 4, parent.read_bytes()[392:424]
    return write(path, new)


def vmware(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    """Split into extents."""
    path = parent.with_name(f"disk-{value:06}.vmdk")
    options = ("-o", "subformat=twoGbMaxExtentSparse", "-b", parent.name, "-F", "vmdk")
    return _new(path, "vmdk", len(disk), offset, value, *options)


def virtualbox_vmdk(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    """It has neither its parent's name nor its content ID."""
    path, parent_id = _whole_block(_in_snapshots(parent), "vmdk", disk, offset, value), uuid.uuid4()
    for file, key in ((parent, "image"), (path, "parent")):
        content = bytearray(file.read_bytes())
        line, end = f'ddb.uuid.{key}="{parent_id}"\n'.encode(), content.index(0, 512)
        content[end : end + len(line)] = line
        write(file, content)
    return path


def parallels(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    descriptor = parent.with_name("DiskDescriptor.xml")
    names = re.findall("<File>(.*?)<", descriptor.read_text()) if descriptor.exists() else None
    names = [*(names or [parent.name]), f"disk.{value}x.hds"]
    ids = [f"{{{uuid.UUID(int=number)}}}" for number in range(len(names))]
    ids.append("{5fbaabe3-6958-40ff-92a7-860e329aab41}")
    images = shots = ""
    for name, above, own in zip(names, ids, ids[1:], strict=False):
        images += f"<Image><GUID>{own}</GUID><Type>Compressed</Type><File>{name}</File></Image>"
        shots += f"<Shot><GUID>{own}</GUID><ParentGUID>{above}</ParentGUID></Shot>"
    descriptor.write_text(
        f"<Parallels_disk_image><StorageData><Storage>{images}</Storage></StorageData>"
        f"<Snapshots>{shots}</Snapshots></Parallels_disk_image>"
    )
    return _whole_block(parent.with_name(names[-1]), "parallels", disk, offset, value)


def overlay(parent: Path, disk: bytes, offset: int, value: int) -> Path:
    """Named as libvirt names an external snapshot."""
    below = {b"QFI\xfb": "qcow2", b"QED\0": "qed"}.get(parent.read_bytes()[:4], "raw")
    path, driver = parent.with_name(f"disk.snap{value}"), below.replace("raw", "qcow2")
    return _new(path, driver, len(disk), offset, value, "-b", parent.name, "-F", below)
