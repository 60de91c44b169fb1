# SPDX-License-Identifier: BSD-3-Clause
"""Backups of the embedded store: one file, as of one moment, made while the server runs.

Every record of a new backup is checked by its seal. A restored one is older than the chunkservers
as soon as anything has changed since; the server notices that (gateway/mds/rebuild/age.py).
"""

import contextlib
import os
import sqlite3
from collections.abc import Collection, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from gateway import filestat
from gateway.errors import CopygateError, ExistsError, InvalidArgumentError, StorageError
from gateway.mds.store import Space, origin, seal
from gateway.mds.store.file import APPLICATION_ID, SCHEMA, sync_folder
from gateway.mds.store.view import position

STORE = "metadata.sqlite"
COPY = "copy.sqlite"
"""Of what is in etcd."""
MEMBERS = "etcd-members.json"
"""The members of etcd that the server has discovered."""
SETUP_RECORD = b"setup/cluster"
"""In Space.CLUSTER; see gateway/mds/security/setup_records.py."""
PREFIX = "mds-"
SUFFIX = ".sqlite"
TIME_FORMAT = "%Y%m%dT%H%M%SZ"


class Names(NamedTuple):
    """Of a server's files, and the beginning of those of its backups."""

    store: str = STORE
    copy: str = COPY
    prefix: str = PREFIX


MDS = Names()


def save(folder: Path, target: Path, names: Names = MDS) -> Path:
    """Copies the store of a server's folder to ``target``, or into it, under the time as its name,
    if it is a folder; returns the file. Nothing is left of a copy that fails or is damaged.

    Raises InvalidArgumentError if there is no store, StorageError.
    """
    source = source_of(folder, names)
    if filestat.is_dir(target):
        target /= _next_name(target, names.prefix)
    copy(source, target)
    return target


def source_of(folder: Path, names: Names = MDS) -> Path:
    """The file that has the metadata of a server's folder. Raises as save() does."""
    source = folder / names.store
    if not filestat.is_file(source) and filestat.is_file(folder / names.copy):
        source = folder / names.copy
        with opened(source) as db:
            if not position(db):
                raise StorageError(
                    "the metadata server has not read all metadata from etcd yet",
                    context={"file": source},
                    hint="try again later, or run the command on the machine of another metadata "
                    "server",
                )
    if not filestat.is_file(source):
        raise InvalidArgumentError(
            "the metadata store does not exist",
            context={"file": source},
            hint="specify the MDS's data directory with --data",
        )
    return source


def _next_name(folder: Path, prefix: str) -> str:
    """The time; a second after the newest backup's if the clock was set back since. By their names
    the newest are told."""
    now = datetime.now(UTC)
    names = [path.name for path in dated(folder, prefix)]
    if names and names[0] >= _name(now, prefix):
        text = names[0].removeprefix(prefix).removesuffix(SUFFIX)
        now = datetime.strptime(text, TIME_FORMAT).replace(tzinfo=UTC) + timedelta(seconds=1)
    return _name(now, prefix)


def _name(moment: datetime, prefix: str) -> str:
    return f"{prefix}{moment:{TIME_FORMAT}}{SUFFIX}"


def dated(folder: Path, prefix: str = PREFIX) -> list[Path]:
    """The backups that have the time as their name, newest first."""
    return filestat.matching(folder, f"{prefix}????????T??????Z{SUFFIX}")[::-1]


def prune(
    folder: Path, keep: int, spare: Collection[Path] = (), prefix: str = PREFIX
) -> list[Path]:
    """Removes all but the newest backups that have the time as their name; returns them. Those in
    ``spare`` are neither counted nor removed."""
    names = [path for path in dated(folder, prefix) if path not in spare]
    for path in names[keep:]:
        path.unlink()
    return names[keep:]


def restore(backup: Path, folder: Path, *, set_aside: bool = False) -> Path | None:
    """Puts a backup into a server's folder, which the caller holds. A store that is there is
    refused (ExistsError), or renamed with ``set_aside``; returns its new name."""
    check(backup)
    target = folder / STORE
    if filestat.exists(target) and not set_aside:
        raise ExistsError(
            "a metadata store already exists",
            context={"file": target},
            hint="use --set-aside to keep the existing store under another name",
        )
    # First the new one, for which there may be no space.
    fresh = target.with_name(f"{STORE}.restored")
    copy(backup, fresh)
    replaced = filestat.exists(target)
    aside = rename(target)
    fresh.replace(target)
    sync_folder(folder)
    return aside if replaced else None


