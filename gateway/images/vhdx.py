# SPDX-License-Identifier: BSD-3-Clause
"""The headers and the block table of a VHDX file (Microsoft's MS-VHDX specification)."""

import struct
from uuid import UUID
lazy from pathlib import Path

from gateway.images.blocks import Block, Table
from gateway.images.errors import ImageError, damaged
from gateway.images.formats import SECTOR
from gateway.images.links import Links, identifiers
from gateway.images.streams import File
from gateway.rpc.crc32c import crc32c

_MIB = 1 << 20
_HEADERS = (64 << 10, 128 << 10)
_REGION_TABLES = (192 << 10, 256 << 10)
_PAGE = 4096
_ENTRIES_MAX = 2047
_SIZE_MAX = 64 << 40
_BLOCK_TABLE = UUID("2dc27766-f623-4200-9d64-115e9bfd4a08")
_METADATA = UUID("8b7ca206-4790-4b9a-b8fe-575f050f886e")
_FILE_PARAMETERS = UUID("caa16737-fa36-4d43-b3b6-33f0aa44e76b")
_DISK_SIZE = UUID("2fa54224-cd1b-4876-b211-5dbed83bf4b8")
_SECTOR_SIZE = UUID("8141bf1d-a96f-4709-ba47-f233a8faab5f")
_PHYSICAL_SECTOR_SIZE = UUID("cda348c7-445d-4471-9cc9-e9885251c556")
_PARENT_LOCATOR = UUID("a8d35f2d-b30b-454d-abf7-d3d84834ab0c")
_KNOWN = {
    *(_BLOCK_TABLE, _METADATA, _FILE_PARAMETERS, _DISK_SIZE, _SECTOR_SIZE, _PARENT_LOCATOR),
    _PHYSICAL_SECTOR_SIZE,
    UUID("beca12ab-b2e6-4523-93ef-c309e000c746"),  # the disk's SCSI identifier
}
_NOT_PRESENT, _PRESENT, _PARTLY_PRESENT = 0, 6, 7
_ZERO_STATES = (1, 2, 3, 5)  # undefined, zero, and two codes for unmapped


def _intact(file: File, offsets: tuple[int, ...], length: int, magic: bytes) -> list[bytes]:
    """The copies of a structure that have the right checksum."""
    copies = [
        copy
        for copy in (file.read(length, offset) for offset in offsets)
        if copy[:8] == magic + struct.pack("<I", crc32c(magic + bytes(4) + copy[8:]))
    ]
    if not copies:
        raise damaged("a header of the VHDX file has a wrong checksum")
    return copies


def _header(file: File) -> bytes:
    copies = _intact(file, _HEADERS, _PAGE, b"head")
    return max(copies, key=lambda copy: struct.unpack_from("<Q", copy, 8))


class _Directory:
    """The offsets of the regions and of the metadata items."""

    def __init__(self, file: File) -> None:
        self._offsets: dict[UUID, int] = {}
        self.required: set[UUID] = set()
        regions = _intact(file, _REGION_TABLES, 64 << 10, b"regi")[0]
        for number in range(min(struct.unpack_from("<I", regions, 8)[0], _ENTRIES_MAX)):
            key, offset, flags = struct.unpack_from("<16sQ4xI", regions, 16 + 32 * number)
            self._add(key, offset, flags & 1)
        start = self[_METADATA]
        for number in range(min(file.unpack("<H", start + 10)[0], _ENTRIES_MAX)):
            key, offset, flags = file.unpack("<16sI4xI", start + 32 + 32 * number)
            self._add(key, start + offset, flags & 4)

    def _add(self, key: bytes, offset: int, is_required: int) -> None:
        self._offsets.setdefault(UUID(bytes_le=key), offset)
        if is_required:
            self.required.add(UUID(bytes_le=key))

    def __contains__(self, key: UUID) -> bool:
        return key in self._offsets

    def __getitem__(self, key: UUID) -> int:
        if key not in self:
            raise damaged("a table of the VHDX file is missing")
        return self._offsets[key]


def _has_parent(file: File, items: _Directory) -> bool:
    return bool(file.unpack("<I", items[_FILE_PARAMETERS] + 4)[0] & 2)


def links(file: File) -> Links:
    """A differencing disk (AVHDX) names the GUID that its parent changes with each session."""
    items, own = _Directory(file), identifiers(_header(file)[32:48])
    if not _has_parent(file, items):
        return Links(own)
    pairs = _locator(file, items[_PARENT_LOCATOR]) if _PARENT_LOCATOR in items else {}
    try:
        ids = [UUID(pairs[key]) for key in ("parent_linkage", "parent_linkage2") if key in pairs]
    except ValueError:
        raise damaged("the VHDX file has an invalid identifier of its parent") from None
    keys = ("relative_path", "absolute_win32_path", "volume_path")
    return Links(
        own, has_parent=True, parent_ids=identifiers(*(one.bytes_le for one in ids)),
        parent_names=tuple(pairs[key] for key in keys if pairs.get(key)),
    )  # fmt: skip


