# SPDX-License-Identifier: BSD-3-Clause
"""Lists, restores and empties the trash of a file system."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass
from datetime import UTC, datetime

from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.fs.link import BlockingLink
from gateway.fs.manage import open_link
from gateway.proto import fs_pb2 as pb
from gateway.volumes.names import listed

EXPIRE_STEP = 25


@dataclass(frozen=True)
class Trashed:
    """A deleted name. Its path is from the root of the file system. Hard links share their ID."""

    id: int
    path: str
    size: int
    deleted: datetime


@dataclass(frozen=True)
class Restored:
    restored: tuple[str, ...]
    in_the_way: tuple[str, ...]
    """These paths are in use again, so their files are still in the trash."""
    expired: tuple[str, ...]
    """These files left the trash while the others were restored."""


def list_files(cluster: Session, name: str, paths: Sequence[str] | None = None) -> list[Trashed]:
    """The files at or below the paths, or all, oldest first."""
    with open_link(cluster, name) as link:
        return [_describe(entry) for entry in _entries(link, paths)]


def restore(
    cluster: Session,
    name: str,
    paths: Sequence[str] = (),
    ids: Sequence[int] = (),
    *,
    to: str | None = None,
    since: datetime | None = None,
    monitor: Monitor,
) -> Restored:
    """Restores the latest file of each path at or below `paths`, and the files with the IDs. With
    `to`, their paths begin in that directory. Raises NotFoundError before it changes anything."""
    if not paths and not ids:
        raise InvalidArgumentError("name a path or an --id", hint="to restore everything, give /")
    with open_link(cluster, name) as link:
        chosen = _choose(link, listed(paths), ids, since)
        restored, blocked, expired = [], [], []
        for done, entry in enumerate(chosen):
            monitor.report("restore", done, len(chosen), "files")
            path = posixpath.join(_normal(to or "/"), entry.path)
            try:
                link.call(restore=pb.Restore(entry=entry, path=path))
                restored.append(_shown(path))
            except ExistsError:
                blocked.append(_shown(path))
            except NotFoundError:
                expired.append(_shown(path))
        return Restored(tuple(restored), tuple(blocked), tuple(expired))


def empty(
    cluster: Session,
    name: str,
    paths: Sequence[str] | None = None,
    *,
    dry_run: bool = False,
    only: Set[Trashed] | None = None,
) -> list[Trashed]:
    """Deletes the files at or below the paths, or all, for good. Returns them.

    `only` is the result of a dry run. Files that have entered the trash since then stay.
    """
    with open_link(cluster, name) as link:
        doomed = [e for e in _entries(link, paths) if only is None or _describe(e) in only]
        for first in range(0, 0 if dry_run else len(doomed), EXPIRE_STEP):
            link.call(expire=pb.TrashEntries(entries=doomed[first : first + EXPIRE_STEP]))
        return [_describe(entry) for entry in doomed]


def _choose(
    link: BlockingLink, paths: Sequence[str], ids: Sequence[int], since: datetime | None
) -> list[pb.TrashEntry]:
    tops, earliest_ns = [_normal(path) for path in paths], 10**9 * since.timestamp() if since else 0
    latest, by_id = {}, {}
    for entry in _entries(link, None if ids else paths):
        if entry.inode in ids:
            by_id[entry.inode, entry.path] = entry
        elif entry.deleted_ns >= earliest_ns and any(_is_below(entry.path, top) for top in tops):
            latest[entry.path] = entry
    found = [*by_id.values(), *reversed(latest.values())]
    present = {number for number, _ in by_id}
    missing = [f"the ID {number}" for number in ids if number not in present]
    missing += [_shown(top) for top in tops if not any(_is_below(e.path, top) for e in found)]
    if missing:
        raise NotFoundError(
            f"the trash has nothing for {missing[0]}",
            hint="paths begin at the root of the file system; see: copygate fs trash list",
        )
    return found


def _entries(link: BlockingLink, paths: Sequence[str] | None) -> Iterator[pb.TrashEntry]:
    tops, after = [b""] if paths is None else [_normal(path) for path in listed(paths)], b""
    while True:
        page = link.call(list_trash=pb.Page(after=after))
        yield from (e for e in page.trash if any(_is_below(e.path, top) for top in tops))
        if not (after := page.next):
            return


def _normal(path: str) -> bytes:
    if not path:
        raise InvalidArgumentError("a path is empty", hint="for the whole file system, give /")
    return posixpath.normpath(b"/" + os.fsencode(path)).strip(b"/")


def _is_below(path: bytes, top: bytes) -> bool:
    return not top or path == top or path.startswith(top + b"/")


def _shown(path: bytes) -> str:
    return "/" + os.fsdecode(path)


def _describe(entry: pb.TrashEntry) -> Trashed:
    deleted = datetime.fromtimestamp(entry.deleted_ns / 1e9, UTC)
    return Trashed(entry.inode, _shown(entry.path), entry.size, deleted)