def rename(store: Path) -> Path:
    """Gives a store that nobody uses the time as its name; returns that."""
    aside = store.with_name(f"{store.name}.{datetime.now(UTC):{TIME_FORMAT}}")
    # Its log, too, even alone: SQLite would take it for the next one's.
    for ending in ("", "-wal", "-shm"):
        with contextlib.suppress(FileNotFoundError):
            Path(f"{store}{ending}").rename(f"{aside}{ending}")
    return aside


def check(path: Path) -> int:
    """Returns the schema. Raises StorageError unless the file is a store of a version that is
    known, without damage."""
    with opened(path) as db:
        mark = db.execute("PRAGMA application_id").fetchone()[0]
        schema = db.execute("PRAGMA user_version").fetchone()[0]
        if mark != APPLICATION_ID or schema > SCHEMA:
            raise StorageError(
                "the file is not a metadata store that this version can read",
                context={"file": path, "schema": schema},
            )
        result = db.execute("PRAGMA quick_check(1)").fetchone()[0]
        if result != b"ok":
            reason = result.decode(errors="replace")
            raise StorageError(
                "the metadata store is damaged", context={"file": path, "reason": reason}
            )
        if schema >= seal.SCHEMA:
            for number, key, value in db.execute("SELECT space, key, value FROM kv"):
                if seal.unseal(Space(number), key, value) is None:
                    raise seal.DamagedRecordError(Space(number), key)
        return int(schema)


def is_of_file_service(path: Path) -> bool:
    """Whether a file metadata service has served from this store; see gateway/fs/marks.py."""
    with opened(path) as db:
        query = "SELECT 1 FROM kv WHERE space = ? AND key = ?"
        return bool(db.execute(query, (int(Space.COUNTERS), b"mark-secret")).fetchone())


def _mark_as_backup(db: sqlite3.Connection) -> None:
    """Also deletes the grants, because an open one may have been given since."""
    db.execute("DELETE FROM kv WHERE space = ?", (int(Space.GRANTS),))
    is_sealed = db.execute("PRAGMA user_version").fetchone()[0] >= seal.SCHEMA
    value = seal.seal(Space.CLUSTER, origin.BACKUP, b"") if is_sealed else b""
    row = (int(Space.CLUSTER), origin.BACKUP, value)
    db.execute("INSERT OR REPLACE INTO kv (space, key, value) VALUES (?, ?, ?)", row)


def _delete_secrets(db: sqlite3.Connection) -> bool:
    """Returns whether there were any.

    A restore must not revive a login that was revoked since. Setup's record has the keys of etcd
    and of the volume backups. The servers store their own copies of it again after a restore.
    """
    query = "DELETE FROM kv WHERE space = ? OR (space = ? AND key = ?)"
    return db.execute(query, (int(Space.LOGINS), int(Space.CLUSTER), SETUP_RECORD)).rowcount > 0


def copy(source: Path, target: Path, *, verify: bool = True) -> None:
    """Copies a store that may be in use. The target is complete and durable, or absent."""
    temporary = target.with_name(f"{target.name}.tmp-{os.getpid()}")
    try:
        os.close(os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o600))
        try:
            with opened(source) as db, opened(temporary) as new:
                db.backup(new)
                new.execute("PRAGMA journal_mode = DELETE")
                has_remains = verify and _delete_secrets(new)
                if verify:
                    _mark_as_backup(new)
                    new.commit()
                    check(temporary)  # first, because VACUUM could hide damage
                if has_remains:  # unused pages can also have earlier versions of the records
                    new.execute("VACUUM")
            descriptor = os.open(temporary, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
            temporary.replace(target)
        finally:
            temporary.unlink(missing_ok=True)
        sync_folder(target.parent)
    except OSError as error:
        raise CopygateError(
            f"cannot write the copy: {error.strerror}", context={"file": target}
        ) from error


@contextlib.contextmanager
def opened(path: Path) -> Iterator[sqlite3.Connection]:
    """The database, which has to be there; what it raises names the file."""
    db: sqlite3.Connection | None = None
    try:
        db = sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", uri=True, timeout=30)
        db.text_factory = bytes
        yield db
    except sqlite3.Error as error:
        raise StorageError(
            "cannot read or copy the metadata store", context={"file": path, "reason": error}
        ) from error
    finally:
        if db is not None:
            db.close()
