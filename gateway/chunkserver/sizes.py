# SPDX-License-Identifier: BSD-3-Clause
"""Measures the disk space of each replica. The MDS places and balances replicas by it."""

import contextlib
import logging
import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

lazy from gateway.chunkserver.engine_api import Copyset

log = logging.getLogger("gateway.chunkserver")

SHARE = 0.01
"""The part of the time that measuring may take."""
SLICE_S = 0.05
"""The longest time that one call of ``measure`` takes, apart from its last system call."""
SETTLE_S = 5.0
"""After a write, the files of a replica can still grow for about this long."""
REFRESH_S = 600.0
"""An idle replica is measured again after this time, because checkpoints also change its files."""
_STAT_BLOCK = 512

Key = tuple[int, int, int]
"""Pool, copyset and member."""


@dataclass(frozen=True, slots=True)
class _Size:
    stored_bytes: int
    applied_index: int
    measured_s: float
    changed_s: float
    """When the size or the applied index was last seen to differ."""


class Sizes:
    """The allocated bytes of the chunk files of each replica, a few seconds old.

    A disk can hold a million files, so they are read a slice at a time, and only for replicas that
    change. ``measure`` blocks and takes one call at a time; ``of`` may be called from any thread.
    """

    def __init__(self, folder: Path, now_s: Callable[[], float] = time.monotonic) -> None:
        self._chunks = folder / "chunks"
        self._now_s = now_s
        self._sizes: dict[Key, _Size] = {}
        self._scans: dict[bool, Iterator[None]] = {}
        self._due_s = 0.0

    def of(self, copyset: Copyset) -> int | None:
        """Returns the bytes of a replica, or None if it has not been measured yet."""
        size = self._sizes.get(_key(copyset))
        return size.stored_bytes if size is not None else None

    def measure(self, copysets: Sequence[Copyset]) -> None:
        """Continues measuring; `copysets` are all replicas of this chunkserver."""
        began_s = self._now_s()
        if began_s < self._due_s:
            return
        present = set(map(_key, copysets))
        self._sizes = {key: size for key, size in self._sizes.items() if key in present}
        # Replicas that are being copied have their own scan: their size is the copy's progress.
        for copying, limit_s in ((True, SLICE_S / 2), (False, SLICE_S)):
            some = [c for c in copysets if c.incomplete == copying]
            scan = self._scans.pop(copying, None) or self._scan(some)
            if any(self._now_s() - began_s >= limit_s for _ in scan):
                self._scans[copying] = scan
        # Nothing is placed correctly before the first measurement, which therefore does not pause.
        if len(self._sizes) >= len(present):
            self._due_s = began_s + (self._now_s() - began_s) / SHARE

    def _scan(self, copysets: Sequence[Copyset]) -> Iterator[None]:
        """Measures those that may have changed, new ones first. Yields after each file."""
        for copyset in sorted(copysets, key=lambda c: _key(c) in self._sizes):
            before, now_s = self._sizes.get(_key(copyset)), self._now_s()
            if before is not None and not _is_stale(before, copyset, now_s):
                continue
            stored = 0
            try:
                for allocated in _allocated(self._chunks / f"{copyset.pool}-{copyset.copyset}"):
                    stored += allocated
                    yield
            except OSError as error:  # the replica was deleted, or the engine reports the disk
                log.debug("cannot measure copyset %d-%d: %s", copyset.pool, copyset.copyset, error)
                continue
            seen = (stored, copyset.applied_index)
            if before is not None and seen == (before.stored_bytes, before.applied_index):
                self._sizes[_key(copyset)] = _Size(*seen, now_s, before.changed_s)
            else:
                self._sizes[_key(copyset)] = _Size(*seen, now_s, now_s)


def _key(copyset: Copyset) -> Key:
    return copyset.pool, copyset.copyset, copyset.member


def _is_stale(size: _Size, copyset: Copyset, now_s: float) -> bool:
    return (
        copyset.incomplete
        or copyset.applied_index != size.applied_index
        or size.measured_s - size.changed_s < SETTLE_S
        or now_s - size.measured_s >= REFRESH_S
    )


def _allocated(directory: Path) -> Iterator[int]:
    """The bytes of each chunk file. The directory is closed before the first one is returned."""
    with os.scandir(directory) as entries:
        paths = [entry.path for entry in entries if entry.name.startswith(("chunk_", "copy_"))]
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            yield os.lstat(path).st_blocks * _STAT_BLOCK
