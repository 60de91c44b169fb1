# SPDX-License-Identifier: BSD-3-Clause
"""Lists, restores and empties the trash of a file system."""

import os
import posixpath
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import accumulate

from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.fs import deletions
from gateway.fs.deletions import Entries
from gateway.fs.link import BlockingLink
from gateway.fs.manage import open_link
from gateway.proto import fs_pb2 as pb
from gateway.volumes.names import listed

EXPIRE_STEP = 25
MARK_STEP = 80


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
    left_out: int = 0
    """So many files below the paths stay in the trash, because they were not a part of the latest
    deletion."""
    directories: int = 0
    """The number of removed directories that exist again."""


def list_files(cluster: Session, name: str, paths: Sequence[str] | None = None) -> list[Trashed]:
    """The files at or below the paths, or all, oldest first."""
    with open_link(cluster, name) as link:
        return [_describe(entry) for entry in _entries(link, paths)[0]]


def restore(
    cluster: Session,
    name: str,
    paths: Sequence[str] = (),
    ids: Sequence[int] = (),
    *,
    to: str | None = None,
    since: datetime | None = None,
    earlier: bool = False,
    monitor: Monitor,
) -> Restored:
    """Restores `paths` as they were before their latest deletion, and the files with the IDs. With
    `earlier`, it restores the latest file of each path below `paths`. With `to`, the paths begin in
    that directory. Raises NotFoundError before it changes anything."""
    if not paths and not ids:
        raise InvalidArgumentError("name a path or an --id", hint="to restore everything, give /")
    with open_link(cluster, name) as link:
        chosen, left_out, directories = _choose(link, listed(paths), ids, since, earlier=earlier)
        if not earlier:
            _mark(link, deletions.mark(left_out, chosen))
        restored, blocked, expired, made = [], [], [], 0
        # The directories come first, because a repeated restore finds them through the files.
        for done, entry in enumerate([*directories, *chosen]):
            monitor.report("restore", done, len(directories) + len(chosen), "files")
            path = posixpath.join(_normal(to or "/"), entry.path)
            try:
                link.call(restore=pb.Restore(entry=entry, path=path))
                made += entry.is_directory
                restored += [] if entry.is_directory else [_shown(path)]
            except ExistsError:
                blocked.append(_shown(path))
            except NotFoundError:  # for a directory, also the answer to a repeated request
                expired += [] if entry.is_directory else [_shown(path)]
        return Restored(tuple(restored), tuple(blocked), tuple(expired), len(left_out), made)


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
        files, directories = _entries(link, paths)
        doomed = [entry for entry in files if only is None or _describe(entry) in only]
        gone = doomed + (directories if len(doomed) == len(files) else [])
        for first in range(0, 0 if dry_run else len(gone), EXPIRE_STEP):
            link.call(expire=pb.TrashEntries(entries=gone[first : first + EXPIRE_STEP]))
        return [_describe(entry) for entry in doomed]


def _choose(
    link: BlockingLink,
    paths: Sequence[str],
    ids: Sequence[int],
    since: datetime | None,
    *,
    earlier: bool,
) -> tuple[Entries, Entries, Entries]:
    """The files to restore, the others at or below the paths that are not older than `since`, and
    the directories to restore."""
    entries, removed = _entries(link, None if ids else paths)
    earliest_ns = 10**9 * since.timestamp() if since else 0
    by_id = {(entry.inode, entry.path): entry for entry in entries if entry.inode in ids}
    if absent := set(ids) - {number for number, _ in by_id}:
        raise _nothing_for(f"the ID {min(absent)}")
    wanted, seen, directories = [], dict[int, pb.TrashEntry](), dict[int, pb.TrashEntry]()
    for top in map(_normal, paths):
        below = [entry for entry in entries if _is_below(entry.path, top)]
        recent = {id(entry): entry for entry in below if entry.deleted_ns >= earliest_ns}
        found = [e for e in (below if earlier else _state_before(top, below)) if id(e) in recent]
        around = [e for e in removed if _is_below(e.path, top) and e.deleted_ns >= earliest_ns]
        around = around if earlier else deletions.directories_with(top, found, around)
        directories |= {entry.inode: entry for entry in around}
        if not found and not around and not any(_is_below(path, top) for _, path in by_id):
            raise _nothing_for(_shown(top), len(recent))
        wanted += found
        seen |= recent
    wanted.sort(key=lambda entry: entry.deleted_ns)
    latest = {entry.path: entry for entry in wanted if entry.inode not in ids}
    chosen = [*by_id.values(), *reversed(latest.values())]
    taken, names = set(map(id, chosen)), {entry.path for entry in chosen}
    left_out = [entry for key, entry in seen.items() if key not in taken]
    return chosen, left_out, [e for e in directories.values() if names.isdisjoint(_above(e.path))]


def _above(path: bytes) -> Iterator[bytes]:
    """The path, and those of the directories above it."""
    return accumulate(path.split(b"/"), posixpath.join)


def _state_before(top: bytes, entries: Sequence[pb.TrashEntry]) -> list[pb.TrashEntry]:
    """The path may have named a file, a directory, or one after the other."""
    own = [entry for entry in entries if entry.path == top][-1:]
    below = deletions.state_before(top, [entry for entry in entries if entry.path != top])
    return max(own, below, key=lambda some: some[-1].deleted_ns if some else 0)


def _mark(link: BlockingLink, entries: Sequence[pb.TrashEntry]) -> None:
    for first in range(0, len(entries), MARK_STEP):
        link.call(leave_out=pb.TrashEntries(entries=entries[first : first + MARK_STEP]))


def _nothing_for(what: str, left_out: int = 0) -> NotFoundError:
    if left_out:
        return NotFoundError(
            f"the trash has only {left_out} files for {what} that were replaced or deleted "
            "separately",
            hint="restore them by their own paths, or with --all; see: copygate fs trash list",
        )
    return NotFoundError(
        f"the trash has nothing for {what}",
        hint="paths begin at the root of the file system; see: copygate fs trash list",
    )


def _entries(link: BlockingLink, paths: Sequence[str] | None) -> tuple[Entries, Entries]:
    """The files and the directories at or below the paths."""
    found = Entries()
    tops, after = [b""] if paths is None else [_normal(path) for path in listed(paths)], b""
    while True:
        page = link.call(list_trash=pb.Page(after=after, with_directories=True))
        found += (e for e in page.trash if any(_is_below(e.path, top) for top in tops))
        if not (after := page.next):
            return [e for e in found if not e.is_directory], [e for e in found if e.is_directory]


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
