# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the file systems from filling etcd, which would then refuse even to delete a file.

Each change takes space until etcd's history is compacted, and etcd reports its size late. So the
service adds what it has written to the last measurement, and requests wait for the next one when
that estimate passes a limit. Only a measurement after a compaction refuses anything.
"""

import asyncio
import contextlib
import logging
import math
import time
from dataclasses import dataclass

from gateway.errors import CopygateError
from gateway.fs.service.etcd_meter import Meter, Size
from gateway.fs.service.tree import PendingError, QuotaError
from gateway.health.filesystems import ETCD_HINT
from gateway.mds.store import Space
from gateway.mds.store.journal import Writes
from gateway.proto.daemons_pb2 import EtcdSpace

log = logging.getLogger("gateway.fs")

# Shares of the usable part of the quota.
HIGH = 0.7
"""From here on, the history is dropped early."""
LIMIT = 0.8
"""From here on, file systems cannot grow."""
STEP = 0.02
"""So much can be written between two measurements, however full etcd is."""
CEILING = 0.88
"""From here on, the trash and the locks cannot grow either."""
FILE_HIGH, FILE_MAX = 0.9, 0.95
"""etcd applies its quota to the size of its file, which only a defragmentation shrinks."""

KEY_BYTES = 100
"""What etcd stores with each key: our prefix, revisions, and the header in its page."""
SLACK = 2
"""etcd's pages can be half empty."""
FILE_BYTES = 800
"""What a small file takes."""
PERIOD_S = 2.0
WARN_S = 600.0
COMPACT_S = 60.0
"""Near the limit, the history of etcd's other users is dropped this often."""
_OF_FILES = {Space.FS_INODES, Space.FS_CHUNKS, Space.FS_XATTRS}


@dataclass(frozen=True, slots=True)
class _Progress:
    """What the service has done since its start."""

    written: int = 0
    deleted: int = 0
    """Records of files."""


class EtcdQuota:
    """`count` and `require` are called on the store's thread, and the rest on the event loop."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._now = self._compacted = self._defragmented = _Progress()
        self._last: tuple[Size, _Progress] | None = None
        """The last measurement, and what it includes."""
        self._compacted_s = self._warned_s = -math.inf
        self._packed_bytes = 0
        self._problem = ""
        self._wanted, self._measured = asyncio.Event(), asyncio.Event()

    def count(self, writes: Writes) -> None:
        """Is told of each commit."""
        size, deleted = KEY_BYTES, 0
        for (space, key), value in writes.items():
            size += KEY_BYTES + len(key) + len(value or b"")
            deleted += value is None and space in _OF_FILES
        self._now = _Progress(self._now.written + SLACK * size, self._now.deleted + deleted)

    def require(self, *, urgent: bool) -> None:
        """As Transaction.require_space. Unless `urgent`, it can also raise PendingError."""
        if (last := self._last) is None:
            if urgent:
                return
            raise PendingError("etcd has not been measured yet")
        size, included = last
        if urgent:
            if _is_full(size, CEILING):
                raise QuotaError("etcd is nearly full", hint=ETCD_HINT)
        elif _is_full(size) and self._now.deleted == included.deleted:
            raise QuotaError("etcd is nearly full", hint=ETCD_HINT)
        elif _is_full(size) or self._may_exceed(LIMIT + STEP):
            raise PendingError("waiting for space in etcd")

    @property
    def is_behind(self) -> bool:
        """Whether all changes must wait for a measurement, because of their history."""
        return self._may_exceed(CEILING)

    @property
    def has_overflowed(self) -> bool:
        """Whether etcd is out of space all the same. The election then frees what it can."""
        return self._meter.lacks_space

    async def measurement(self) -> None:
        """Asks for one, and waits for a while."""
        self._wanted.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PERIOD_S):
                await self._measured.wait()

    async def pace(self) -> None:
        """Is called before each change in the background."""
        while self.is_behind:
            await self.measurement()

    def excess_files(self) -> int:
        """So many files should leave the trash."""
        if self._last is None or self._last[0].used < LIMIT * self._last[0].usable:
            return 0
        size, included = self._last
        files = math.ceil((size.used - (LIMIT - STEP) * size.usable) / FILE_BYTES)
        return max(0, files - (self._now.deleted - included.deleted))

    def describe(self) -> EtcdSpace | None:
        if self._last is None:
            return None
        size, problem = self._last[0], self._problem or self._meter.problem
        return EtcdSpace(
            used=size.used,
            quota=size.quota,
            limit=int(LIMIT * size.usable),
            full=_is_full(size),
            problem=problem,
        )

    async def run(self) -> None:
        """For one term."""
        try:
            while True:
                self._wanted.clear()
                await self.update()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(PERIOD_S):
                        await self._wanted.wait()
        finally:
            self._last = None

    async def update(self) -> None:
        """Measures etcd, and near its limit first frees what can be freed."""
        problem, included = "", self._now
        size = await self._meter.measure()
        try:
            if size is not None and self._needs_compaction(size):
                self._compacted, self._compacted_s = included, time.monotonic()
                await self._meter.compact()
                size, included = await self._measure_again(included)
            if size is not None and self._needs_defragmentation(size):
                self._defragmented = included
                await self._meter.defragment()
                size, included = await self._measure_again(included)
                self._packed_bytes = size.file if size else 0
        except CopygateError as error:
            problem = f"cannot drop its history: {error.message}"
        if size is None:
            size, problem = self._guess(included), "no member reports its size"
        self._last, self._problem = (size, included), problem
        if _is_full(size) and time.monotonic() - self._warned_s >= WARN_S:
            self._warned_s = time.monotonic()
            log.warning("etcd is nearly full, so file systems cannot grow; %s", ETCD_HINT)
        self._measured.set()
        self._measured = asyncio.Event()

    async def _measure_again(self, included: _Progress) -> tuple[Size | None, _Progress]:
        """Later deletions have freed nothing yet."""
        included = _Progress(self._now.written, included.deleted)
        return await self._meter.measure(), included

    def _guess(self, now: _Progress) -> Size:
        size, included = self._last or (Size(0, 0, self._meter.quota), now)
        more = (now.written - included.written) // SLACK
        return Size(size.used + more, size.file, size.quota)

    def _may_exceed(self, share: float) -> bool:
        if (last := self._last) is None:
            return False
        size, more = last[0], self._now.written - last[1].written
        estimate = Size(size.used + more, size.file + more, size.quota)
        return more >= STEP * size.usable and _is_full(estimate, share)

    def _needs_compaction(self, size: Size) -> bool:
        now, before = self._now, self._compacted
        if size.used < HIGH * size.usable and size.file < FILE_HIGH * size.usable:
            return False
        was_full = self._last is not None and _is_full(self._last[0])
        return (
            now.written - before.written >= STEP * size.usable
            or time.monotonic() - self._compacted_s >= COMPACT_S
            or (_is_full(size) and (not was_full or now.deleted > before.deleted))
        )

    def _needs_defragmentation(self, size: Size) -> bool:
        """It blocks each member for a while, so it is the last resort. Scattered deletions leave
        holes in pages that etcd does not fill again."""
        step = STEP * size.usable
        if size.file >= max(FILE_HIGH * size.usable, size.used + step):
            return size.file != self._packed_bytes
        holes = (self._now.deleted - self._defragmented.deleted) * FILE_BYTES // 2
        return _is_full(size) and holes >= step


def _is_full(size: Size, share: float = LIMIT) -> bool:
    return size.used >= share * size.usable or size.file >= FILE_MAX * size.usable
