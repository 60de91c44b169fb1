# SPDX-License-Identifier: BSD-3-Clause
"""Records are sealed: each value ends with checksums over where it is kept and what it is.

So a record that the disk or the memory has changed is an error that names it, and never another
record. The seal is a field of protobuf that no message has: a sealed record can be parsed as it is.
Which database has the records does not matter.
"""

import logging
import zlib
from collections.abc import Iterator

from gateway.errors import StorageError
from gateway.mds.store import Space, Transaction

log = logging.getLogger(__name__)

TAG = b"\xf9\x7f"
"""Field 2047, eight bytes."""
SEAL_SIZE = len(TAG) + 8
CORRECTED_MAX = 4096
"""Bytes of a record up to which a single wrong bit is looked for; it takes some 50 ms."""
DAMAGED_MAX = 1000
SCHEMA = 3
"""From which on records are sealed."""

_NAMES = {
    Space.FILES: "the file {rest!r} in directory {id}",
    Space.SEGMENTS: "the segment of volume {id} at byte {number}",
    Space.SESSIONS: "a session of volume {id}",
    Space.SHARED_STATES: "the shared state of volume {id}",
    Space.SNAPSHOTS: "snapshot {number} of volume {id}",
    Space.PARENTS: "the parent of volume {id}",
    Space.JOBS: "the scheduled jobs of volume {id}",
    Space.EXPORTS: "the export {text}",
    Space.FORMER_EXPORTS: "the last iSCSI settings of volume {id}",
    Space.LUN_HISTORY: "the earlier LUNs of the export {text}",
    Space.COUNTERS: "the counter {text}",
    Space.AUTHORITY: "the certificate authority",
    Space.USERS: "the user {text}",
    Space.TOKENS: "a join token",
    Space.LOGINS: "a login of the web interface",
    Space.ATTRIBUTES: "the attribute {rest!r} of directory {id}",
    Space.CHUNKSERVERS: "chunkserver {first}",
    Space.COPYSETS: "copyset {first}-{second}",
    Space.GRANTS: "the grant of copyset {first}-{second}",
}


def describe(space: Space, key: bytes) -> str:
    """What a record is about, for people."""
    values = {
        "first": int.from_bytes(key[:4], "big"),
        "second": int.from_bytes(key[4:8], "big"),
        "id": int.from_bytes(key[:8], "big"),
        "number": int.from_bytes(key[8:], "big"),
        "rest": key[8:].decode(errors="replace"),
        "text": key.decode(errors="backslashreplace"),
    }
    return _NAMES.get(space, f"{space.name.lower()} {key.hex()}").format(**values)


class DamagedRecordError(StorageError):
    """A record is not what was written."""

    def __init__(self, space: Space, key: bytes) -> None:
        # The chunkservers do not have what it takes to rebuild these.
        mend = "restore" if space in (Space.CLUSTER, Space.POOLS, Space.AUTHORITY) else "recover"
        super().__init__(
            f"the metadata store's record of {describe(space, key)} is damaged",
            hint=f"check the machine's memory and disk, then run: copygate mds {mend}",
        )
        self.space = space
        self.key = key


def seal(space: Space, key: bytes, value: bytes) -> bytes:
    """The value as it is stored."""
    return value + _seal_of(space, key, value)


def _seal_of(space: Space, key: bytes, value: bytes) -> bytes:
    start = space << 16 | len(key)
    crc = zlib.crc32(value, zlib.crc32(key, start))
    return TAG + crc.to_bytes(4, "little") + zlib.adler32(value, crc).to_bytes(4, "little")


def unseal(space: Space, key: bytes, sealed: bytes) -> bytes | None:
    """The value that was sealed; None if it, its key or its seal has changed."""
    value = sealed[:-SEAL_SIZE]
    return value if sealed[-SEAL_SIZE:] == _seal_of(space, key, value) else None


def correct(space: Space, key: bytes, sealed: bytes) -> bytes | None:
    """The value that was sealed, if one bit has changed since; else None."""
    if not SEAL_SIZE <= len(sealed) <= CORRECTED_MAX:
        return None
    trial = bytearray(sealed)
    for at in range(len(trial)):
        for bit in range(8):
            trial[at] ^= 1 << bit
            value = unseal(space, key, bytes(trial))
            if value is not None:
                return value
            trial[at] ^= 1 << bit
    return None


class Damage:
    """The damaged records that were met, at most DAMAGED_MAX of them."""

    def __init__(self) -> None:
        self._met: dict[tuple[Space, bytes], None] = {}

    def __contains__(self, record: tuple[Space, bytes]) -> bool:
        return record in self._met

    def note(self, space: Space, key: bytes) -> DamagedRecordError:
        error = DamagedRecordError(space, key)
        if (space, key) not in self._met:
            log.error("%s", error)
            if len(self._met) < DAMAGED_MAX:
                self._met[space, key] = None
        return error

    def __len__(self) -> int:
        return len(self._met)

    def current(self, txn: Transaction) -> list[tuple[Space, bytes]]:
        """Those that are damaged still: others were written again, or deleted."""
        for space, key in list(self._met):
            try:
                txn.get(space, key)
            except DamagedRecordError:
                continue
            del self._met[space, key]
        return list(self._met)


class SealedTransaction:
    """A transaction on sealed records. What it reads raises DamagedRecordError when it is not what
    was written; a single bit that has changed is put right."""

    def __init__(self, raw: Transaction, damage: Damage) -> None:
        self._raw = raw
        self._damage = damage

    def get(self, space: Space, key: bytes) -> bytes | None:
        sealed = self._raw.get(space, key)
        return self._open(space, key, sealed) if sealed is not None else None

    def put(self, space: Space, key: bytes, value: bytes) -> None:
        self._raw.put(space, key, seal(space, key, value))

    def delete(self, space: Space, key: bytes) -> None:
        self._raw.delete(space, key)

    def scan(
        self,
        space: Space,
        prefix: bytes = b"",
        *,
        after: bytes | None = None,
        limit: int = -1,
        skip_damaged: bool = False,
        containing: bytes = b"",
    ) -> Iterator[tuple[bytes, bytes]]:
        found = self._raw.scan(space, prefix, after=after, limit=limit, containing=containing)
        if skip_damaged:
            return self._sound(space, found)
        return ((key, self._open(space, key, sealed)) for key, sealed in found)

    def count(self, space: Space, prefix: bytes = b"") -> int:
        return self._raw.count(space, prefix)

    def require_space(self, *, urgent: bool = False) -> None:
        self._raw.require_space(urgent=urgent)

    def _sound(
        self, space: Space, found: Iterator[tuple[bytes, bytes]]
    ) -> Iterator[tuple[bytes, bytes]]:
        for key, sealed in found:
            try:
                value = self._open(space, key, sealed)
            except DamagedRecordError:
                continue  # it was noted, and shows in the cluster's status
            yield key, value

    def _open(self, space: Space, key: bytes, sealed: bytes) -> bytes:
        value = unseal(space, key, sealed)
        if value is not None:
            return value
        value = correct(space, key, sealed) if (space, key) not in self._damage else None
        if value is None:
            raise self._damage.note(space, key)
        log.warning("corrected a single-bit error in the record of %s", describe(space, key))
        self.put(space, key, value)
        return value
