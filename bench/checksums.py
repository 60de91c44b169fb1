# SPDX-License-Identifier: BSD-3-Clause
"""IO over TCP, against the last release without checksums on the network."""

import contextlib
import json
import os
import statistics
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from compat.build_stack import BuildStack
from compat.releases import CURRENT, build_release
from loads import say
from measure import command_for
from support.tools import run
from targets import Target
from tls import loopback_bytes, over_tcp
from window import settle

_RELEASE = "a93e1b36"
_SPAN = 256 << 20
_TURN_S = 1.5
_TURNS_PER_ROUND = 4  # the differences are small, so many short turns are better than few long ones


class _Load(NamedTuple):
    title: str
    pattern: str
    block: str
    depth: int
    lowest: float
    uncached: bool = False


_FILL = _Load("1M write, depth 8", "write", "1M", 8, 0.9)
_SMALL_WRITES = _Load("4K write, depth 32", "randwrite", "4K", 32, 0.97)
# By the number of replicas. Reads use one, because with three their rate depends on how the leaders
# happen to be spread in each cluster.
_LOADS = {
    1: (
        _Load("4K cached read, depth 32", "randread", "4K", 32, 0.97),
        _Load("1M uncached read, depth 8", "read", "1M", 8, 0.9, uncached=True),
    ),
    3: (_FILL, _SMALL_WRITES),
}


@contextlib.contextmanager
def _uncached(folder: Path) -> Iterator[None]:
    """Keeps dropping the chunk files from the page cache."""
    stop = threading.Event()

    def evict() -> None:
        while not stop.wait(0.1):
            for path in folder.glob("chunkserver*/chunks/*/chunk_*"):
                with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    thread = threading.Thread(target=evict)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


class _Side:
    """A cluster and a client of one build."""

    def __init__(self, folder: Path, program: Path, replicas: int, disks: int = 1) -> None:
        self.stack = BuildStack(folder, program, replicas=replicas, disks=disks)
        self._program = str(program)

    def rate(self, load: _Load, seconds: float = _TURN_S) -> float:
        """Bytes per second."""
        argv = [self._program, *command_for(self.stack)[1:], "--identity", "none", "bench", "bench"]
        argv += ["--rw", load.pattern, "--bs", load.block, "--iodepth", str(load.depth)]
        argv += ["--runtime", str(seconds), "--size", str(_SPAN), "--json"]
        argv += ["--destroy-data"] if "write" in load.pattern else []
        before = loopback_bytes()
        with _uncached(self.stack.folder) if load.uncached else contextlib.nullcontext():
            done = run(*argv, env={**self.stack.env, "COPYGATE_LOCAL_READS": "off"})
        rate = float(json.loads(done.stdout)["bytes_per_second"])
        if loopback_bytes() - before < 0.9 * rate * seconds:
            raise RuntimeError(f"{load.title}: the data did not travel over TCP")
        if "write" in load.pattern:
            settle(self.stack.folder)  # or the other cluster's turn would pay for this one
        return rate

    def fill(self) -> None:
        """Writes the span and reads it into the page cache. Each run starts at offset 0."""
        for load in (_FILL, _FILL._replace(pattern="read")):
            seconds = 2.0
            while self.rate(load, seconds) * seconds < _SPAN:
                seconds *= 2


def _compare(load: _Load, now: _Side, before: _Side, turns: int) -> list[float]:
    """The quartiles of the ratios of adjacent turns."""
    ratios = []
    for turn in range(turns):
        rates = {side: side.rate(load) for side in (now, before)[:: -1 if turn % 2 else 1]}
        ratios.append(rates[now] / rates[before])
    return statistics.quantiles(ratios)


def _measure(
    folder: Path, commit: str, replicas: int, loads: Sequence[_Load], rounds: int
) -> list[Target]:
    release = build_release(commit, optimized=True)
    now = _Side(folder / f"now-{replicas}-{commit}", CURRENT.copygate, replicas)
    before = _Side(folder / f"before-{replicas}-{commit}", release.copygate, replicas)
    with over_tcp(now.stack), over_tcp(before.stack):
        title = f"TCP, replicas: {replicas}, {{}}, against {commit}"
        return _targets(title, loads, now, before, rounds)


def _targets(
    title: str, loads: Sequence[_Load], now: _Side, before: _Side, rounds: int
) -> list[Target]:
    found = []
    now.fill()
    before.fill()
    for load in loads:
        low, middle, high = _compare(load, now, before, rounds * _TURNS_PER_ROUND)
        what, quartiles = title.format(load.title), f"quartiles {low:.2f} and {high:.2f}"
        say(f"  {what}: {middle:.3f}, {quartiles}")
        found.append(Target(what, load.lowest, middle, True, "x", quartiles))
    return found


def compare_writes(folder: Path, commit: str, lowest: float, rounds: int) -> Target:
    """Small writes on three replicas, against another release."""
    return _measure(folder, commit, 3, [_SMALL_WRITES._replace(lowest=lowest)], rounds)[0]


def compare_pair_writes(folder: Path, rounds: int) -> list[Target]:
    """Two machines of which either can continue alone, against three. Each has three disks."""
    two, three = (_Side(folder / f"machines-{n}", CURRENT.copygate, n, disks=3) for n in (2, 3))
    with over_tcp(two.stack), over_tcp(three.stack):
        two.stack.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")
        loads = [load._replace(lowest=1.0) for load in (_SMALL_WRITES, _FILL)]
        return _targets("two machines, {}, against three", loads, two, three, rounds)


def measure_checksums(folder: Path, rounds: int) -> list[Target]:
    """One target for each load."""
    return [
        target
        for replicas, loads in _LOADS.items()
        for target in _measure(folder, _RELEASE, replicas, loads, rounds)
    ]
