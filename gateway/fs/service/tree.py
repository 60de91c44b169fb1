# SPDX-License-Identifier: BSD-3-Clause
"""One transaction on the records of one file system. It keeps the totals up to date."""

import errno
import os
import stat
import time
from collections.abc import Iterator, Sequence

from gateway.errors import NoSpaceError, UnavailableError
from gateway.fs import layout
from gateway.mds.store import Space, Transaction, u32, u64
from gateway.proto import fs_pb2 as pb

STEP_KEYS = 80
"""Background work changes about this many keys in one transaction."""
GARBAGE_DELAY_S = 2
"""Spares readers a retry. Safety does not depend on it, because reads verify checksums."""
GARBAGE_RANGES_MAX = 256

_REMOVABLE = Space.FS_TRASH, Space.FS_TRUNCATED
_Counts = tuple[pb.Inode.State.ValueType, int, int, int, bool]


class QuotaError(NoSpaceError):
    """File systems have reached their share of etcd."""


class PendingError(UnavailableError):
    """The service repeats the request after its next measurement of etcd."""


def refusal(number: int, message: str = "") -> OSError:
    """An error for the caller."""
    return OSError(number, message or os.strerror(number))


def postponement(reason: str) -> UnavailableError:
    """An error after which the caller repeats its request, for as long as it takes."""
    return UnavailableError(reason)


def count(totals: pb.Totals, counts: _Counts, sign: int = 1) -> None:
    """Adds an inode to the totals, given its state, used, stored, cut_bytes and held."""
    state, used, stored, cut_bytes, held = counts
    if state == pb.Inode.LINKED:
        usage = totals.linked
    else:
        usage = totals.trashed if state == pb.Inode.TRASHED else totals.unlinked
    for one in (usage, totals.held) if held else (usage,):
        one.inodes += sign
        one.used += sign * used
        one.stored += sign * stored
    totals.cut += sign * cut_bytes


def is_directory(inode: pb.Inode) -> bool:
    return stat.S_ISDIR(inode.mode)


def _counts(inode: pb.Inode) -> _Counts:
    return inode.state, inode.used, inode.stored, inode.cut_bytes, inode.held


