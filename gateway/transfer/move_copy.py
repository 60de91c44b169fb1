# SPDX-License-Identifier: BSD-3-Clause
"""One pass of a volume move: makes the copy equal to a snapshot of the volume, or to the volume."""

import contextlib
from collections.abc import Generator
from typing import NamedTuple

from gateway.backup.layout import intersection, union
from gateway.backup.turns import Turns
from gateway.base.streams import Rate, parallel
from gateway.transfer.rollback import write_differences
from gateway.transfer.steps import Step, Steps
from gateway.volumes import scanning
lazy from gateway.base.progress import Monitor
lazy from gateway.core import Volume

STREAMS = 16


class Pass(NamedTuple):
    """What is known before a pass. Snapshots are given by their numbers, which both volumes use."""

    base: int | None
    """The snapshot since which changes are copied. None: everything is."""
    start: int = 0
    """The offset up to which an interrupted pass has come."""


def plan(source: Volume, copy: Volume | None, known: Pass, monitor: Monitor) -> Steps:
    """The ranges in which the copy may differ from the source, in order.

    Without `copy`, this assumes that nothing was written to it since the base.
    """
    size = source.info().size
    wanted = [(0, size)]
    if known.base is not None:
        written = scanning.changes(copy, known.base, size, monitor) if copy is not None else []
        wanted = union(scanning.changes(source, known.base, size, monitor) + written)
    remaining = [(known.start, size - known.start)] if known.start < size else []
    return Steps(source, list(intersection(wanted, remaining)), monitor)


def run(
    source: Volume,
    copy: Volume,
    planned: Steps,
    rate: Rate,
    *,
    compare: bool,
    polite: bool,
) -> Generator[Step]:
    """Yields each step when it and all earlier ones are durable in the copy.

    With `compare`, only blocks that differ are written, so that the others stay shared with the
    copy's snapshots. With `polite`, the pass pauses when it slows down other clients.
    """
    turns = Turns(source)

    def apply(step: Step) -> Step:
        if step.zero:
            for extent in copy.data_extents(step.length, step.offset):
                copy.write_zeroes(extent.length, extent.offset)
            return step
        rate.take(step.length)
        with turns.work(step.offset) if polite else contextlib.nullcontext():
            if compare:
                write_differences(copy, source.pread(step.length, step.offset), step.offset)
            else:
                copy.pwrite(source.pread(step.length, step.offset), step.offset)
        return step

    return parallel(apply, planned, STREAMS)
