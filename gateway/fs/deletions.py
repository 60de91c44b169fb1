# SPDX-License-Identifier: BSD-3-Clause
"""Finds the entries of the trash that a directory had just before its latest deletion. Pure.

A *sweep* is the set of names that were deleted after one listing of a directory had shown them.
What was deleted before that listing was no longer a part of the directory. All lists of entries
are in the order of deletion.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from gateway.proto import fs_pb2 as pb

JOURNAL = b"-journal"
"""SQLite commits by deleting this file, and undoes the commit if it finds the file again."""

Entries = list[pb.TrashEntry]
_UNLISTED = pb.Listed()


def depth_of(path: bytes) -> int:
    """0 for the root."""
    return path.count(b"/") + 1 if path else 0


def state_before(top: bytes, below: Sequence[pb.TrashEntry]) -> Entries:
    """Chooses from all entries below the directory `top`. A path can occur more than once."""
    depth, chosen = depth_of(top), []
    eligible = [e for e in below if not e.replaced and e.left_out <= depth]
    pending = [(depth, _without_old_journals(eligible))]
    while pending:
        depth, entries = pending.pop()
        final, others = _of_directory(depth, entries) if entries else ([], [])
        chosen += final
        children = defaultdict(list)
        for entry in others:
            if depth_of(entry.path) == depth + 1:
                chosen.append(entry)
            else:
                children[entry.path.split(b"/")[depth]].append(entry)
        pending += ((depth + 1, some) for some in children.values())
    return sorted(chosen, key=_time)


def directories_with(top: bytes, files: Entries, directories: Entries) -> Entries:
    """Chooses from the removed directories at or below `top` those that existed during the deletion
    of `files`. Without files, it chooses all that the latest directory `top` has contained."""
    if not files:
        own = [entry.inode for entry in directories if entry.path == top][-1:]
        return [e for e in directories if {e.inode, *(d.id for d in e.directories)} & {*own}]
    listings = (one for e in files for one in e.listed[: depth_of(e.path) - depth_of(top)])
    began_ns = min([_time(files[0]), *(one.began_ns for one in listings if one.began_ns)])
    return [e for e in directories if began_ns <= _time(e) and e.named_ns <= _time(files[-1])]


def mark(left_out: Iterable[pb.TrashEntry], chosen: Iterable[pb.TrashEntry]) -> Entries:
    """Records the deepest restored directory above each entry, so that a repeated restore does not
    take the entry for the latest deletion. Returns the entries that have changed."""
    restored = {b""}
    for entry in chosen:
        path = entry.path
        while (path := path.rpartition(b"/")[0]) not in restored:
            restored.add(path)
    changed = []
    for entry in left_out:
        path = entry.path.rpartition(b"/")[0]
        while path not in restored:
            path = path.rpartition(b"/")[0]
        if entry.left_out <= depth_of(path):
            entry.left_out = depth_of(path) + 1
            changed.append(entry)
    return changed


def _of_directory(depth: int, entries: Entries) -> tuple[Entries, Entries]:
    """Returns the entries that are certain, and those that each subdirectory must decide on."""
    latest = _identity(entries[-1], depth)
    entries = [entry for entry in entries if _identity(entry, depth) == latest]
    is_removed, groups = latest is not None, _by_listing(depth, entries)
    sweeps = [group for group in groups if _is_sweep(depth, group)]
    if sweeps and not (is_removed and entries[-1].named_ns > _time(sweeps[-1][-1])):
        swept = sweeps[-1]
        for earlier in reversed(groups[: groups.index(swept)]):
            if _is_continued(depth, earlier, swept):
                swept = sorted([*earlier, *swept], key=_time)
            elif _is_sweep(depth, earlier):
                break
        began_ns, members = _time(swept[0]), set(map(id, swept))
        meanwhile = [
            e for e in entries if e.named_ns < began_ns < _time(e) and id(e) not in members
        ]
        if _is_walk(depth, swept):
            return swept, meanwhile
        return [], sorted([*swept, *meanwhile], key=_time)
    # Without a listing, the last creation or write shows that the directory was still in use.
    used_ns = max(entry.changed_ns for entry in entries) if is_removed else 0
    return [], [entry for entry in entries if _time(entry) >= used_ns]


def _identity(entry: pb.TrashEntry, depth: int) -> int | None:
    """Tells apart the directories that had one path. None for the one that exists."""
    return None if depth <= entry.surviving else entry.directories[depth - 1].id


def _listing(entry: pb.TrashEntry, depth: int) -> pb.Listed:
    index = depth_of(entry.path) - 1 - depth
    return entry.listed[index] if index < len(entry.listed) else _UNLISTED


def _by_listing(depth: int, entries: Entries) -> list[Entries]:
    """In the order of their ends."""
    by_listing = defaultdict(list)
    for entry in entries:
        if began_ns := _listing(entry, depth).began_ns:
            by_listing[began_ns].append(entry)
    return sorted(by_listing.values(), key=lambda group: _time(group[-1]))


def _is_sweep(depth: int, group: Entries) -> bool:
    """Deleting one of several names after an `ls` is none."""
    return (
        _is_walk(depth, group)
        or _listing(group[0], depth).is_single
        or len({entry.path.split(b"/")[depth] for entry in group}) > 1
    )


def _is_walk(depth: int, sweep: Entries) -> bool:
    return any(_listing(entry, depth).is_walk for entry in sweep)


def _is_continued(depth: int, first: Entries, second: Entries) -> bool:
    """Whether a recursive deletion was interrupted and repeated. Then nothing was written between
    the two, and the first has skipped nothing, unlike `find -name '*.tmp' -delete`."""
    if max(e.changed_ns for e in second) > _time(first[-1]):
        return False
    if not _is_walk(depth, first):  # only the subdirectory in which `rm -r DIR/*` ended can tell
        top = b"/".join([*first[-1].path.split(b"/")[: depth + 1], b""])
        first, second = ([e for e in some if e.path.startswith(top)] for some in (first, second))
        return bool(first and second) and _is_continued(depth + 1, first, second)
    before, after = _children(depth, first), _children(depth, second)
    return all(_are_in_order(before[key], after[key]) for key in before.keys() & after.keys())


def _children(depth: int, entries: Entries) -> dict[tuple[bytes, bool], set[tuple[bytes, int]]]:
    """The names and inodes in each directory, separately for files and subdirectories."""
    found = defaultdict(set)
    for entry in entries:
        names = entry.path.split(b"/")
        numbers = [*(directory.id for directory in entry.directories), entry.inode]
        for level in range(depth, len(names)):
            key = b"/".join(names[:level]), level == len(names) - 1
            found[key].add((names[level], numbers[level]))
    return found


def _are_in_order(first: set[tuple[bytes, int]], second: set[tuple[bytes, int]]) -> bool:
    """By name, as a mount lists them. GNU rm sorts a large directory by inode numbers."""
    is_large = len(first) + len(second) > 10_000
    return max(first) <= min(second) or (
        is_large and max(n for _, n in first) <= min(n for _, n in second)
    )


def _without_old_journals(entries: Entries) -> Entries:
    """Works without listings too: `rm` deletes a database before its journal."""
    latest = {entry.path: entry for entry in entries}
    sizes = Counter(entry.listed[0].began_ns for entry in entries if entry.listed)

    def is_old(journal: pb.TrashEntry) -> bool:
        if journal.listed and journal.listed[0].is_walk:
            return False
        if (database := latest.get(journal.path.removesuffix(JOURNAL))) is not None:
            return _time(journal) < _time(database) or journal.listed[:1] != database.listed[:1]
        return not journal.listed or sizes[journal.listed[0].began_ns] == 1

    return [entry for entry in entries if not (entry.path.endswith(JOURNAL) and is_old(entry))]


def _time(entry: pb.TrashEntry) -> int:
    return entry.deleted_ns
