# SPDX-License-Identifier: BSD-3-Clause
"""Where what transactions wrote becomes durable.

Transactions run on a view (gateway/mds/store/sqlite.py), a database of this process. What a batch
of them wrote goes to the journal before the view has it for good and before anybody is answered.
So a journal on other machines is all that another server needs to have the same view.
"""

import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from gateway.mds.store import Space

Writes = Mapping[tuple[Space, bytes], bytes | None]
"""Keys and their new values, sealed; None: deleted."""

KEYS_MAX = 100
BYTES_MAX = 1 << 20
"""A batch ends before it has more than that, so that a journal can be one that takes no large
transactions (etcd: 128 operations, 1.5 MiB). One transaction that is larger has a batch of its
own."""


def size_of(writes: Writes) -> int:
    """Bytes of keys and values."""
    return sum(len(key) + len(value or b"") for (_, key), value in writes.items())


@dataclass(slots=True)
class Batch:
    """What the transactions of one commit wrote."""

    writes: dict[tuple[Space, bytes], bytes | None] = field(default_factory=dict)
    size: int = 0

    def add(self, more: Writes) -> bool:
        """Adds a transaction. False: it has to wait for the next batch."""
        size = size_of(more)
        too_many = len(self.writes) + len(more) > KEYS_MAX or self.size + size > BYTES_MAX
        if self.writes and more and too_many:
            return False
        self.writes.update(more)
        self.size += size
        return True


class JournalError(Exception):
    """A commit came to nothing: those who wait for it are told ``failure``."""

    def __init__(self, failure: Exception, *, final: bool) -> None:
        super().__init__(str(failure))
        self.failure = failure
        self.final = final
        """It may have been made all the same, or nobody may commit here any more: the store answers
        nobody until it is opened again."""


class Journal(Protocol):
    """Used on the view's thread alone, except for `check`."""

    def commit(self, writes: Writes) -> None:
        """All of it is durable when this returns. Raises JournalError or sqlite3.Error."""
        ...

    def check(self) -> None:
        """Transactions have only read: raises JournalError if others may have written since."""
        ...

    def require_space(self) -> None:
        """Raises NoSpaceError if it takes no more, whatever the disk of the view has."""
        ...

    def close(self, *, damaged: bool) -> None:
        """The view is closed next; ``damaged``: some of its records are not what was written."""
        ...


class LocalJournal:
    """The view's own file, whose commits are synced."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def commit(self, writes: Writes) -> None:
        """See Journal.commit."""
        del writes  # the view has them, in the transaction that is open
        self._db.execute("COMMIT")

    def check(self) -> None:
        """Nobody else writes here."""

    def require_space(self) -> None:
        """There is only the view's disk."""

    def close(self, *, damaged: bool) -> None:
        """Damaged records are made anew where they are (gateway/mds/rebuild/repair.py)."""
