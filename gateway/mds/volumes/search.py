# SPDX-License-Identifier: BSD-3-Clause
"""Searches and sorts the volumes of all directories, with an index that the first search builds."""

import bisect
import functools
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import NamedTuple

from gateway.mds.store import Space, Store, Transaction, get_record, get_u64, parse
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import recycle, tree
from gateway.mds.volumes.files import PAGE_MAX
from gateway.mds.volumes.rules import Caller
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import web_pb2 as web
from gateway.proto.moves_pb2 import MoveRecord

VOLUMES_MAX = 100_000
"""Sorting more would delay other transactions for too long."""
SORTS = {key: attrgetter(key, "path", "id") for key in ("path", "size", "created", "pool")}


class Entry(NamedTuple):
    path: str
    """In `_entries`, only the last name, except for a deleted volume."""
    key: bytes
    id: int
    parent: int
    owner: str
    size: int
    created: int
    pool: str
    is_volume: bool
    is_moving: bool
    is_linked: bool
    inherits: bool
    """It is a clone that still reads from its parent."""


Selector = Callable[[Transaction, list[Entry]], list[Entry]]


class VolumeIndex:
    """Only the thread that runs transactions uses it."""

    def __init__(self, store: Store, keep_deleted_h: int) -> None:
        self._store, self._keep_deleted_h = store, keep_deleted_h
        self._entries: dict[bytes, Entry] = {}
        self.is_loaded = False
        """Any thread may clear this, to have the next search read the store again."""
        self._follows = False
        self._directories: dict[int, Entry] = {}
        self._sorted: dict[str, list[Entry]] = {}
        self._matching = functools.lru_cache(maxsize=16)(self._match)

    def find(
        self,
        txn: Transaction,
        caller: Caller,
        scope: list[str],
        request: web.FindVolumesRequest,
        *,
        now_s: int,
        select: Selector | None = None,
    ) -> web.FindVolumesResponse:
        """A page of the caller's volumes that are at or below a path of `scope`."""
        if request.sort.removeprefix("-") not in SORTS:
            raise RefusalError(ns.kParaError, f"volumes can be sorted by {', '.join(SORTS)}")
        if not 1 <= request.limit <= PAGE_MAX:
            raise RefusalError(ns.kParaError, f"a page has 1 to {PAGE_MAX} volumes")
        self._load(txn)
        prefixes = tuple(path.rstrip("/") + "/" for path in scope)
        order = request.sort, request.deleted, request.directories
        found = self._matching(order, caller, prefixes, request.search.lower(), request.moving)
        if below := request.below.rstrip("/"):
            found = [entry for entry in found if entry.path.startswith(f"{below}/")]
        if select is not None:
            found = select(txn, found)
        response = web.FindVolumesResponse(statusCode=ns.kOK, total=len(found), knows_level=True)
        for entry in found[request.offset : request.offset + request.limit]:
            info = get_record(txn, Space.FILES, entry.key, ns.FileInfo)
            if info is not None and info.id == entry.id:  # the index lacks uncommitted changes
                if request.deleted:
                    recycle.add_times(txn, info, self._keep_deleted_h, now_s)
                info.fileName = entry.path
                info.allocatedBytes = sum(tree.allocated(txn, info.id).values())
                response.volumes.append(info)
        return response

    def _load(self, txn: Transaction) -> None:
        count = get_u64(txn, Space.COUNTERS, tree.VOLUMES) + tree.entries(txn, tree.RECYCLE_BIN_ID)
        if count > VOLUMES_MAX:
            raise RefusalError(
                ns.kNotSupported,
                f"searching is limited to clusters of {VOLUMES_MAX} volumes, and this one has "
                f"{count}; use `copygate volume list`",
            )
        if not self.is_loaded:
            self._entries, self._sorted = {}, {}
            self._apply(dict(txn.scan(Space.FILES, skip_damaged=True)))
            if not self._follows:
                self._store.follow(Space.FILES, self._apply)
            self.is_loaded = self._follows = True

    def _apply(self, changes: Mapping[bytes, bytes | None]) -> None:
        changed = []
        for key, value in changes.items():
            old = self._entries.pop(key, None)
            if value is not None:
                self._entries[key] = _entry(key, parse(ns.FileInfo, value))
            if (new := self._entries.get(key)) != old:
                changed.append((old, new))
                self._matching.cache_clear()
        if any(entry and not entry.is_volume for pair in changed for entry in pair):
            self._sorted.clear()  # paths depend on the directories
        for sort, volumes in self._sorted.items():
            order = SORTS[sort]
            # All removals come first: a deleted volume has the same place under its new key.
            for gone in (self._with_path(old) for old, _ in changed if old):
                del volumes[bisect.bisect_left(volumes, order(gone), key=order)]
            for added in (self._with_path(new) for _, new in changed if new):
                bisect.insort(volumes, added, key=order)

    def _with_path(self, entry: Entry) -> Entry:
        if entry.parent == tree.RECYCLE_BIN_ID:
            return entry
        parent = self._directories.get(entry.parent)
        return Entry(f"{self._with_path(parent).path if parent else ''}/{entry.path}", *entry[1:])

    def _in_order(self, sort: str) -> list[Entry]:
        if sort not in self._sorted:
            entries = self._entries.values()
            self._directories = {entry.id: entry for entry in entries if not entry.is_volume}
            volumes = (self._with_path(entry) for entry in entries if entry.is_volume)
            self._sorted[sort] = sorted(volumes, key=SORTS[sort])
        return self._sorted[sort]

    def _match(
        self,
        order: tuple[str, bool, bool],
        caller: Caller,
        prefixes: tuple[str, ...],
        text: str,
        moving: bool,
    ) -> list[Entry]:
        sort, deleted, directories = order
        volumes = self._in_order(sort.removeprefix("-"))
        if directories:
            listed = (one for one in self._directories.values() if one.id > tree.RECYCLE_BIN_ID)
            volumes = sorted(map(self._with_path, listed), key=SORTS[sort.removeprefix("-")])
        return [
            entry
            for entry in (reversed(volumes) if sort.startswith("-") else volumes)
            if (entry.is_moving or not moving)
            and (entry.parent == tree.RECYCLE_BIN_ID) == deleted
            and text in entry.path.lower()
            and caller.may_use(entry.owner)
            and f"{entry.path}/".startswith(prefixes)
        ]


def _entry(key: bytes, info: ns.FileInfo) -> Entry:
    return Entry(
        path=info.originalFullPathName if info.parentId == tree.RECYCLE_BIN_ID else info.fileName,
        key=key,
        id=info.id,
        parent=info.parentId,
        owner=info.owner,
        size=info.length,
        created=info.ctime,
        pool=info.poolset,
        is_volume=info.fileType != ns.INODE_DIRECTORY,
        is_moving=bool(info.move and MoveRecord.FromString(info.move).copy_id),
        is_linked=info.HasField("link"),
        inherits=info.clone and not info.complete,
    )
