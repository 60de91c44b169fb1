# SPDX-License-Identifier: BSD-3-Clause
"""The marks by which chunkservers know whether a store is as new as the one that they heard of.

Every batch of transactions that changes something gives the store a mark: a revision, one above the
last, and a random number.
"""

import contextlib
import secrets
from collections.abc import Collection

from gateway.mds.store import Space, Transaction, changes, get_record, u64
from gateway.mds.store.seal import DamagedRecordError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

MARK = b"mark"
"""Revision u64, random u64, and the revision u64 below which all marks were this store's: the same
one, but for stores that an earlier version changed before it knew whether it might. Then
MdsMark.described u64, which an earlier version drops, because it does not log its changes."""
TIMELINE = b"timeline/"
"""The prefix of the daily report's records in Space.CLUSTER. They do not change the mark: a backup
that lacks only them is still up to date."""
HISTORY_MAX = 65_536
COUNTERS = (b"chunkserver_id", b"copyset_id")
"""Prefixes of the counters that marks carry."""


class History:
    """The marks that the store had. Used on the store's thread; ``last`` may be read anywhere: it
    is durable. Marks are told only by a store that is known to be up to date."""

    def __init__(self, txn: Transaction) -> None:
        revision, nonce, first, _ = _numbers(txn)
        self.last = stored_mark(txn)
        self.confirmed = True
        self._floor = 0
        self._is_stored = False
        """`last` has the store's counters and the end of its log."""
        self._first = first + (first < revision)
        self._nonces = {revision: nonce}

    def raise_to(self, revision: int) -> None:
        """The next mark is above that one, and all below it count as known."""
        self._floor = revision

    def advance(self, txn: Transaction, keys: Collection[tuple[Space, bytes]]) -> cl.MdsMark | None:
        """Puts the next mark into the store; ``add`` it when that is durable. None: as long as it
        is not known whether the store is up to date, it keeps the mark that it had, for that is the
        one that the chunkservers have heard. ``keys`` are those that the commit changes."""
        if all(space == Space.CLUSTER and key.startswith(TIMELINE) for space, key in keys):
            return None
        was_stored, self._is_stored = self._is_stored, False
        if was_stored and self.confirmed and min(keys)[0] >= Space.FS_SYSTEMS:
            # Records of file systems change neither the counters nor the log.
            mark = cl.MdsMark()
            mark.CopyFrom(self.last)
            mark.revision = max(mark.revision, self._floor) + 1
            mark.nonce = secrets.randbits(64)
            return _put(txn, mark)
        names = changes.described_names(keys)
        if not self.confirmed and self._floor <= self.last.revision:
            if not names or not self.last.described:
                return None
            # The change cannot be logged without a revision, so the log ends here.
            txn.delete(Space.DESCRIPTION_LOG, u64(self.last.described))
            return stored_mark(txn)
        revision = max(self.last.revision, self._floor) + 1
        mark = cl.MdsMark(revision=revision, nonce=secrets.randbits(64), counters=_counters(txn))
        changes.append(txn, stored_mark(txn, counters=False), mark, names)
        return _put(txn, mark)

    def add(self, mark: cl.MdsMark) -> None:
        """The store has this mark now."""
        if mark.revision > self.last.revision + 1:
            self._nonces.clear()
            self._first = mark.revision
        self._nonces[mark.revision] = mark.nonce
        if len(self._nonces) > HISTORY_MAX:
            oldest = next(iter(self._nonces))
            del self._nonces[oldest]
            self._first = max(self._first, oldest + 1)
        self.last, self._is_stored = mark, mark.described > 0

    def has(self, mark: cl.MdsMark) -> bool:
        """Whether the store had the mark."""
        return mark.revision < self._first or self._nonces.get(mark.revision) == mark.nonce


def _put(txn: Transaction, mark: cl.MdsMark) -> cl.MdsMark:
    numbers = (mark.revision, mark.nonce, mark.revision, mark.described)
    txn.put(Space.CLUSTER, MARK, b"".join(map(u64, numbers)))
    return mark


def _numbers(txn: Transaction) -> list[int]:
    value = b""
    with contextlib.suppress(DamagedRecordError):  # the chunkservers find the store old then
        value = txn.get(Space.CLUSTER, MARK) or b""
    return [int.from_bytes(value[i : i + 8], "big") for i in (0, 8, 16, 24)]


def stored_mark(txn: Transaction, *, counters: bool = True) -> cl.MdsMark:
    """The mark of the last commit."""
    revision, nonce, _, described = _numbers(txn)
    mark = cl.MdsMark(revision=revision, nonce=nonce, described=0)
    if counters:
        mark.counters.update(_counters(txn))
    with contextlib.suppress(DamagedRecordError):
        entry = get_record(txn, Space.DESCRIPTION_LOG, u64(described), st.DescriptionLogEntry)
        if entry is not None:
            mark.described, mark.described_nonce = described, entry.nonce
    return mark


def _counters(txn: Transaction) -> dict[str, int]:
    return {
        key.decode(): int.from_bytes(value, "big")
        for prefix in COUNTERS
        for key, value in txn.scan(Space.COUNTERS, prefix, skip_damaged=True)
    }
