# SPDX-License-Identifier: BSD-3-Clause
"""A mount's open files, and the attributes that it has seen lately."""

from __future__ import annotations

import errno
import logging
import math
import time
from collections import OrderedDict
from typing import NamedTuple

from gateway.fs.client.chunks import ChunkMaps
from gateway.fs.client.reader import Reader
from gateway.fs.client.session import MountSession
from gateway.fs.client.storage import Storage
from gateway.fs.client.writer import Memory, Writer
from gateway.fs.data.backend import Bytes
from gateway.fs.layout import FILE_MAX
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

UNWRITTEN_MAX = 64 << 20
UNWRITTEN_S = 5.0
RECENT_MAX = 10_000


class Stat(NamedTuple):
    """An inode with the effect of this mount's uncommitted writes."""

    inode: pb.Inode
    size: int
    used: int
    mtime_ns: int
    ctime_ns: int
    valid_s: float
    """How long the kernel may cache it."""


class File:
    """All handles of an inode share it."""

    def __init__(
        self, session: MountSession, storage: Storage, memory: Memory, number: int
    ) -> None:
        self.handles = 0
        self.maps = ChunkMaps(session, number)
        self.writer = Writer(session, storage, self.maps, memory)
        self.reader = Reader(storage, self.maps, self.writer)


class Files:
    """`cache_s` is how long attributes count as current."""

    def __init__(self, session: MountSession, storage: Storage, cache_s: float) -> None:
        self.open: dict[int, File] = {}
        self.memory = Memory()
        self.cache_s = cache_s
        self._session = session
        self._storage = storage
        self._recent: OrderedDict[int, tuple[pb.Inode, float]] = OrderedDict()

    def acquire(self, number: int) -> File:
        """Call this before asking the service, so that each later renewal reports the file."""
        if number not in self.open:
            self.open[number] = File(self._session, self._storage, self.memory, number)
        self.open[number].handles += 1
        return self.open[number]

    async def release(self, number: int) -> None:
        """After its last handle, a file's data is committed, or else dropped."""
        file = self.open[number]
        try:
            while file.handles == 1 and file.writer.held:
                await file.writer.flush()
        except OSError as error:
            if file.handles == 1:
                log.error("dropping the unwritten data of inode %d: %s", number, error.strerror)
                await file.writer.discard()
        file.handles -= 1
        if not file.handles:
            del self.open[number]
            if file.maps.inode.version:  # a reply in flight may be older than the last commit
                self.learn(file.maps.inode, -math.inf)

    async def write(self, file: File, offset: int, data: Bytes) -> None:
        """Waits while the mount holds too much. Reports a failure of earlier writes."""
        if offset + len(data) > FILE_MAX:
            raise OSError(errno.EFBIG, "the file would be too large")
        await self._session.ensure()
        if file.writer.error is not None:
            await file.writer.flush()
        while self.memory.held > UNWRITTEN_MAX:
            writers = (one.writer for one in self.open.values())
            await max(writers, key=lambda writer: writer.held).relieve()
        file.writer.write(offset, data)

    def write_back(self) -> None:
        """Begins to commit writes that have waited for long."""
        for file in self.open.values():
            if file.writer.open_since_s < time.monotonic() - UNWRITTEN_S:
                file.writer.seal_all()

    def learn(self, inode: pb.Inode, asked_s: float) -> Stat:
        """Takes an inode from the reply to a request that was sent at `asked_s`."""
        known, known_s = self._recent.pop(inode.id, (inode, asked_s))
        inode = known if known.version > inode.version else inode
        self._recent[inode.id] = inode, max(asked_s, known_s)
        if len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)
        return self.describe(inode, max(asked_s, known_s))

    def recent(self, number: int) -> Stat | None:
        """The attributes, if they still count as current."""
        known = self._recent.get(number)
        found = known and self.describe(*known)
        return found if found and found.valid_s > 0 else None

    def describe(self, inode: pb.Inode, asked_s: float) -> Stat:
        """As `learn`, but it does not keep the inode."""
        valid_s = max(0.0, asked_s + self.cache_s - time.monotonic())
        if (file := self.open.get(inode.id)) is not None:
            file.maps.learn(inode)
            inode, writer = file.maps.inode, file.writer
            if writer.held:
                changed_ns, used = max(inode.ctime_ns, writer.mtime_ns), inode.used + writer.held
                size = file.reader.size
                return Stat(inode, size, min(size, used), writer.mtime_ns, changed_ns, valid_s)
        return Stat(inode, inode.size, inode.used, inode.mtime_ns, inode.ctime_ns, valid_s)
