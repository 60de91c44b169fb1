# SPDX-License-Identifier: BSD-3-Clause
"""Marks name states of the service's store. A store that lacks a mark is an outdated copy.

A mark consists of a term, a revision of the store, the term's random ID and a signature. Later
marks sort after earlier ones. The store records the ID and the last revision of each term, so a
copy does not catch up by being started or changed.
"""

import hashlib
import hmac
import secrets
import struct

from gateway.mds.store import Space, Transaction, get_u64, u64

TERMS_KEPT = 1000
_MARK = struct.Struct(">QQ8s8s")
_RECORD = struct.Struct(">8sQ")
_OPEN = (1 << 64) - 1
_TERM, _RECORDS, _SECRET = b"term", b"terms/", b"mark-secret"


def term_of(mark: bytes) -> int:
    return int.from_bytes(mark[:8], "big")


def current_term(txn: Transaction) -> int:
    return get_u64(txn, Space.COUNTERS, _TERM)


class Terms:
    """The terms of a store, as of one transaction."""

    def __init__(self, txn: Transaction) -> None:
        self.number = current_term(txn)
        self._secret = txn.get(Space.COUNTERS, _SECRET) or b""
        self._records: dict[int, tuple[bytes, int]] = {
            term_of(key.removeprefix(_RECORDS)): _RECORD.unpack(value)
            for key, value in txn.scan(Space.COUNTERS, _RECORDS)
        }
        self._oldest = min(self._records, default=self.number + 1)

    def mark(self, revision: int) -> bytes:
        """Of the current term."""
        body = u64(self.number) + u64(revision) + self._records[self.number][0]
        return body + self._signature(body)

    def has(self, mark: bytes) -> bool:
        """Whether the store has been in that state."""
        if len(mark) != _MARK.size:
            return False
        term, revision, term_id, _ = _MARK.unpack(mark)
        known_id, last = self._records.get(term, (None, 0))
        return bool(term < self._oldest or (term_id == known_id and revision <= last))

    def is_genuine(self, mark: bytes) -> bool:
        """Whether a copy of this store has issued the mark. Clients cannot invent one."""
        return hmac.compare_digest(mark[-8:], self._signature(mark[:-8]))

    def _signature(self, body: bytes) -> bytes:
        return hashlib.blake2s(body, key=self._secret, digest_size=8).digest()

    def end(self, txn: Transaction, revision: int) -> None:
        """Records where the latest term ended. Must precede any other change of a new leader."""
        for term, (term_id, last) in self._records.items():
            if last == _OPEN:
                txn.put(Space.COUNTERS, _RECORDS + u64(term), _RECORD.pack(term_id, revision))

    def begin(self, txn: Transaction, *, superseding: int | None = None) -> None:
        """Starts the next term. Marks up to the term `superseding` no longer count against it."""
        number = max(self.number, superseding or 0) + 1
        for term in self._records:
            if superseding is not None or term <= number - TERMS_KEPT:
                txn.delete(Space.COUNTERS, _RECORDS + u64(term))
        if superseding is not None or not self._secret:
            txn.put(Space.COUNTERS, _SECRET, secrets.token_bytes(16))
        txn.put(Space.COUNTERS, _TERM, u64(number))
        txn.put(Space.COUNTERS, _RECORDS + u64(number), _RECORD.pack(secrets.token_bytes(8), _OPEN))
