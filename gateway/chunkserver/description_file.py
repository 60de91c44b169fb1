# SPDX-License-Identifier: BSD-3-Clause
"""The file in which a chunkserver keeps the descriptions of all volumes (decision 74).

An update is one SQLite transaction, however many pages it has. The file therefore always holds the
records as they were at one mark of the MDS.
"""

import contextlib
import logging
import os
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

from gateway import filestat
from gateway.chunkserver.files import sync_folder
from gateway.mds.store import Space
from gateway.mds.store.seal import seal, unseal
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

log = logging.getLogger("gateway.chunkserver")

FILE = "descriptions.sqlite"
MARK = b""
"""The name of the row that holds the mark."""
PAGE_BYTES = 512 << 10


class _DamageError(sqlite3.DatabaseError):
    sqlite_errorname = "SQLITE_CORRUPT"


class DescriptionFile:
    """All methods block, and raise sqlite3.Error or OSError. A damaged file is deleted."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._db: sqlite3.Connection | None = None
        self._lock = threading.Lock()
        self.mark: cl.MdsMark | None = None
        """Of the durable copy; None if there is none."""

    def load(self) -> None:
        """Reads the mark, if the file exists."""
        if filestat.exists(self._path):
            with self._opened() as db:
                row = db.execute("SELECT value FROM records WHERE name = ?", (MARK,)).fetchone()
                if row is not None:
                    self.mark = cl.MdsMark.FromString(_verified(Space.CLUSTER, MARK, row[0]))

    def store(self, page: cl.FollowDescriptionsResponse) -> None:
        """Adds a page to the update, and commits the update if the page completes it."""
        with self._opened() as db:
            if not db.in_transaction:
                db.execute("BEGIN")
            if page.reset:
                db.execute("DELETE FROM records")
            rows = [(r.name, r.value) for r in page.records if r.HasField("value")]
            if page.complete:
                rows.append((MARK, seal(Space.CLUSTER, MARK, page.reached.SerializeToString())))
            db.executemany("INSERT OR REPLACE INTO records VALUES (?, ?)", rows)
            gone = [(r.name,) for r in page.records if not r.HasField("value")]
            db.executemany("DELETE FROM records WHERE name = ?", gone)
            if page.complete:
                db.execute("COMMIT")
                self.mark = page.reached

    def abandon(self) -> None:
        """Discards an unfinished update."""
        with self._lock:
            if self._db is not None and self._db.in_transaction:
                self._close()

    def page(self, after: bytes) -> cl.DescriptionsPage:
        """The verified records behind a name. The page after the last record is empty."""
        page, size = cl.DescriptionsPage(mark=self.mark, after=after), 0
        with self._opened() as db:
            if not after and db.execute("PRAGMA integrity_check(1)").fetchone()[0] != "ok":
                raise _DamageError("the integrity check failed")
            query = "SELECT name, value FROM records WHERE name > ? ORDER BY name"
            with contextlib.closing(db.execute(query, (after,))) as rows:
                for name, value in rows:
                    _verified(name[0], name[1:], value)
                    page.records.add(name=name, value=value)
                    size += len(name) + len(value) + 8
                    if size >= PAGE_BYTES:
                        break
        return page

    def snapshots(self, file_id: int) -> list[int] | None:
        """The numbers of a volume's snapshots, ascending. None unless the copy is complete."""
        if self.mark is None:
            return None
        first, end = (bytes([Space.SNAPSHOTS]) + n.to_bytes(8) for n in (file_id, file_id + 1))
        query = "SELECT name, value FROM records WHERE name > ? AND name < ? ORDER BY name"
        with self._opened() as db:
            if db.in_transaction:
                return None
            records = [
                st.SnapshotRecord.FromString(_verified(name[0], name[1:], value))
                for name, value in db.execute(query, (first, end)).fetchall()
            ]
        return [record.number for record in records if not record.deleting]

    def close(self) -> None:
        with self._lock:
            self._close()

    def _close(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            with contextlib.suppress(sqlite3.Error):
                db.close()

    @contextlib.contextmanager
    def _opened(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._db or self._open()
            except sqlite3.Error as error:
                self._close()
                name = getattr(error, "sqlite_errorname", "")
                if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                    log.warning("%s is damaged (%s); fetching it again", self._path, error)
                    self.mark = None
                    for path in (self._path.with_name(f"{FILE}-wal"), self._path):
                        path.unlink(missing_ok=True)
                raise

    def _open(self) -> sqlite3.Connection:
        # It has the iSCSI secrets. SQLite gives its log the mode of the file.
        os.close(os.open(self._path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600))
        sync_folder(self._path.parent)
        self._db = db = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        # An exclusive connection maps no index file, which could raise SIGBUS on a full disk.
        for pragma in (
            *("locking_mode = EXCLUSIVE", "journal_mode = WAL", "synchronous = FULL"),
            *("wal_autocheckpoint = 64", "journal_size_limit = 524288"),
        ):
            db.execute(f"PRAGMA {pragma}").fetchall()
        db.execute("CREATE TABLE IF NOT EXISTS records (name PRIMARY KEY, value) WITHOUT ROWID")
        return db


def _verified(space: int, key: object, sealed: object) -> bytes:
    """A wrong bit can also change the type of a column."""
    value = None
    if isinstance(key, bytes) and isinstance(sealed, bytes):
        value = unseal(space, key, sealed)  # type: ignore[arg-type]
    if value is None:
        raise _DamageError("checksum mismatch")
    return value