class Tree:
    """Keys are without the file system's prefix. Call `finish` at the end of a change."""

    def __init__(
        self, txn: Transaction, system: pb.FileSystem, now_ns: int = 0, session: int = 0
    ) -> None:
        self.txn = txn
        self.system = system
        self.session = session
        self.service_ns = time.time_ns()
        self.now_ns = now_ns or self.service_ns
        """By the caller's clock, so that its programs see consistent times."""
        self._prefix = u32(system.id)
        self._inodes: dict[int, pb.Inode] = {}
        self._counted: dict[int, _Counts] = {}
        self._totals: pb.Totals | None = None
        self._stored_totals = b""
        self._garbage: list[layout.Span] = []
        self._trims: list[layout.Span] = []

    @staticmethod
    def all_ready(txn: Transaction) -> list[Tree]:
        found = (pb.FileSystem.FromString(value) for _, value in txn.scan(Space.FS_SYSTEMS))
        return [Tree(txn, system) for system in found if system.state == pb.FileSystem.READY]

    def require_space(self) -> None:
        """For a change that makes the store grow. If the store is full, the change waits for the
        trash and for deletions, and raises NoSpaceError if there are none."""
        try:
            self.txn.require_space()
        except QuotaError:
            if any(tree.will_shrink() for tree in Tree.all_ready(self.txn)):
                raise PendingError("etcd is nearly full; freeing space") from None
            raise
        except NoSpaceError as error:
            if "folder" not in error.context:  # etcd is full, and takes no change at all
                raise
            try:
                self.txn.require_space(urgent=True)  # its file never shrinks, but has free pages
            except NoSpaceError:
                if any(tree.will_shrink() for tree in Tree.all_ready(self.txn)):
                    raise postponement("the metadata store is full; freeing space") from None
                raise

    def require_reserve(self) -> None:
        """For a change that adds little, and is only refused when etcd is about to be full."""
        try:
            self.txn.require_space(urgent=True)
        except NoSpaceError as error:
            if isinstance(error, QuotaError):
                raise

    def will_shrink(self) -> bool:
        """Whether the collector can remove records."""
        return bool(self.purgeable) or not all(map(self.is_empty, _REMOVABLE))

    @property
    def purgeable(self) -> int:
        """The number of inodes that are about to be purged."""
        return self.totals.unlinked.inodes - self.totals.held.inodes

    def is_empty(self, space: Space) -> bool:
        return next(self.scan(space, limit=1), None) is None

    def get(self, space: Space, key: bytes = b"") -> bytes | None:
        return self.txn.get(space, self._prefix + key)

    def put(self, space: Space, key: bytes, value: bytes = b"") -> None:
        self.txn.put(space, self._prefix + key, value)

    def delete(self, space: Space, key: bytes) -> None:
        self.txn.delete(space, self._prefix + key)

    def scan(
        self, space: Space, prefix: bytes = b"", after: bytes = b"", limit: int = -1
    ) -> Iterator[tuple[bytes, bytes]]:
        """`after` and the keys that it yields are without `prefix`."""
        base = self._prefix + prefix
        found = self.txn.scan(space, base, after=base + after if after else None, limit=limit)
        return ((key[len(base) :], value) for key, value in found)

    def save_system(self) -> None:
        self.txn.put(Space.FS_SYSTEMS, self.system.name.encode(), self.system.SerializeToString())

    @property
    def totals(self) -> pb.Totals:
        if self._totals is None:
            self._stored_totals = self.get(Space.FS_TOTALS) or b""
            self._totals = pb.Totals.FromString(self._stored_totals)
        return self._totals

    def find(self, number: int) -> pb.Inode | None:
        """The same object for each call, so that no change is lost."""
        if number not in self._inodes:
            if (value := self.get(Space.FS_INODES, u64(number))) is None:
                return None
            inode = self._inodes[number] = pb.Inode.FromString(value)
            self._counted[number] = _counts(inode)
        return self._inodes[number]

    def inode(self, number: int) -> pb.Inode:
        """Raises ESTALE if it is gone."""
        inode = self.find(number)
        if inode is None or inode.state == pb.Inode.PURGING:
            raise refusal(errno.ESTALE)
        return inode

    def save(self, inode: pb.Inode) -> pb.Inode:
        """Stores a new or changed inode, and returns it."""
        inode.version += 1
        self._count(inode.id, _counts(inode))
        self._inodes[inode.id] = inode
        self.put(Space.FS_INODES, u64(inode.id), inode.SerializeToString())
        return inode

    def remove(self, inode: pb.Inode) -> None:
        self._count(inode.id, None)
        del self._inodes[inode.id]
        self.delete(Space.FS_INODES, u64(inode.id))

    def _count(self, number: int, now: _Counts | None) -> None:
        before = self._counted.pop(number, None)
        if now is not None:
            self._counted[number] = now
        for sign, counts in ((-1, before), (1, now)) if before != now else ():
            if counts is not None:
                count(self.totals, counts, sign)

    def discard(self, spans: Sequence[layout.Span]) -> None:
        """Has slices deleted that no chunk needs any more."""
        self._garbage += spans

    def discard_again(self, spans: Sequence[layout.Span]) -> None:
        """As `discard`, for slices that have been discarded before."""
        self.totals.garbage += layout.size_of(spans)
        self._queue(spans, pb.Garbage(again=True))

    def abandon(self, spans: Sequence[layout.Span]) -> None:
        """Has everything deleted that was written to reserved addresses and not committed."""
        self._queue(spans, pb.Garbage(reserved=True))
        if self.system.stage_id:
            self._queue(spans, pb.Garbage(reserved=True), Space.FS_TRIMS)

    def enqueue(self, part: pb.Slice, chunk_key: bytes) -> None:
        """Has a staged slice moved to the objects."""
        self.put(Space.FS_STAGED, layout.queue_key(part), chunk_key)
        self.totals.staged += layout.padded(part.length)

    def dequeue(self, part: pb.Slice, *, trim: bool = True) -> None:
        """Takes a staged slice out of the queue, and has it removed from the stage."""
        self.delete(Space.FS_STAGED, layout.queue_key(part))
        self.totals.staged -= layout.padded(part.length)
        if trim:
            self._trims.append(layout.span_of(part))

    def add_garbage(
        self, garbage: pb.Garbage, delay_s: int, space: Space = Space.FS_GARBAGE
    ) -> None:
        key = u64(self.service_ns // 10**9 + delay_s) + os.urandom(8)
        self.put(space, key, garbage.SerializeToString())

    def _queue(
        self, spans: Sequence[layout.Span], kind: pb.Garbage, space: Space = Space.FS_GARBAGE
    ) -> None:
        for first in range(0, len(spans), GARBAGE_RANGES_MAX):
            some = spans[first : first + GARBAGE_RANGES_MAX]
            ranges = [pb.Range(start=start, end=end) for start, end in some]
            garbage = pb.Garbage(ranges=ranges, reserved=kind.reserved, again=kind.again)
            self.add_garbage(garbage, GARBAGE_DELAY_S, space)

    def finish(self) -> None:
        if self._garbage:
            self.totals.garbage += layout.size_of(self._garbage)
            self._queue(self._garbage, pb.Garbage())
        if self._trims:
            self.totals.trims += layout.size_of(self._trims)
            self._queue(layout.merged(self._trims), pb.Garbage(), Space.FS_TRIMS)
        if self._totals is not None and self._totals.SerializeToString() != self._stored_totals:
            self.put(Space.FS_TOTALS, b"", self._totals.SerializeToString())
