# SPDX-License-Identifier: BSD-3-Clause
"""The writes to one chunk that become one slice."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from gateway.fs.data.backend import Bytes
from gateway.fs.layout import BLOCK, CHUNK, Span
from gateway.proto import fs_pb2 as pb

RUNS_MAX = CHUNK // BLOCK
RUN_OVERHEAD = 200
"""Bytes of memory for each run."""


class Buffer:
    """Runs of bytes that neither overlap nor touch, in order."""

    def __init__(self) -> None:
        self._starts: list[int] = []
        self._runs: list[bytearray] = []
        self.length = 0
        self.batch = pb.Batch()

    @property
    def memory(self) -> int:
        return self.length + RUN_OVERHEAD * len(self._runs)

    @property
    def is_complete(self) -> bool:
        """Whether it should be stored now: a sequential writer has left the chunk."""
        return len(self._runs) >= RUNS_MAX or self.length == CHUNK - self._starts[0] > CHUNK // 4

    def write(self, position: int, data: Bytes) -> None:
        starts, runs, end = self._starts, self._runs, position + len(data)
        first, after = bisect_left(starts, position), bisect_right(starts, end)
        if first and starts[first - 1] + len(runs[first - 1]) >= position:
            first -= 1
        self.length -= sum(map(len, runs[first:after]))
        is_inside = first < after and starts[first] <= position
        start, run = (starts[first], runs[first]) if is_inside else (position, bytearray())
        tail = runs[after - 1][end - starts[after - 1] :] if after - first > is_inside else b""
        if position - start == len(run):
            run += data
        else:
            run[position - start : end - start] = data
        run += tail
        starts[first:after], runs[first:after] = [start], [run]
        self.length += len(run)

    def read(self, start: int, end: int) -> Iterator[tuple[int, bytearray]]:
        """Copies of what it has between two positions, each with its position."""
        first = max(0, bisect_right(self._starts, start) - 1)
        for index in range(first, bisect_left(self._starts, end)):
            position, run = self._starts[index], self._runs[index]
            if part := run[max(0, start - position) : end - position]:
                yield max(start, position), part

    def spans(self) -> list[Span]:
        return [(at, at + len(run)) for at, run in zip(self._starts, self._runs, strict=True)]

    def content(self) -> Bytes:
        """The runs, one after the other. The buffer must not be written afterwards."""
        return self._runs[0] if len(self._runs) == 1 else b"".join(self._runs)
