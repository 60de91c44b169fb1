# SPDX-License-Identifier: BSD-3-Clause
"""What a chunkserver's folder knows of itself: its cluster, and its last starts.

Each start draws a random id and names the one before, so that the MDS tells the folder from an old
copy of it (gateway/mds/copysets/identity.py). The file has two slots that are written in turn, in
place: it needs no space on most file systems, and one slot is whole at any time.
"""

import copy
import os
import secrets
import struct
import zlib
from pathlib import Path

from google.protobuf.message import DecodeError

from gateway import filestat
from gateway.chunkserver.files import lacks_space, replace
from gateway.errors import NoSpaceError, StorageError
from gateway.proto import cluster_pb2 as cl

FILE = "identity"
SLOT = 4096
MAGIC = b"CGIDENT1"
HEAD = struct.Struct("<8sIIQ")
"""Magic, CRC-32 of what follows it, length of the record, number of the write; then the record."""
STARTS_MAX = 64
"""Starts in a row whose admission may have been lost. Later ones pass for the last of them."""


class Identity:
    """The file in a chunkserver's folder; absent in those of earlier versions."""

    def __init__(self, folder: Path, name: str = FILE) -> None:
        """Raises StorageError if neither slot can be read."""
        self._path = folder / name
        self._written = 0
        self.record = cl.StoredIdentity()
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return
        except OSError as error:
            raise StorageError(f"cannot read {self._path}: {error.strerror}") from error
        if not data.strip(b"\0"):
            return  # the engine has set its space aside
        slots = [slot for at in (0, SLOT) if (slot := _decode(data[at : at + SLOT])) is not None]
        if not slots:
            raise StorageError(
                "the identity file of the data directory is damaged",
                context={"file": self._path},
                hint=f"resync from the other replicas: copygate rejoin {folder}",
            )
        self._written, self.record = max(slots, key=lambda slot: slot[0])

    def draw(self) -> int:
        """The id of a start, durable before anybody is told of it."""
        if len(self.record.start_ids) < STARTS_MAX:
            record = copy.deepcopy(self.record)
            record.start_ids.append(secrets.randbits(63) + 1)
            self._write(record)
        return self.record.start_ids[-1]

    def admitted(self, cluster_uuid: str, incarnation: int) -> None:
        """The last start has been admitted: those before it do not matter any more."""
        record = cl.StoredIdentity(
            cluster_uuid=cluster_uuid, incarnation=incarnation, start_ids=self.record.start_ids[-1:]
        )
        if record != self.record:
            self._write(record, slots=2)  # damage to one slot costs nothing

    def keep(self) -> None:
        """The next start is to be admitted with what the folder has: there is nothing newer."""
        self.record.keeps = True
        self._write(self.record)

    def _write(self, record: cl.StoredIdentity, slots: int = 1) -> None:
        """Makes it the record. After NoSpaceError the call can be repeated."""
        for _ in range(slots):
            number = self._written + 1
            slot = encode(number, record)
            try:
                if filestat.exists(self._path):
                    _overwrite(self._path, slot, number % 2 * SLOT)
                else:
                    replace(self._path, slot + slot)
            except OSError as error:
                kind = NoSpaceError if lacks_space(error) else StorageError
                raise kind(f"cannot write {self._path}: {error.strerror}") from error
            self._written = number
        self.record = record


def place_of(folder: Path) -> str:
    """Where the folder is: its lock keeps any other process from being at the same place."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    found = folder.stat()
    return f"{boot} {found.st_dev} {found.st_ino}"


def encode(number: int, record: cl.StoredIdentity) -> bytes:
    """A slot of the file."""
    body = record.SerializeToString(deterministic=True)
    rest = HEAD.pack(MAGIC, 0, len(body), number)[12:] + body
    return (MAGIC + struct.pack("<I", zlib.crc32(rest)) + rest).ljust(SLOT, b"\0")


def _decode(slot: bytes) -> tuple[int, cl.StoredIdentity] | None:
    if len(slot) < HEAD.size:
        return None
    magic, crc, length, number = HEAD.unpack_from(slot)
    body = slot[HEAD.size : HEAD.size + length]
    if magic != MAGIC or zlib.crc32(slot[12 : HEAD.size] + body) != crc:
        return None
    try:
        return number, cl.StoredIdentity.FromString(body)
    except DecodeError:
        return None


def _overwrite(path: Path, data: bytes, offset: int) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.pwrite(descriptor, data, offset)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
