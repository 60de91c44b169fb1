# SPDX-License-Identifier: BSD-3-Clause
"""A mount's open files, and the attributes that it has seen lately."""

import asyncio
import math
import os
import time
from collections import OrderedDict
from dataclasses import dataclass
from typing import NamedTuple

from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.pages import Reply
from gateway.fs.client.reader import Reader
from gateway.fs.client.session import EndedError, now_s
from gateway.fs.client.writer import Outcome, Shared, Writer
from gateway.proto import fs_pb2 as pb

IDLE_S = 1.0
UNWRITTEN_S = 5.0
"""A file's writes are committed after the first time without another, or else after the second."""
RECENT_MAX = 10_000


class Stat(NamedTuple):
    """An inode with the effect of this mount's uncommitted writes."""

    inode: pb.Inode
    valid_s: float
    """How long the kernel may cache it."""


class File:
    """All handles of an inode share it."""

    def __init__(self, shared: Shared, number: int) -> None:
        self.number = number
        self.users = 0
        self.parent = 0
        """The node of the directory in which it was opened, if that is known."""
        self.readers = 0
        """The handles that can read, or are about to. Each can map the kernel's pages."""
        self.cached_readers = 0
        """Those of them that do not bypass the pages."""
        self.writers = 0
        """The handles that can write."""
        self.has_lost_handle = False
        """The kernel must ask before each read, or such a handle could read its pages."""
        self.has_old_pages = False
        """Mappings may have changed its pages during a session that has ended."""
        self.is_unconfirmed = False
        """The kernel must not learn of the writer's data before it is committed."""
        self.unapplied: Reply | None = None
        """The kernel's size must not be raised before it has taken this one."""
        self.maps = ChunkMaps(shared.session, number)
        self.writer = Writer(shared, self.maps)
        self.reader = Reader(shared.storage, self.maps, self.writer)
        self.order = asyncio.Lock()
        """Held to write, and to give up the turn to append."""
        self.writing = 0
        """The kernel's write requests in progress."""
        self.replied_s = 0.0
        """When the last one ended."""

    @property
    def inode(self) -> pb.Inode:
        return self.maps.inode

    @property
    def has_other_writer(self) -> bool:
        """Whether it has several handles, and one of them can write."""
        return self.users > 1 and self.writers > 0

    @property
    def size(self) -> int:
        return self.inode.size if self.is_unconfirmed else self.reader.size


@dataclass(eq=False, kw_only=True)
class Handle(Outcome):
    """An open file description."""

    file: File
    access: int
    """O_RDONLY, O_WRONLY or O_RDWR."""
    is_direct: bool
    """It bypasses the kernel's pages, where an append would be put at an outdated offset."""
    opened_s: float

    def check(self) -> None:
        if self.is_lost:
            raise EndedError

    def count(self, change: int) -> None:
        """Adds it to the readers and writers of its file, or takes it away."""
        if self.access != os.O_RDONLY:
            self.file.writers += change
        if self.access != os.O_WRONLY:
            self.file.readers += change
            self.file.cached_readers += 0 if self.is_direct else change


class Files:
    """`cache_s` is how long attributes count as current. Times are those of `now_s`."""

    def __init__(self, shared: Shared, cache_s: float) -> None:
        self.open: dict[int, File] = {}
        self.shared = shared
        self.cache_s = cache_s
        self._recent: OrderedDict[int, tuple[pb.Inode, float]] = OrderedDict()
        self._doubted_s = -math.inf

    def acquire(self, number: int) -> File:
        """Call this before asking the service, so that each later renewal reports the file."""
        if number not in self.open:
            self.open[number] = File(self.shared, number)
        self.open[number].users += 1
        return self.open[number]

    def release(self, file: File) -> None:
        """A file stays open until its data is committed."""
        file.users -= 1
        self._retire(file)

    def write_back(self) -> None:
        """Begins to commit writes that have waited for long, or whose room is running out."""
        present_s, is_short = time.monotonic(), not self.shared.fits(0)
        for file in list(self.open.values()):
            writer = file.writer
            due_s = min(writer.written_s + IDLE_S, writer.open_since_s + UNWRITTEN_S)
            if is_short or present_s > due_s:
                writer.seal_all()
            self._retire(file)

    async def flush_all(self) -> None:
        """Errors are left to the handles."""
        if self.shared.held:
            writers = [file.writer for file in self.open.values() if file.writer.held]
            await asyncio.gather(*(writer.flush() for writer in writers))

    def keep(self, inode: pb.Inode, asked_s: float) -> tuple[pb.Inode, float]:
        """Takes an inode from the reply to a request that was sent at `asked_s`. Replies can arrive
        out of order, so it returns the newest one, with its time."""
        known, known_s = self._recent.pop(inode.id, (inode, asked_s))
        newest = known if known.version > inode.version else inode, max(asked_s, known_s)
        self._recent[inode.id] = newest
        if len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)
        return newest

    def learn(self, inode: pb.Inode, asked_s: float) -> Stat:
        """As `keep`."""
        return self._describe(*self.keep(inode, asked_s))

    def recent(self, number: int) -> Stat | None:
        """The attributes, if they still count as current."""
        known = self._recent.get(number)
        if known is None or known[1] < self._doubted_s:
            return None
        found = self._describe(*known)
        return found if found.valid_s > 0 else None

    def doubt(self, asked_s: float) -> None:
        """Attributes from before this time no longer count as current."""
        self._doubted_s = max(self._doubted_s, asked_s)

    def _retire(self, file: File) -> None:
        if not file.users:
            if file.writer.held and file.inode.state == pb.Inode.UNLINKED:
                file.writer.discard()
            file.writer.seal_all()
            if file.writer.is_interrupted or self.shared.storage.remote.problem is not None:
                file.writer.abandon()
            if not file.writer.held:
                del self.open[file.number]
                if file.maps.inode.version:  # a reply in flight may be older than the last commit
                    self.keep(file.maps.inode, -math.inf)

    def _describe(self, inode: pb.Inode, asked_s: float) -> Stat:
        valid_s = max(0.0, asked_s + self.cache_s - now_s())
        if (file := self.open.get(inode.id)) is None:
            return Stat(inode, valid_s)
        valid_s *= not file.has_lost_handle
        file.maps.learn(inode)
        file.writer.follow_truncations()
        committed, writer = file.maps.inode, file.writer
        if not writer.held or file.is_unconfirmed:
            return Stat(committed, valid_s)
        inode = pb.Inode()
        inode.CopyFrom(committed)
        inode.size, inode.mtime_ns = file.reader.size, writer.mtime_ns
        inode.used = min(inode.size, inode.used + writer.held)
        inode.ctime_ns = max(inode.ctime_ns, writer.mtime_ns)
        for name, value in writer.attributes.items():
            setattr(inode, name, value)
        return Stat(inode, valid_s)
