# SPDX-License-Identifier: BSD-3-Clause
"""Space on the disk that the metadata store has for itself.

Others may fill its disk. Leases have to be renewed all the same, and volumes opened, closed and
deleted, which is what frees some. So what SQLite writes is allocated before:

- its log ("-wal") is an allocated file, written over in place. SQLite removes it when the store is
  closed; a second link ("-reserve") keeps it for the next start.
- the database may not grow by itself (max_page_count), or a commit could be stuck in the log. Rows
  of zeros hold pages: one goes when pages are needed, and comes back when the disk has room for it.
- on Btrfs new files are created without copy on write, so that overwriting them needs no space.
"""

import contextlib
import errno
import fcntl
import logging
import os
import sqlite3
import struct
import tempfile
from pathlib import Path

from gateway import filestat
from gateway.errors import NoSpaceError

log = logging.getLogger(__name__)

LOG_BYTES = 4 << 20
LOG_PAGES = 512
"""So many in the log are written to the database: half of LOG_BYTES is left for one commit."""
PIECE_BYTES = 512 << 10
PIECES = 4
SCARCE_BYTES = 1 << 20
"""With less than that free on the disk nothing is made that needs more space later."""

_WRITE_ERRORS = ("SQLITE_IOERR_WRITE", "SQLITE_IOERR_FSYNC", "SQLITE_IOERR_SHMSIZE")
_FS_IOC_GETFLAGS = 0x80086601
_FS_IOC_SETFLAGS = 0x40086602
_FS_NOCOW_FL = 0x00800000


def _disable_copy_on_write(folder: Path) -> None:
    """Sets the attribute that new files inherit. File systems other than Btrfs refuse it."""
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    with contextlib.suppress(OSError):
        [flags] = struct.unpack_from("I", fcntl.ioctl(fd, _FS_IOC_GETFLAGS, bytes(8)))
        fcntl.ioctl(fd, _FS_IOC_SETFLAGS, struct.pack("I4x", flags | _FS_NOCOW_FL))
    os.close(fd)


def _log_of(path: Path) -> Path:
    return path.with_name(path.name + "-wal")


def _kept_log_of(path: Path) -> Path:
    return path.with_name(path.name + "-reserve")


