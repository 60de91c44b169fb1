# SPDX-License-Identifier: BSD-3-Clause
"""Writes and reads slices with their checksums, whatever the back end is.

The checksums are in the metadata. So a slice that was deleted, and reads as zeros, is never taken
for data.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable

from gateway.base.session import Session
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.core import page_checksums
from gateway.fs.data import volume
from gateway.fs.data.backend import Backend, Bytes, DamagedError
from gateway.fs.data.cache import DiskCache
from gateway.fs.layout import BLOCK, PAGE, Span
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

FETCH_LOCKS = 61
TIMEOUT_S = float(STORE_TIMEOUT)


class Slices:
    """The data of one file system."""

    def __init__(self, backend: Backend, cache: DiskCache | None = None) -> None:
        self.backend = backend
        self.cache = cache
        self.cache_hits = self.cache_misses = 0
        self._fetching = [threading.Lock() for _ in range(FETCH_LOCKS)]

    @staticmethod
    def open(
        cluster: Session,
        system: pb.FileSystem,
        *,
        timeout_s: float = TIMEOUT_S,
        read_only: bool = False,
    ) -> Slices:
        """`timeout_s` is how long IO waits for an unreachable cluster."""
        if system.data:
            from gateway.fs.data.objects import ObjectBackend  # noqa: PLC0415 - slow import

            return Slices(ObjectBackend(system))
        return Slices(
            volume.VolumeBackend(cluster, system, read_only=read_only, timeout_s=timeout_s)
        )

    def close(self) -> None:
        self.backend.close()
        if self.cache is not None:
            self.cache.close()

    def write(self, address: int, data: Bytes) -> pb.Slice:
        """Returns the durable slice, without pieces."""
        checksums = page_checksums(data, PAGE)
        self.backend.write(address, data)
        return pb.Slice(address=address, length=len(data), checksums=checksums)

    def read(self, part: pb.Slice, offset: int, length: int) -> memoryview:
        """Raises DamagedError rather than returning wrong data."""
        start, end = offset - offset % PAGE, min(part.length, -(-(offset + length) // PAGE) * PAGE)
        if self.cache is None:
            data = self._fetch(part, start, end)
        else:
            data = self._cached(self.cache, part, start, end)
        return memoryview(data)[offset - start : offset - start + length]

    def reclaim(self, garbage: Iterable[pb.Garbage]) -> None:
        doomed: list[Span] = []
        for one in garbage:
            for span in ((found.start, found.end) for found in one.ranges):
                doomed += self.backend.stored(span) if one.reserved else [span]
        self.backend.delete(doomed)
        if self.cache is not None:
            for address, _ in doomed:
                self.cache.discard(address)

    def _fetch(self, part: pb.Slice, start: int, end: int) -> Bytes:
        data = self.backend.read(part.address, start, end)
        if not matches(part, data, start, end):
            raise DamagedError(f"the slice at address {part.address:#x} has a wrong checksum")
        return data

    def _cached(self, cache: DiskCache, part: pb.Slice, start: int, end: int) -> Bytes:
        with self._fetching[part.address // BLOCK % FETCH_LOCKS]:  # one download for all readers
            if (data := cache.read(part.address, start, end)) is not None:
                if matches(part, data, start, end):
                    self.cache_hits += 1
                    return data
                log.warning("discarding the damaged cache entry %013x", part.address)
                cache.discard(part.address)
            self.cache_misses += 1
            whole = self._fetch(part, 0, part.length)
            cache.put(part.address, whole)
        return memoryview(whole)[start:end]


def matches(part: pb.Slice, data: Bytes, start: int, end: int) -> bool:
    """Whether `data` is the slice's content between two page boundaries, or up to its end."""
    expected = part.checksums[4 * (start // PAGE) : 4 * -(-end // PAGE)]
    return len(data) == end - start and page_checksums(data, PAGE) == expected
