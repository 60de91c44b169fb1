# SPDX-License-Identifier: BSD-3-Clause
"""The view's file: one table of an SQLite database, whose schema says in which form the records
are. Those of earlier versions are brought to the present form when it is opened."""

import contextlib
import logging
import os
import sqlite3
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from types import MappingProxyType

from gateway import filestat
from gateway.errors import StorageError
from gateway.mds.store import Space, Transaction, seal
from gateway.mds.store.disk_space import StoreSpace
from gateway.mds.store.view import ViewTransaction

log = logging.getLogger(__name__)

APPLICATION_ID = 0x43475431
"""Marks the file as ours ("CGT1")."""
SCHEMA = 4
DAMAGE = ("SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_IOERR_READ", "SQLITE_IOERR_CORRUPTFS")

Upgrades = Mapping[int, Callable[[Callable[[], Transaction]], None]]
"""What brings the records of a schema to the next one's form. It is given what makes transactions,
all of which are committed together."""
NO_UPGRADES: Upgrades = MappingProxyType({})


def open_view(
    path: Path, upgrades: Upgrades = NO_UPGRADES
) -> tuple[sqlite3.Connection, StoreSpace]:
    """Opens the file, creating it if there is none. Whoever closes the connection then closes the
    space. Raises StorageError."""
    with contextlib.ExitStack() as undo:
        try:
            space = StoreSpace(path)
            undo.callback(space.close)
            db = _connect(path, space)
            undo.callback(db.close)
            _upgrade(db, path, upgrades)
            sync_folder(path.parent)
            space.begin(db)
        except (sqlite3.Error, OSError) as error:
            raise StorageError(
                "cannot open the metadata store",
                context={"file": path, "reason": getattr(error, "strerror", None) or error},
                hint="check that the file is a Copygate metadata store, undamaged and writable",
            ) from error
        undo.pop_all()
    return db, space


def _connect(path: Path, space: StoreSpace) -> sqlite3.Connection:
    try:
        return _open_database(path)
    except sqlite3.OperationalError as error:
        if not space.lack() and not space.explains(error):
            raise
        log.warning(
            "the disk of the metadata store is full: %s; other processes cannot read %s until "
            "the metadata server restarts",
            error,
            path,
        )
        return _open_database(path, alone=True)


def _open_database(path: Path, *, alone: bool = False) -> sqlite3.Connection:
    """``alone``: without the file by which other processes can read at the same time."""
    # Used from the store's thread after it was opened on another.
    db = sqlite3.connect(path, isolation_level=None, timeout=2, check_same_thread=False)
    db.text_factory = bytes  # there is no text; a value that a wrong bit makes one is damage
    try:
        if alone:
            db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute("SELECT count(*) FROM sqlite_schema").fetchone()
    except BaseException:
        db.close()
        raise
    return db


def _upgrade(db: sqlite3.Connection, path: Path, upgrades: Upgrades) -> None:
    schema = db.execute("PRAGMA user_version").fetchone()[0]
    if schema > SCHEMA:
        raise StorageError(
            "the metadata store was written by a newer version",
            context={"file": path, "schema": schema, "known": SCHEMA},
            hint="upgrade Copygate to that version",
        )
    mark = db.execute("PRAGMA application_id").fetchone()[0]
    tables = db.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
    if (schema > 0 or tables > 0) and mark != APPLICATION_ID:
        raise StorageError(
            "the file is a database, but not a metadata store",
            context={"file": path},
            hint="choose another file",
        )
    if schema == 0:
        _create(db)
    for number in range(schema or SCHEMA, SCHEMA):
        db.execute("BEGIN IMMEDIATE")
        if number == seal.SCHEMA - 1:
            _seal(db)
        elif number in upgrades:
            upgrades[number](partial(_transaction, db, number))
        else:
            raise StorageError(
                "the metadata store was written by an earlier version",
                context={"file": path, "schema": number, "needed": SCHEMA},
                hint="start the metadata server on it once to upgrade it",
            )
        db.execute(f"PRAGMA user_version = {number + 1}")
        db.execute("COMMIT")


def create_records(db: sqlite3.Connection, table: str) -> None:
    """Creates an empty table for records."""
    db.execute(
        f"CREATE TABLE {table} (space INTEGER NOT NULL, key BLOB NOT NULL, value BLOB NOT NULL,"
        " PRIMARY KEY (space, key)) WITHOUT ROWID"
    )


def _create(db: sqlite3.Connection) -> None:
    db.execute("BEGIN IMMEDIATE")
    create_records(db, "kv")
    db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
    db.execute(f"PRAGMA user_version = {SCHEMA}")
    db.execute("COMMIT")


def _transaction(db: sqlite3.Connection, schema: int) -> Transaction:
    view = ViewTransaction(db)
    return view if schema < seal.SCHEMA else seal.SealedTransaction(view, seal.Damage())


def _seal(db: sqlite3.Connection) -> None:
    db.create_function("seal", 3, lambda space, key, value: seal.seal(Space(space), key, value))
    db.execute("UPDATE kv SET value = seal(space, key, value)")


def set_aside_if_damaged(path: Path) -> None:
    """For a copy of what etcd has, which nobody has open: if SQLite finds its pages damaged it gets
    another name, and the next one begins empty. Reads all of it. Raises OSError."""
    if not filestat.exists(path):
        return
    try:
        with contextlib.closing(sqlite3.connect(path)) as db:
            [verdict] = db.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        if not getattr(error, "sqlite_errorname", "").startswith(DAMAGE):
            return  # who opens it next meets that, too, and tells
        verdict = str(error)
    if verdict != "ok":
        for beside in ("-wal", "-shm"):
            path.with_name(path.name + beside).unlink(missing_ok=True)
        aside = path.replace(path.with_name(path.name + ".damaged"))
        log.error("the local copy of the metadata is damaged: %r; moved it to %s", verdict, aside)


def sync_folder(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def is_full(error: Exception) -> bool:
    """Whether the file may not grow, or the disk is full."""
    return getattr(error, "sqlite_errorname", "") == "SQLITE_FULL"
