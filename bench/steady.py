# SPDX-License-Identifier: BSD-3-Clause
"""What a checkpoint costs the readers of three replicas."""

import statistics
from pathlib import Path

from loads import say
from measure import Job, Result, drop_cached, fio_nbd
from support.stack import Stack
from targets import Target
from window import settle

_SPAN = "2g"
_DEPTH = 32
_IDLE_S = 5
_AFTER_BURST_S = 12


class Volume:
    """A volume that is served over NBD."""

    def __init__(self, stack: Stack, name: str, size: str) -> None:
        stack.create_volume(name, size)
        self._folder = stack.folder
        self._uri = stack.gateway(name).uri

    def run(self, job: Job) -> Result:
        """One run of fio."""
        return fio_nbd(self._uri, job, {}, self._folder)

    def sustain(self, job: Job) -> Result:
        """The second of two runs, because an empty log takes writes without a checkpoint."""
        self.run(job)
        return self.run(job)

    def read_uncached(self, seconds: float) -> Result:
        """Random reads of 4 KiB at depth 1."""
        drop_cached(self._folder)
        return self.run(Job("randread", "4k", 1, _SPAN, seconds=seconds))


def _burst(seconds: float) -> Job:
    return Job("randwrite", "4k", _DEPTH, _SPAN, seconds=seconds)


def _small(volume: Volume, folder: Path, rounds: int, seconds: float) -> list[Target]:
    idle, after = [], []
    for turn in range(1, rounds + 1):
        idle.append(volume.read_uncached(min(seconds, _IDLE_S)).iops)
        volume.sustain(_burst(seconds))
        after.append(volume.read_uncached(_AFTER_BURST_S).iops)
        settle(folder)
        say(f"  turn {turn}: reads {idle[-1]:,.0f}/s idle, {after[-1]:,.0f}/s after the burst")
    calm, busy = map(statistics.median, (idle, after))
    reads = f"3 replicas, 4K read, depth 1: {_AFTER_BURST_S} s after a burst of writes / idle"
    return [Target(reads, 0.8, busy / calm, True, "x", f"{busy:,.0f} to {calm:,.0f}/s")]


def measure_steady(folder: Path, rounds: int, seconds: float) -> list[Target]:
    """`seconds` is the length of a run of writes. It should span a checkpoint."""
    with Stack(folder / "steady", replicas=3) as stack:
        small = Volume(stack, "small", "2G")
        say("  filling: 2 GiB")
        small.run(Job("write", "1m", 8, _SPAN, io_size="3g"))  # overwrites make the log grow
        settle(folder)
        return _small(small, folder, rounds, seconds)
