# SPDX-License-Identifier: BSD-3-Clause
"""fcntl and flock locks. They are records, which end with their session. Who waits is in memory."""

import errno
import time
from collections.abc import Iterator
from dataclasses import dataclass

from gateway.fs import layout
from gateway.fs.service.tree import Tree, refusal
from gateway.mds.store import Space, u64
from gateway.proto import fs_pb2 as pb

LOCKS_MAX = 4096
"""Of one session on one file."""
WAITING_S = 1.5
"""A mount that waits for a lock asks again within this time."""
LOCKS_FEW = 8
"""A store that is nearly full still takes so many, because readers need locks too."""
CHAIN_MAX = 10

Owner = tuple[int, int]
"""A session, and an owner in it."""


class ConflictError(OSError):
    """Another owner has a lock in the way."""

    def __init__(self, holder: Owner) -> None:
        super().__init__(errno.EAGAIN, "the file is locked")
        self.holder = holder


def test(tree: Tree, request: pb.Locking) -> pb.Response:
    """Returns a lock in the way. The process IDs of other machines mean nothing to the caller."""
    for session, lock in _conflicts(tree, request):
        lock.pid, lock.owner = lock.pid if session == tree.session else 0, 0
        return pb.Response(lock=lock)
    return pb.Response()


def put(tree: Tree, request: pb.Locking) -> pb.Response:
    """Sets or removes a lock. Returns the inode, and the strongest kind that the owner then has."""
    wanted, key = request.lock, u64(request.inode) + u64(tree.session)
    if wanted.start >= wanted.end or wanted.kind not in pb.Lock.Kind.values():
        raise refusal(errno.EINVAL)
    response = pb.Response(inodes=[tree.inode(request.inode)] if wanted.kind else [])
    for session, lock in _conflicts(tree, request):
        raise ConflictError((session, lock.owner))
    before = pb.Locks.FromString(tree.get(Space.FS_LOCKS, key) or b"").locks
    own = _replace([lock for lock in before if _is_same_owner(lock, wanted)], wanted)
    after = [lock for lock in before if not _is_same_owner(lock, wanted)] + own
    if len(after) > LOCKS_MAX:
        raise refusal(errno.ENOLCK)
    if len(after) > len(before) and wanted.kind:
        if len(after) > LOCKS_FEW:
            tree.require_space()
        tree.require_reserve()
    if after:
        tree.put(Space.FS_LOCKS, key, pb.Locks(locks=after).SerializeToString())
    else:
        tree.delete(Space.FS_LOCKS, key)
    response.lock.kind = max((lock.kind for lock in own), default=pb.Lock.NONE)
    return response


def remove_all(tree: Tree, session: int) -> None:
    for key, _ in list(tree.scan(Space.FS_LOCKS)):
        if key.endswith(u64(session)):
            tree.delete(Space.FS_LOCKS, key)


def _is_same_owner(one: pb.Lock, other: pb.Lock) -> bool:
    return one.flock == other.flock and one.owner == other.owner


def _conflicts(tree: Tree, request: pb.Locking) -> Iterator[tuple[int, pb.Lock]]:
    """As on Linux, locks of flock and of fcntl do not see each other."""
    wanted = request.lock
    for key, value in list(tree.scan(Space.FS_LOCKS, u64(request.inode))) if wanted.kind else ():
        session = int.from_bytes(key, "big")
        for lock in pb.Locks.FromString(value).locks:
            overlaps = lock.start < wanted.end and wanted.start < lock.end
            excludes = lock.flock == wanted.flock and pb.Lock.EXCLUSIVE in (lock.kind, wanted.kind)
            if overlaps and excludes and (session, lock.owner) != (tree.session, wanted.owner):
                yield session, lock


def _replace(locks: list[pb.Lock], wanted: pb.Lock) -> list[pb.Lock]:
    """The locks of one owner after a request, split and merged."""
    span, result = (wanted.start, wanted.end), []
    for kind in pb.Lock.SHARED, pb.Lock.EXCLUSIVE:
        held = [lock for lock in locks if lock.kind == kind]
        spans = [rest for lock in held for rest in layout.outside((lock.start, lock.end), [span])]
        pid = held[0].pid if held else wanted.pid
        for start, end in layout.merged([*spans, span] if kind == wanted.kind else spans):
            lock = pb.Lock(kind=kind, flock=wanted.flock, owner=wanted.owner, pid=pid)
            lock.start, lock.end = start, end
            result.append(lock)
    return result


@dataclass(slots=True)
class _Wait:
    file: tuple[str, int]
    holder: Owner | None
    """None for flock, which has no deadlock detection."""
    since_s: float
    until_s: float


class Waiters:
    """Used on the event loop."""

    def __init__(self) -> None:
        self._waits: dict[Owner, _Wait] = {}

    def add(self, name: str, session: int, request: pb.Locking, holder: Owner) -> None:
        """Raises EDEADLK. An interrupted wait is not reported, so a cycle counts only when it has
        lasted for longer than a wait is remembered."""
        owner, now_s, file = (session, request.lock.owner), time.monotonic(), (name, request.inode)
        known = self._waits.pop(owner, None)
        goes_on = known is not None and known.holder == holder and known.until_s > now_s
        since_s = known.since_s if known is not None and goes_on else now_s
        if now_s - since_s > WAITING_S and self._leads_to(holder, owner, now_s):
            raise refusal(errno.EDEADLK)
        wait = _Wait(file, None if request.lock.flock else holder, since_s, now_s + WAITING_S)
        self._waits[owner] = wait
        while self._waits[oldest := next(iter(self._waits))].until_s < now_s:
            del self._waits[oldest]

    def changed(self, name: str, session: int, request: pb.Locking) -> set[int]:
        """Takes a successful request. Returns the sessions that should try again."""
        self._waits.pop((session, request.lock.owner), None)
        if request.lock.kind == pb.Lock.EXCLUSIVE:
            return set()
        woken = [owner for owner, wait in self._waits.items() if wait.file == (name, request.inode)]
        for owner in woken:
            if self._waits[owner].holder == (session, request.lock.owner):
                del self._waits[owner]
        return {owner[0] for owner in woken}

    def _leads_to(self, holder: Owner, owner: Owner, now_s: float) -> bool:
        for _ in range(CHAIN_MAX):
            wait = self._waits.get(holder)
            if wait is None or wait.holder is None or wait.until_s < now_s:
                return False
            if (holder := wait.holder) == owner:
                return True
        return False
