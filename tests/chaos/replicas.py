# SPDX-License-Identifier: BSD-3-Clause
"""Do the replicas of each copyset hold the same bytes? Reads the folders of stopped chunkservers.

A chunk's content is what a reader would get: the data of the blocks that its newest metadata calls
allocated, zeros elsewhere. docs/internals/formats.md describes the files.
"""

import contextlib
import os
import struct
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from chaos.patches import patched, read_patches

_MAGIC = b"CGCHUNK1"
_SLOTS = (0, 32 << 10)
_DATA = 64 << 10
_BITMAP, _CRCS, _SLOT_LENGTH = 512, 4096, 20480
_MEMBER_LSN = 24  # in the file "member"; all ones: the replica was removed
_HEADER = struct.Struct("<8sIIQQQQQQII")
_TABLE_AT, _TABLE = 80, struct.Struct("<III")  # of versions: bytes, CRC, place
_IN_SLOT, _SHORT_TABLE = 2, 1024
_TABLE_HEAD, _VERSION = struct.Struct("<IIQQQ"), struct.Struct("<HBBIQ")


@dataclass(frozen=True)
class Chunk:
    """One chunk file: newest metadata slot, and where the data is."""

    path: Path
    sequence: int
    group: int
    chunk: int
    volume: int
    index: int
    block_size: int
    bitmap: bytes
    crcs: bytes
    regions: Mapping[int, int]
    """Of the blocks whose newest version is not in their first place."""

    def offset(self, block: int) -> int:
        """Where a block is in the file."""
        size = len(self.bitmap) * 8 * self.block_size
        region = self.regions.get(block, 0)
        return _DATA + (2 + region if region else 0) * size + block * self.block_size

    def allocated(self, block: int) -> bool:
        """Whether the block holds data."""
        return bool(self.bitmap[block // 8] >> block % 8 & 1)

    def blocks(self) -> list[int]:
        """The allocated blocks."""
        return [block for block in range(len(self.bitmap) * 8) if self.allocated(block)]


def read_chunk(path: Path) -> Chunk:
    """Reads a chunk file's metadata. AssertionError if it has none that is whole."""
    newest = find_chunk(path)
    assert newest is not None, f"{path} has no metadata"
    return newest


def find_chunk(path: Path) -> Chunk | None:
    """As read_chunk; None if there is no metadata: before a new file's first checkpoint."""
    newest: Chunk | None = None
    with path.open("rb") as file:
        for offset in _SLOTS:
            file.seek(offset)
            slot = file.read(_SLOT_LENGTH)
            if len(slot) < _SLOT_LENGTH:
                continue
            magic, _, _, sequence, group, chunk, volume, _, index, size, block = (
                _HEADER.unpack_from(slot)
            )
            if magic != _MAGIC or (newest is not None and newest.sequence > sequence):
                continue
            blocks = size // block
            length, _, place = _TABLE.unpack_from(slot, _TABLE_AT)
            if length and place != _IN_SLOT:
                file.seek(_DATA + (1 + place) * size)
            table = slot[_SHORT_TABLE:] if place == _IN_SLOT else file.read(length)
            newest = Chunk(
                path, sequence, group, chunk, volume, index, block,
                slot[_BITMAP : _BITMAP + blocks // 8], slot[_CRCS : _CRCS + 4 * blocks],
                _regions(table[:length], blocks),
            )  # fmt: skip
    return newest


def _regions(table: bytes, blocks: int) -> dict[int, int]:
    if not table:
        return {}
    rest = table[_TABLE_HEAD.size :]
    if _TABLE_HEAD.unpack_from(table)[-1]:  # no snapshots any more: five bits for each block
        bits = int.from_bytes(rest, "little")
        return {i: region for i in range(blocks) if (region := bits >> 5 * i & 31)}
    # The newest version of a block comes first.
    newest = {block: region for block, region, *_ in reversed([*_VERSION.iter_unpack(rest)])}
    return {block: region for block, region in newest.items() if region}


def flip_bit(chunkserver: Path, which: float) -> None:
    """Damages one allocated block, if there is any. `which`, from 0 to 1, selects it.

    A running chunkserver can delete and truncate a file at any time. The next file is used then.
    """
    files = sorted(chunkserver.glob("chunks/*/chunk_*"))
    first = int(which * len(files))
    for path in files[first:] + files[:first]:
        with contextlib.suppress(FileNotFoundError):
            chunk = find_chunk(path)
            if chunk is None or not (blocks := chunk.blocks()):
                continue
            offset = chunk.offset(blocks[int(which * 7919) % len(blocks)]) + int(which * 4093)
            with path.open("r+b", buffering=0) as file:
                if old := os.pread(file.fileno(), 1, offset):
                    os.pwrite(file.fileno(), bytes([old[0] ^ 1]), offset)
                    return


def _difference(one: Chunk, other: Chunk) -> str | None:
    if one.bitmap != other.bitmap:
        blocks = sorted(set(one.blocks()) ^ set(other.blocks()))
        return f"blocks {blocks[:8]} are allocated in one of them only"
    with one.path.open("rb") as a, other.path.open("rb") as b:
        for block in one.blocks():
            a.seek(one.offset(block))
            b.seek(other.offset(block))
            if a.read(one.block_size) != b.read(one.block_size):
                return f"block {block} differs"
    crcs = next((i for i in one.blocks() if one.crcs[4 * i :][:4] != other.crcs[4 * i :][:4]), None)
    return None if crcs is None else f"the checksum of block {crcs} differs"


def folders(chunkserver: Path) -> dict[str, Path]:
    """The copysets of a chunkserver's folder, by "POOL-COPYSET"; not those that were removed."""
    chunks = chunkserver / "chunks"
    return {path.name: path for path in chunks.iterdir() if path.is_dir() and not _removed(path)}


def _removed(folder: Path) -> bool:
    member = folder / "member"
    return member.exists() and member.read_bytes()[_MEMBER_LSN:][:8] == b"\xff" * 8


def _chunks(folder: Path) -> list[Chunk]:
    """A file without metadata is none: a write that was never committed may have made it."""
    patches = read_patches(folder.parents[1])
    return [patched(chunk, patches) for chunk in map(find_chunk, folder.glob("chunk_*")) if chunk]


def compare(chunkservers: Mapping[str, Path], expected: Mapping[str, set[str]]) -> list[str]:
    """What differs between the replicas; `expected` says by copyset who has one.

    `chunkservers`: the folder of each, stopped after everything was applied everywhere.
    """
    problems = []
    replicas: defaultdict[str, dict[str, dict[str, Chunk]]] = defaultdict(dict)
    for name, folder in chunkservers.items():
        for copyset, path in folders(folder).items():
            replicas[copyset][name] = {chunk.path.name: chunk for chunk in _chunks(path)}
    for copyset, members in expected.items():
        held = replicas.get(copyset, {})
        if missing := members - set(held):
            problems.append(f"copyset {copyset}: no replica at {', '.join(sorted(missing))}")
            continue
        (first, chunks), *others = sorted((m, held[m]) for m in members)
        for name, theirs in others:
            where = f"copyset {copyset}, {first} and {name}"
            if set(chunks) != set(theirs):
                lonely = sorted(set(chunks) ^ set(theirs))
                problems.append(f"{where}: {', '.join(lonely[:5])} at one of them only")
            for chunk in sorted(set(chunks) & set(theirs)):
                if difference := _difference(chunks[chunk], theirs[chunk]):
                    problems.append(f"{where}: {chunk}: {difference}")
    return problems


def count(chunkservers: Mapping[str, Path]) -> tuple[int, int]:
    """How many chunk files there are, and how many blocks they hold: what compare() looked at."""
    chunks = [
        chunk
        for folder in chunkservers.values()
        for path in folders(folder).values()
        for chunk in _chunks(path)
    ]
    return len(chunks), sum(len(chunk.blocks()) for chunk in chunks)
