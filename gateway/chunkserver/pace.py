# SPDX-License-Identifier: BSD-3-Clause
"""Finds out whether this chunkserver's disk is slow, by timing small writes (decision 113).

The log's own writes cannot tell: they queue behind the clients' load, and an idle disk has none.
Time is counted in checks, so that a pause of this process does not count against its disk.
"""

import asyncio
import contextlib
import itertools
import logging
import os
import resource
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from gateway.proto import cluster_pb2 as cl

log = logging.getLogger("gateway.chunkserver")

FILE = "probe"
CHECK_S = 0.5
REST_CHECKS = (1, 6)
"""Between the probes of a quick disk, in turn. A disk that stalls periodically releases a probe at
the end of a stall, so with long rests alone, each probe could meet only the end of the next one."""
LATE_CHECKS = 2
"""A probe that is pending at so many checks is late, and all of them count against the disk."""
SLOW_SCORE = 20
BUSY_BYTES_PER_S = 16 << 20
"""A disk that takes so much is busy, and its late probes do not count."""
BUSY_WINDOW_S = 5.0
_BLOCK, _SECTOR = 4096, 512


class Pace:
    """The verdict. Late probes raise a score, and each timely one lowers it by one. Pure."""

    def __init__(self) -> None:
        self.value: cl.DiskPace.ValueType = cl.PACE_DOUBTFUL
        self._score = self._pending = 0
        self._written: deque[tuple[float, int]] = deque()

    def check(self, now_s: float, written_bytes: int, *, is_pending: bool) -> None:
        """Takes in one check of a probe, and the bytes that the process has written in all."""
        checks = self._pending = self._pending + is_pending
        is_busy = self._rate(now_s, written_bytes) >= BUSY_BYTES_PER_S
        is_slow = self.value == cl.PACE_SLOW
        if not is_pending:
            self._pending = 0
        if is_busy and not is_slow:  # the page cache takes a copy quickly on a slow disk too
            self._score = max(0, self._score - 1)
        elif checks < LATE_CHECKS:
            if is_pending:
                return
            self._score = max(0, self._score - 1)
        elif is_pending:
            self._score = min(SLOW_SCORE, self._score + (checks if checks == LATE_CHECKS else 1))
        if not self._score:
            self.value = cl.PACE_QUICK
        else:
            self.value = cl.PACE_SLOW if is_slow or self._score == SLOW_SCORE else cl.PACE_DOUBTFUL

    def _rate(self, now_s: float, written_bytes: int) -> float:
        samples = self._written
        samples.append((now_s, written_bytes))
        while len(samples) > 1 and now_s - samples[1][0] >= BUSY_WINDOW_S:
            samples.popleft()
        return (written_bytes - samples[0][1]) / max(BUSY_WINDOW_S, now_s - samples[0][0])


class Probes:
    """Probes while `is_wanted` says so, or the disk is slow. `wake` sends a heartbeat soon."""

    def __init__(
        self, folder: Path, is_wanted: Callable[[], bool], wake: Callable[[], None]
    ) -> None:
        self._path, self._is_wanted, self._wake = folder / FILE, is_wanted, wake
        self.pace = Pace()

    async def run(self) -> None:
        """Runs until it is cancelled."""
        for rest_checks in itertools.cycle(REST_CHECKS):
            if self._is_wanted() or self.pace.value == cl.PACE_SLOW:
                await self._probe()
            is_quick = self.pace.value == cl.PACE_QUICK
            await asyncio.sleep(CHECK_S * (rest_checks if is_quick else 1))

    async def _probe(self) -> None:
        probe = asyncio.get_running_loop().run_in_executor(None, self._write)
        is_pending = True
        while is_pending:
            await asyncio.wait([probe], timeout=CHECK_S)
            before, is_pending = self.pace.value, not probe.done()
            written = resource.getrusage(resource.RUSAGE_SELF).ru_oublock * _SECTOR
            self.pace.check(time.monotonic(), written, is_pending=is_pending)
            if self.pace.value != before:
                self._tell(before)

    def _write(self) -> None:
        with contextlib.suppress(OSError):  # the engine reports a full or failed disk
            file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_DSYNC, 0o600)
            try:
                os.pwrite(file, os.urandom(_BLOCK), 0)
            finally:
                os.close(file)

    def _tell(self, before: cl.DiskPace.ValueType) -> None:
        if self.pace.value == cl.PACE_SLOW:
            log.warning("slow disk: small writes keep taking more than a second")
        elif before == cl.PACE_SLOW:
            log.info("the disk is no longer slow")
        self._wake()
