# SPDX-License-Identifier: BSD-3-Clause
"""Transactions on the view: the database of this process that has all records."""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from gateway.mds.store import Space


class RequireSpace(Protocol):
    """See Transaction.require_space."""

    def __call__(self, *, urgent: bool) -> None: ...


class ViewTransaction:
    """The records as they are in the file, with their seals. ``writes`` has what was changed."""

    def __init__(
        self, db: sqlite3.Connection, require_space: RequireSpace = lambda *, urgent: None
    ) -> None:
        self._db = db
        self._require_space = require_space
        self.writes: dict[tuple[Space, bytes], bytes | None] = {}

    def get(self, space: Space, key: bytes) -> bytes | None:
        row = self._db.execute(
            "SELECT value FROM kv WHERE space = ? AND key = ?", (int(space), key)
        ).fetchone()
        return _stored(row[0]) if row is not None else None

    def put(self, space: Space, key: bytes, value: bytes) -> None:
        self._db.execute(
            "INSERT INTO kv VALUES (?, ?, ?)"
            " ON CONFLICT (space, key) DO UPDATE SET value = excluded.value",
            (int(space), key, value),
        )
        self.writes[space, key] = value

    def delete(self, space: Space, key: bytes) -> None:
        found = self._db.execute("DELETE FROM kv WHERE space = ? AND key = ?", (int(space), key))
        if found.rowcount:
            self.writes[space, key] = None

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
        del skip_damaged  # whoever knows the seals skips
        where, values = _range(space, prefix, after)
        if containing:
            where += " AND instr(value, ?)"
            values.append(containing)
        query = f"SELECT key, value FROM kv WHERE {where} ORDER BY key LIMIT ?"  # noqa: S608
        # All at once: an open cursor would not survive a rollback, or see changes of its own table.
        found = self._db.execute(query, (*values, limit)).fetchall()
        return ((key, _stored(value)) for key, value in found)

    def count(self, space: Space, prefix: bytes = b"") -> int:
        where, values = _range(space, prefix)
        query = f"SELECT count(*) FROM kv WHERE {where}"  # noqa: S608
        return int(self._db.execute(query, values).fetchone()[0])

    def require_space(self, *, urgent: bool = False) -> None:
        self._require_space(urgent=urgent)


def open_reader(path: Path) -> sqlite3.Connection:
    """A second connection to a store's file, which cannot write and does not wait for locks."""
    db = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
    db.text_factory = bytes
    db.execute("PRAGMA query_only = ON")
    return db


def _stored(value: object) -> bytes:
    """A wrong bit can make a value of another type, or none, which has no seal."""
    return value if isinstance(value, bytes) else b""


def _range(space: Space, prefix: bytes, after: bytes | None = None) -> tuple[str, list[object]]:
    """The condition for keys with the prefix, behind ``after``, and its values. One lower bound:
    SQLite begins at the first that it meets, and reads on to the other."""
    where = "space = ?"
    values: list[object] = [int(space)]
    if after is not None and after >= prefix:
        where += " AND key > ?"
        values.append(after)
    elif prefix:
        where += " AND key >= ?"
        values.append(prefix)
    if prefix:
        end = _after_prefix(prefix)
        if end is not None:
            where += " AND key < ?"
            values.append(end)
    return where, values


def _after_prefix(prefix: bytes) -> bytes | None:
    """The first key after all that begin with ``prefix``; None if there is none."""
    trimmed = prefix.rstrip(b"\xff")
    if not trimmed:
        return None
    return trimmed[:-1] + bytes((trimmed[-1] + 1,))


def position(db: sqlite3.Connection) -> int:
    """Of a view of etcd's records: the revision up to which it has them; 0: it lacks some."""
    db.execute("CREATE TABLE IF NOT EXISTS position (revision INTEGER NOT NULL)")
    row = db.execute("SELECT revision FROM position").fetchone()
    return int(row[0]) if row is not None else 0


def set_position(db: sqlite3.Connection, revision: int) -> None:
    """In the transaction that has what was written up to there."""
    if not db.execute("UPDATE position SET revision = ?", (revision,)).rowcount:
        db.execute("INSERT INTO position VALUES (?)", (revision,))