def _locator(file: File, start: int) -> dict[str, str]:
    def text(offset: int, length: int) -> str:
        return file.read(length, start + offset).decode("utf-16-le", "replace").rstrip("\0")

    count = min(file.unpack("<H", start + 18)[0], 64)
    entries = (file.unpack("<IIHH", start + 20 + 12 * number) for number in range(count))
    return {text(key, a): text(value, b) for key, value, a, b in entries}


def sector_size(file: File) -> int:
    """The logical one."""
    return int(file.unpack("<I", _Directory(file)[_SECTOR_SIZE])[0])


def suits_qemu(file: File) -> bool:
    """Whether QEMU reads a file that has no parent."""
    return sector_size(file) == SECTOR and _Directory(file).required <= _KNOWN


def check_log(file: File) -> None:
    """Raises ImageError if the log has changes that the tables may lack."""
    log_id, length, start = struct.unpack_from("<16s4xIQ", _header(file), 48)
    for offset in range(start, start + length, _PAGE) if any(log_id) else ():
        if file.unpack("<4s28x16s", offset) == (b"loge", log_id):
            raise ImageError(
                "the VHDX image has a log that must be replayed: it was copied while it was in "
                "use, or after a crash",
                hint="copy it again after a clean shutdown of its virtual machine",
            )


def table(file: File) -> Table:
    """Raises ImageError for what contradicts the specification, or extends it."""
    items, sector = _Directory(file), sector_size(file)
    if unknown := items.required - _KNOWN:
        raise ImageError(
            f"the VHDX image requires an extension that Copygate lacks: {min(unknown)}",
            hint="convert it with Convert-VHD first",
        )
    [block] = file.unpack("<I", items[_FILE_PARAMETERS])
    [size] = file.unpack("<Q", items[_DISK_SIZE])
    is_valid = block.bit_count() == 1 and _MIB <= block <= 256 * _MIB and sector in (SECTOR, 4096)
    if not is_valid or not 0 < size <= _SIZE_MAX or size % sector:
        raise damaged("the VHDX file states invalid sizes")
    # An entry for a sector bitmap follows each group of this many blocks.
    group, count = (sector << 23) // block, -(-size // block)
    has_parent, blocks = _has_parent(file, items), {}
    for first in range(0, count, group):
        start = items[_BLOCK_TABLE] + 8 * (first + first // group)
        bitmap = file.unpack("<Q", start + 8 * group)[0] if has_parent else 0
        for index, entry in enumerate(file.unpack(f"<{min(group, count - first)}Q", start)):
            state, data = entry & 7, entry & -_MIB
            if state == _PRESENT and data:
                blocks[first + index] = Block(data)
            elif state == _PARTLY_PRESENT and data and bitmap & 7 == _PRESENT:
                bits = (bitmap & -_MIB) + index * (block // sector // 8)
                blocks[first + index] = Block(data, bits)
            elif state not in (_NOT_PRESENT, *_ZERO_STATES):
                raise damaged("the block table of the VHDX file is invalid")
            elif state != _NOT_PRESENT and has_parent:
                blocks[first + index] = Block(None)
    return Table(size, block, blocks, sector)


def enlarge_sectors(path: Path, size: int, sector: int) -> None:
    """Changes the sector size of a file that QEMU has written with 512-byte sectors and closed.

    The groups of the block table become larger. No checksum covers the parts that change.
    """
    with path.open("r+b") as opened:
        file = File(opened.fileno(), path)
        items = _Directory(file)
        [block] = file.unpack("<I", items[_FILE_PARAMETERS])
        count, old_group, group = (
            -(-size // block),
            (SECTOR << 23) // block,
            (sector << 23) // block,
        )
        old = file.unpack(f"<{count + (count - 1) // old_group}Q", items[_BLOCK_TABLE])
        new = [0] * len(old)
        for number in range(count):
            new[number + number // group] = old[number + number // old_group]
        for key, data in (
            (_BLOCK_TABLE, struct.pack(f"<{len(new)}Q", *new)),
            (_SECTOR_SIZE, struct.pack("<I", sector)),
            (_PHYSICAL_SECTOR_SIZE, struct.pack("<I", sector)),
        ):
            opened.seek(items[key])
            opened.write(data)
