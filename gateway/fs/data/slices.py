# SPDX-License-Identifier: BSD-3-Clause
"""Writes and reads slices with their checksums, whatever the back end is.

The checksums are in the metadata. So a slice that was deleted, and reads as zeros, is never taken
for data.
"""

import contextlib
from collections.abc import Iterable
from functools import partial

from gateway.base.session import Session
from gateway.base.timeouts import STORE_TIMEOUT
from gateway.core import page_checksums
from gateway.errors import NotFoundError
from gateway.fs.data import volume
from gateway.fs.data.backend import Backend, Bytes, DamagedError
from gateway.fs.layout import PAGE, Span
from gateway.fs.report import stage_of
from gateway.proto import fs_pb2 as pb
lazy from gateway.fs.data.objects import ObjectBackend

TIMEOUT_S = float(STORE_TIMEOUT)


class Slices:
    """The data of one file system."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.stage: Slices | None = None

    @staticmethod
    def open(
        cluster: Session,
        system: pb.FileSystem,
        *,
        timeout_s: float = TIMEOUT_S,
        read_only: bool = False,
        lazy: bool = False,
    ) -> Slices:
        """`timeout_s` is how long IO waits for an unreachable cluster. With `lazy`, the objects
        need not be reachable yet."""
        if system.data:
            return Slices(ObjectBackend(system, cluster, lazy=lazy))
        return Slices(
            volume.VolumeBackend(cluster, system, read_only=read_only, timeout_s=timeout_s)
        )

    def open_stage(self, cluster: Session, system: pb.FileSystem, *, read_only: bool) -> None:
        """Makes staged slices readable. If the volume is gone, they count as damaged."""
        if self.stage is not None:
            self.stage.close()
            self.stage = None
        if system.stage_id:
            with contextlib.suppress(NotFoundError):
                self.stage = Slices.open(cluster, stage_of(system), read_only=read_only)

    def close(self) -> None:
        if self.stage is not None:
            self.stage.close()
        self.backend.close()

    def read(self, part: pb.Slice, offset: int, length: int) -> memoryview:
        """Raises DamagedError rather than returning wrong data."""
        if part.staged_s and self.stage is not None:
            with contextlib.suppress(DamagedError):  # it may have become an object
                return self.stage.read(part, offset, length)
        start, end = pages_of(part, offset, length)
        is_right = partial(matches, part, start=start, end=end)
        data = self.backend.read(part.address, start, end, is_right)
        return memoryview(data)[offset - start : offset - start + length]

    def reclaim(self, garbage: Iterable[pb.Garbage]) -> None:
        doomed: list[Span] = []
        for one in garbage:
            for span in ((found.start, found.end) for found in one.ranges):
                doomed += self.backend.stored(span) if one.reserved else [span]
        self.backend.delete(doomed)


def pages_of(part: pb.Slice, offset: int, length: int) -> Span:
    """The smallest part of the slice that has these bytes and can be verified."""
    return offset - offset % PAGE, min(part.length, -(-(offset + length) // PAGE) * PAGE)


def matches(part: pb.Slice, data: Bytes, start: int, end: int) -> bool:
    """Whether `data` is the slice's content between two page boundaries, or up to its end."""
    expected = part.checksums[4 * (start // PAGE) : 4 * -(-end // PAGE)]
    return len(data) == end - start and page_checksums(data, PAGE) == expected