class StoreSpace:
    """The space of one store. But for the constructor and ``close`` all is for the thread that has
    the database, between transactions."""

    def __init__(self, path: Path) -> None:
        """Makes the file if there is none; before SQLite opens it. Raises OSError."""
        self._path = path
        _disable_copy_on_write(path.parent)
        # Open as long as SQLite's: closing any descriptor gives up the locks that SQLite has.
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._page_bytes = 0
        self._pieces = 0
        self._why = ""
        try:
            self._bring_log()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """After SQLite has closed the file."""
        os.close(self._fd)

    def _bring_log(self) -> None:
        kept, wal = _kept_log_of(self._path), _log_of(self._path)
        if filestat.exists(wal) or not filestat.exists(kept):
            kept.unlink(missing_ok=True)
            return
        with kept.open("r+b", buffering=0) as file:
            file.write(bytes(32))  # without a header it is an empty log, whatever comes behind
            os.fsync(file.fileno())
        kept.rename(wal)

    def keep_log(self) -> None:
        """Before SQLite closes the file, and removes its log."""
        kept = _kept_log_of(self._path)
        with contextlib.suppress(OSError):  # without links the next start has to find some space
            kept.unlink(missing_ok=True)
            kept.hardlink_to(_log_of(self._path))

    def begin(self, db: sqlite3.Connection) -> None:
        """The database is open, its tables are there."""
        self._page_bytes = db.execute("PRAGMA page_size").fetchone()[0]
        db.execute(f"PRAGMA wal_autocheckpoint = {LOG_PAGES}")
        db.execute(f"PRAGMA journal_size_limit = {LOG_BYTES}")
        db.execute("PRAGMA temp_store = MEMORY")  # what a rollback needs, too
        self._limit(db, self._pages(db))
        if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'reserve'").fetchone():
            self._pieces = db.execute("SELECT count(*) FROM reserve").fetchone()[0]
        try:
            with _log_of(self._path).open("r+b", buffering=0) as file:
                os.posix_fallocate(file.fileno(), 0, LOG_BYTES)
            found = os.fstat(self._fd)
            if found.st_blocks * 512 < found.st_size:  # a sparse copy has holes for the zeros
                os.posix_fallocate(self._fd, 0, found.st_size)
        except OSError as error:
            self._tell(error)
        self.tend(db)

    def tend(self, db: sqlite3.Connection) -> None:
        """Takes back what was given, if the disk has room for it."""
        if self._pieces < PIECES:
            # One more, and that is given at once: a row takes the pages that are free.
            while self._pieces <= PIECES:
                if not self._add(db):
                    return
            self._give(db)
        if self._why and not self._refuses():
            log.info("the disk of the metadata store has free space again")
            self._why = ""

    def explains(self, error: sqlite3.Error) -> bool:
        """Whether an IO error comes from a lack of space. SQLite reports an exceeded quota and a
        sync without space like a failed disk, and Python does not pass on the errno."""
        return getattr(error, "sqlite_errorname", "") in _WRITE_ERRORS and self._refuses()

    def _refuses(self) -> bool:
        try:
            with tempfile.TemporaryFile(dir=self._path.parent) as file:
                file.write(os.urandom(PIECE_BYTES))  # zeros might be compressed
                file.flush()
                os.fsync(file.fileno())
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                self._tell(error)
                return True
        return False

    def make_room(self, db: sqlite3.Connection) -> bool:
        """The database has no free pages: gives it some. False: there are none."""
        if self._pieces > 0:
            return self._give(db)
        # A transaction of any size fits after some tries: each is given more than the one before.
        limit = db.execute("PRAGMA max_page_count").fetchone()[0]
        return self._grow(db, limit + max(PIECE_BYTES // self._page_bytes, limit // 4))

    def _give(self, db: sqlite3.Connection) -> bool:
        try:
            db.execute("DELETE FROM reserve WHERE piece = ?", (self._pieces - 1,))
        except sqlite3.Error as error:
            log.error("cannot use the space reserved for the metadata store: %s", error)
            return False
        self._pieces -= 1
        return True

    def lack(self) -> str:
        """What the disk is out of; empty if it has some for others."""
        status = os.fstatvfs(self._fd)
        if status.f_files > 0 and status.f_favail == 0:
            return "no free inodes"
        free_bytes = status.f_bavail * status.f_frsize
        return f"{free_bytes} bytes free" if free_bytes < SCARCE_BYTES else self._why

    def require(self, *, urgent: bool) -> None:
        """Raises NoSpaceError if the disk is full; for what is ``urgent`` only when half of what is
        kept for that is gone, too."""
        lack = self.lack()
        if lack and not (urgent and self._pieces >= PIECES // 2):
            raise NoSpaceError(
                f"the disk of the metadata store is full: {lack}",
                context={"folder": self._path.parent},
                hint="free space on that disk, or delete volumes with --permanent; existing "
                "volumes remain usable",
            )

    def _pages(self, db: sqlite3.Connection) -> int:
        return int(db.execute("PRAGMA page_count").fetchone()[0])

    def _limit(self, db: sqlite3.Connection, pages: int) -> None:
        db.execute(f"PRAGMA max_page_count = {pages}").fetchone()

    def _add(self, db: sqlite3.Connection) -> bool:
        """Makes a row that holds a piece; of pages that are free, unless those are few."""
        try:
            return self._try_to_add(db)
        except sqlite3.Error as error:
            log.error("cannot reserve space for the metadata store: %s", error)
            return False

    def _try_to_add(self, db: sqlite3.Connection) -> bool:
        more = PIECE_BYTES // self._page_bytes
        free = db.execute("PRAGMA freelist_count").fetchone()[0]
        if free < 2 * more and not self._grow(db, self._pages(db) + more):
            return False
        content = (more - 4) * (self._page_bytes - 4)  # and some pages for the tables
        try:
            db.execute("CREATE TABLE IF NOT EXISTS reserve (piece INTEGER PRIMARY KEY, zeros BLOB)")
            db.execute("INSERT INTO reserve VALUES (?, zeroblob(?))", (self._pieces, content))
        finally:
            self._limit(db, self._pages(db))
        self._pieces += 1
        return True

    def _grow(self, db: sqlite3.Connection, pages: int) -> bool:
        """Lets the database have so many pages, which the file has then."""
        begin = os.fstat(self._fd).st_size
        end = pages * self._page_bytes
        try:
            os.posix_fallocate(self._fd, min(begin, end - 1), max(end - begin, 1))
        except OSError as error:
            self._tell(error)
            return False
        self._limit(db, pages)
        return True

    def _tell(self, error: OSError) -> None:
        why = os.strerror(error.errno or 0)
        if why != self._why:
            self._why = why
            log.warning(
                "the disk of the metadata store is full: %s; volumes can be used and deleted, "
                "but not created",
                why,
            )
