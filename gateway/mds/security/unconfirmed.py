# SPDX-License-Identifier: BSD-3-Clause
"""Remembers the users and tokens that change while the store may be outdated.

A machine may have to join again before a recovery can begin. Such a change is newer than the
chunkservers' descriptions, so the recovery keeps it.
"""

import contextlib
from collections.abc import Iterator

from gateway.mds.store import Space, Transaction, changes, u64
from gateway.mds.store.history import History, stored_mark

SPACES = (Space.USERS, Space.TOKENS)
CHANGED = b"unconfirmed/"
"""In Space.CLUSTER, followed by a record's name: the store's revision at the change. The revision
stays the same until the store is known to be up to date, and the note then expires."""


@contextlib.contextmanager
def noting(txn: Transaction, history: History) -> Iterator[None]:
    """Notes what the block changes."""
    if history.confirmed:
        yield
        return
    before = _records(txn)
    yield
    revision = u64(stored_mark(txn, counters=False).revision)
    for name in {name for name, _ in before.items() ^ _records(txn).items()}:
        txn.put(Space.CLUSTER, CHANGED + name, revision)


def changed(txn: Transaction) -> set[bytes]:
    """The names of the records that a recovery must keep as they are. Removes the expired notes."""
    revision, names = u64(stored_mark(txn, counters=False).revision), set()
    for key, value in list(txn.scan(Space.CLUSTER, CHANGED, skip_damaged=True)):
        if value == revision:
            names.add(key.removeprefix(CHANGED))
        else:
            txn.delete(Space.CLUSTER, key)
    return names


def _records(txn: Transaction) -> dict[bytes, bytes]:
    return {
        changes.name_of(space, key): value
        for space in SPACES
        for key, value in txn.scan(space, skip_damaged=True)
    }
