# SPDX-License-Identifier: BSD-3-Clause
"""Removes entries from the trash: when their time is over, and the oldest when space is short."""

import errno
import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from gateway.errors import NoSpaceError
from gateway.fs.service import entries
from gateway.fs.service.tree import STEP_KEYS, Tree, refusal
from gateway.mds.store import Space, Transaction
from gateway.proto import fs_pb2 as pb

EXPIRE_MAX = STEP_KEYS // 3
EVICT_MIN = 16 << 20
"""A failed write evicts at least so much, or a tenth of the trash: freeing takes seconds."""
STORE_BATCH = 1000
"""So many files are purged before it shows whether the metadata store is still short."""
PATIENCE_MS = 10_000
"""A write waits so long for space of an unknown or insufficient amount."""
SHARED_PATIENCE_MS = 30_000
"""And so long for other services, which evict their trash in several rounds of measuring."""
SETTLE_NS = 2 * 10**9
"""Freed space can take so long to show in the pool."""


def expire_due(tree: Tree, limit: int = EXPIRE_MAX) -> bool:
    """Expires entries that are too old or exceed the capacity. Returns whether more may be due."""
    capacity, limit_ns = tree.system.capacity, tree.service_ns - tree.system.trash_s * 10**9
    for _ in range(limit):
        entry, totals = entries.oldest(tree), tree.totals
        exceeds = capacity and totals.trashed.used > max(0, capacity - totals.linked.used)
        if entry is None or not (exceeds or entry.deleted_ns <= limit_ns):
            return False
        entries.expire(tree, entry)
    return True


def place_of(system: pb.FileSystem) -> str:
    """The same for all file systems whose data competes for space."""
    if system.data.startswith("s3://"):
        return f"bucket {system.data.split('/')[2]} {system.endpoint}"
    return system.place or system.data or f"pool {system.pool or 'default'}"


def make_room(tree: Tree, request: pb.MakeRoom, *, is_shared: bool = False) -> pb.Response:
    """Evicts trash for writes that have found their place full. `next` is set if the caller should
    ask again at once; otherwise it tries to write. Raises ENOSPC if that is hopeless.

    `is_shared`: other services may have trash there, which they evict by themselves.
    """
    trees = _sharing(tree.txn, place_of(tree.system))
    trashed = sum(one.totals.trashed.stored for one in trees)
    if not request.bytes:
        return pb.Response(offset=trashed + sum(map(_coming, trees)))
    if _evict_bytes(trees, max(request.bytes, EVICT_MIN, trashed // 10)):
        return pb.Response(next=b"more")
    is_enough = trashed or sum(map(_coming, trees)) >= request.bytes
    if is_shared and tree.system.place and request.waited_ms < SHARED_PATIENCE_MS:
        return pb.Response()
    if not is_enough and not (request.waited_ms < PATIENCE_MS and any(map(_may_free, trees))):
        raise refusal(errno.ENOSPC)
    return pb.Response()


def relieve_place(txn: Transaction, place: str, lacking: int) -> bool:
    """One step towards freeing so many bytes. Returns whether it has evicted anything."""
    return _evict_bytes(_sharing(txn, place), lacking)


def relieve_store(txn: Transaction, files: int = 0) -> bool:
    """As `relieve_place`, for purging so many files, or a batch if the metadata store is full."""
    try:
        txn.require_space(urgent=True)
    except NoSpaceError:
        files = max(files, STORE_BATCH)
    return files > 0 and _evict(Tree.all_ready(txn), files, lambda tree: tree.purgeable)


def _sharing(txn: Transaction, place: str) -> list[Tree]:
    """Without a writable mount, nothing deletes the objects of a file system."""

    def can_free(tree: Tree) -> bool:
        sessions = (pb.Session.FromString(value) for _, value in tree.scan(Space.FS_SESSIONS))
        return not tree.system.data or any(not session.read_only for session in sessions)

    return [one for one in Tree.all_ready(txn) if place_of(one.system) == place and can_free(one)]


def _coming(tree: Tree) -> int:
    """The bytes that are being freed, or that have just been."""
    totals = tree.totals
    freed = totals.freed if 0 <= tree.service_ns - totals.freed_ns < 2 * SETTLE_NS else 0
    return totals.unlinked.stored - totals.held.stored + totals.cut + totals.garbage + freed


def _may_free(tree: Tree) -> bool:
    """A deleted file may have been closed, and abandoned addresses may hold data."""
    garbage = (pb.Garbage.FromString(v) for _, v in tree.scan(Space.FS_GARBAGE, limit=EXPIRE_MAX))
    if _coming(tree) or tree.totals.held.stored or not tree.is_empty(Space.FS_TRUNCATED):
        return True
    return any(not one.repeated for one in garbage)


def _evict_bytes(trees: Sequence[Tree], wanted: int) -> bool:
    return _evict(trees, wanted, _coming, lambda tree: bool(tree.totals.trashed.stored))


def _evict(
    trees: Sequence[Tree],
    wanted: int,
    coming: Callable[[Tree], int],
    is_useful: Callable[[Tree], bool] = lambda _: True,
) -> bool:
    """Expires the oldest entries of all these file systems, until enough is coming."""

    def queue(tree: Tree) -> Iterator[tuple[pb.TrashEntry, Tree]]:
        while is_useful(tree) and (entry := entries.oldest(tree)) is not None:
            yield entry, tree

    lacking, changed = wanted - sum(map(coming, trees)), set()
    by_age = heapq.merge(*map(queue, trees), key=lambda head: head[0].deleted_ns)
    for entry, tree in islice(by_age, EXPIRE_MAX if lacking > 0 else 0):
        lacking += coming(tree)
        entries.expire(tree, entry)
        lacking -= coming(tree)
        changed.add(tree)
        if lacking <= 0:
            break
    for tree in changed:
        tree.finish()
    return bool(changed)
