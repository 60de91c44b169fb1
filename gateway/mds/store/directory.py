# SPDX-License-Identifier: BSD-3-Clause
"""Operations on the data directory of a metadata server: backup, restore and migration.

They block, and those that use etcd run their own event loop. All except back_up() require that the
server is stopped, and raise BusyError otherwise.
"""

import asyncio
import tempfile
from dataclasses import dataclass
from pathlib import Path

from gateway import filestat
from gateway.daemon.folder import exclusive, make_folder
from gateway.errors import (
    ConfigError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    OutdatedError,
)
from gateway.mds.store import backup
from gateway.mds.store.file import SCHEMA
lazy from gateway.mds.store import migration, retention
lazy from gateway.rpc.etcd import EtcdConfig

FOLDER = "the MDS's data directory"


@dataclass(frozen=True, slots=True)
class Saved:
    """A verified backup, its size in bytes, and the older backups that were removed."""

    file: Path
    size: int
    removed: tuple[Path, ...]
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Restored:
    """A restored data directory, and the new name of the store that it had before."""

    folder: Path
    set_aside: Path | None


@dataclass(frozen=True, slots=True)
class Migrated:
    """The number of records that were copied, and the SQLite file that has them."""

    records: int
    file: Path


def store_of(folder: Path, *, shared: bool) -> Path:
    """The server's file. Raises ConfigError if the folder is of the other kind."""
    own, copy = folder / backup.STORE, folder / backup.COPY
    if shared and filestat.exists(own):
        raise ConfigError(
            "the data directory contains metadata that is not in etcd",
            context={"folder": folder},
            hint="move it with `copygate mds ... migrate --to-etcd`, or use another --data",
        )
    if not shared and filestat.exists(copy) and not filestat.exists(own):
        raise ConfigError(
            "the data directory contains a copy of metadata that is stored in etcd",
            context={"folder": folder},
            hint="specify the etcd members with --etcd, or use another --data",
        )
    return copy if shared else own


def back_up(
    folder: Path,
    target: Path,
    *,
    keep: int | None = None,
    etcd: EtcdConfig | None = None,
    prefix: str = "copygate",
    names: backup.Names = backup.MDS,
) -> Saved:
    """Copies the metadata to a file or into a directory, which keeps the newest `keep` backups.

    A copy of the metadata in etcd is compared with `etcd`, if that is given. Metadata that may be
    outdated raises OutdatedError with `keep`, and is saved with a warning otherwise. Backups of
    other clusters are never removed.
    """
    source = backup.source_of(folder, names)
    is_copy = source.name == names.copy
    doubt = retention.doubt_about_copy(source, etcd, prefix) if is_copy else ""
    origin = retention.origin_of(source)
    older = retention.compare_with_backups(origin, target, names.prefix)
    doubt = doubt or retention.doubt_about_content(source, origin, older)
    if doubt and keep is not None:
        raise OutdatedError(
            f"no backup was created or removed: {doubt}",
            context={"file": source},
            hint="check `copygate status`; to save this metadata anyway, omit --keep",
        )
    warnings = [doubt] if doubt else []
    is_stopped = not retention.is_running(folder)
    if is_stopped and not doubt:
        warnings.append("the metadata server is not running")
    made = backup.save(folder, target, names)
    removed: list[Path] = []
    if keep is not None:
        if is_stopped:  # repeated backups of the same state must not displace earlier states
            removed += older.identical
            for path in removed:
                path.unlink()
        removed += backup.prune(target, keep, older.foreign, names.prefix)
        if older.foreign:
            warnings.append(f"kept the backups of another cluster, such as {older.foreign[0]}")
    return Saved(made, made.stat().st_size, tuple(removed), tuple(warnings))


def has_had_store(folder: Path, backups: Path) -> bool:
    """False on a machine without an MDS, where a unit has only created the directory."""
    return not filestat.is_dir(folder) or any(folder.iterdir()) or bool(backup.dated(backups))


def require_mds_backup(file: Path) -> None:
    """The backups of file metadata services have the same format and directory."""
    backup.check(file)
    if backup.is_of_file_service(file):
        raise InvalidArgumentError(
            "the file is a backup of a file metadata service",
            context={"file": file},
            hint="restore it with `copygate fs serve --restore`",
        )


def restore(file: Path, folder: Path, *, set_aside: bool = False) -> Restored:
    """Restores a backup into a data directory. `set_aside` renames the existing metadata."""
    folder = make_folder(folder, FOLDER)
    with exclusive(folder, FOLDER):
        return Restored(folder, backup.restore(file, folder, set_aside=set_aside))


def restore_to_etcd(file: Path, etcd: EtcdConfig, prefix: str, *, replace: bool = False) -> int:
    """Restores a backup into etcd and returns the number of records."""
    if backup.check(file) != SCHEMA:
        return _to_etcd(file, etcd, prefix)  # raises the error for this file
    with tempfile.TemporaryDirectory(prefix="copygate-restore-") as folder:
        marked = Path(folder, file.name)
        backup.copy(file, marked)  # earlier releases did not mark their backups as such
        return _to_etcd(marked, etcd, prefix, replace=replace)


def _to_etcd(file: Path, etcd: EtcdConfig, prefix: str, *, replace: bool = False) -> int:
    return asyncio.run(migration.to_etcd(file, etcd, prefix, replace=replace))


def move_to_etcd(folder: Path, etcd: EtcdConfig, prefix: str) -> Migrated:
    """Copies the directory's store to etcd, then renames the store so that no server uses it."""
    folder = make_folder(folder, FOLDER)
    own = folder / backup.STORE
    with exclusive(folder, FOLDER):
        if not filestat.exists(own):
            raise NotFoundError("the metadata store does not exist", context={"file": own})
        count = _to_etcd(own, etcd, prefix)
        return Migrated(count, backup.rename(own))


def move_to_sqlite(folder: Path, etcd: EtcdConfig, prefix: str) -> Migrated:
    """Copies the metadata from etcd to a new store in the directory."""
    folder = make_folder(folder, FOLDER)
    own = folder / backup.STORE
    with exclusive(folder, FOLDER):
        if filestat.exists(own):
            raise ExistsError("the metadata store already exists", context={"file": own})
        new = own.with_name(f"{own.name}.new")
        for ending in ("", "-wal", "-shm"):  # of an interrupted attempt
            Path(f"{new}{ending}").unlink(missing_ok=True)
        count = asyncio.run(migration.to_file(etcd, prefix, new))
        new.replace(own)
        if filestat.exists(folder / backup.COPY):
            backup.rename(folder / backup.COPY)
    return Migrated(count, own)
