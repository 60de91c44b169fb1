# SPDX-License-Identifier: BSD-3-Clause
"""Decides whether a new metadata backup is good enough to replace older ones."""

import asyncio
import contextlib
import fcntl
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from gateway.errors import AccessError, StorageError, UnavailableError
from gateway.mds.store import Space, backup
from gateway.mds.store.origin import Origin
lazy from gateway.mds.store.guard import Shared
lazy from gateway.mds.store.leadership import Keys
lazy from gateway.rpc.etcd import EtcdClient, EtcdConfig

CURRENT_S = 30
"""A leader writes at least every 10 seconds, so a copy that is unchanged for longer is stale."""
CATCH_UP_S = 5
"""How long a running standby may take to receive what etcd has."""
POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class Older:
    """The backups in a directory, compared with the metadata that is about to be saved."""

    foreign: tuple[Path, ...]
    """They belong to another cluster."""
    newer: tuple[Path, ...]
    identical: tuple[Path, ...]


def origin_of(path: Path) -> Origin:
    """Raises StorageError."""
    with backup.opened(path) as db:
        return Origin.of_database(db)


def compare_with_backups(origin: Origin, folder: Path, prefix: str = backup.PREFIX) -> Older:
    """Backups that cannot be read are in none of the groups."""
    known: dict[Path, Origin] = {}
    for path in backup.dated(folder, prefix):
        with contextlib.suppress(StorageError):
            known[path] = origin_of(path)
    ours = {path: other for path, other in known.items() if not other.is_foreign_to(origin)}
    return Older(
        foreign=tuple(path for path in known if path not in ours),
        newer=tuple(path for path, other in ours.items() if other.revision > origin.revision),
        identical=tuple(path for path, other in ours.items() if other == origin),
    )


def doubt_about_content(source: Path, origin: Origin, older: Older) -> str:
    """Why the metadata must not replace the older backups; empty if it may."""
    if origin.is_behind:
        return "the metadata is older than the chunkservers, or its recovery has not finished"
    if older.newer:
        return f"the metadata is older than the backup {older.newer[0]}"
    if older.foreign and _is_empty(source):
        return f"the metadata is empty, and {older.foreign[0]} is a backup of another cluster"
    return ""


def _is_empty(path: Path) -> bool:
    """Whether there are no chunkservers, file systems or files other than the recycle bin."""
    with backup.opened(path) as db:
        query = "SELECT count(*) FROM kv WHERE space = ?"
        files, chunkservers, systems = (
            db.execute(query, (int(space),)).fetchone()[0]
            for space in (Space.FILES, Space.CHUNKSERVERS, Space.FS_SYSTEMS)
        )
    return bool(files <= 1 and not chunkservers and not systems)


def doubt_about_copy(copy: Path, etcd: EtcdConfig | None, prefix: str) -> str:
    """Why a copy of the metadata in etcd may be outdated; empty if it is current."""
    if etcd is not None:
        with contextlib.suppress(UnavailableError, AccessError):
            return asyncio.run(_compare_with_etcd(copy, etcd, prefix))
    changed_s = _changed_s(copy)
    since = f"{datetime.fromtimestamp(changed_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
    if not is_running(copy.parent):
        return f"the metadata server is not running, and its copy was last changed at {since}"
    if time.time() - changed_s > CURRENT_S:
        return f"the metadata server has not received any change from etcd since {since}"
    return ""


async def _compare_with_etcd(copy: Path, etcd: EtcdConfig, prefix: str) -> str:
    ours = origin_of(copy)
    client = EtcdClient(etcd, copy.with_name(backup.MEMBERS))
    try:
        shared = await Shared.read(client, Keys(prefix))
    finally:
        await client.close()
    if (found := shared.conflict_with(ours)) is not None:
        return f"the copy cannot be confirmed as current: {found.value}"
    deadline = time.monotonic() + CATCH_UP_S
    while ours.restored < shared.origin.restored or ours.revision < shared.origin.revision:
        if time.monotonic() > deadline or not is_running(copy.parent):
            return "this server's copy is older than the metadata in etcd"
        await asyncio.sleep(POLL_S)
        ours = origin_of(copy)
    return ""


def _changed_s(path: Path) -> float:
    """The last write to a database. A reader can leave an empty log behind."""
    times = [path.stat().st_mtime]
    with contextlib.suppress(FileNotFoundError):
        log = path.with_name(f"{path.name}-wal").stat()
        times += [log.st_mtime] if log.st_size else []
    return max(times)


def is_running(folder: Path) -> bool:
    """Whether a process holds the data directory."""
    try:
        with (folder / "lock").open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
