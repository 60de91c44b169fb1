# SPDX-License-Identifier: BSD-3-Clause
"""Three replicas on one machine and its one disk, beside the raw disk and a single replica."""

import itertools
import statistics
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any

from loads import say
from measure import Job, drop_cached, fio_disk, fio_nbd
from support.stack import Stack
from support.tools import COPYGATE, which
from window import Window, bench_report, fio_report, settle, watch

RAW = "disk by fio"
ONE = "1 replica, core"
THREE = "3 replicas, core"
THREE_NEVER = "3 replicas, core, no backlog"
THREE_NBD = "3 replicas, NBD"

_SPAN = "1G"
_VOLUME = "1T"
_FILL_S = 25.0
"""The span is written twice at least: the first time bypasses the log, which has yet to grow."""


def medians(windows: list[Window]) -> dict[str, Any]:
    """Medians, each figure for itself; the worst disturbance."""
    rows = [window.as_dict() for window in windows]
    found: dict[str, Any] = {}
    for name, first in rows[0].items():
        values = [row[name] for row in rows]
        if name == "latency_us":
            found[name] = {k: statistics.median(v.get(k, 0.0) for v in values) for k in first}
        elif name == "disturbance":
            found[name] = max(values)
        elif None in values:
            found[name] = None
        else:
            found[name] = statistics.median(values)
    return found


class ReplicaLoads:
    """A store with one replica and two with three; all idle while another works."""

    def __init__(self, folder: Path, *, rounds: int, seconds: float) -> None:
        self._folder = folder
        self._rounds = rounds
        self._seconds = max(seconds, 3.5)  # watch() looks at the middle of it
        self._one = Stack(folder / "one")
        self._three = Stack(folder / "three", replicas=3)
        never = Stack(folder / "never", replicas=3, chunkserver_options=("--backlog", "never"))
        self._stacks = {ONE: self._one, THREE: self._three, THREE_NEVER: never}
        self._gateway = self._three.gateway_daemon("nbd")
        self._raw = folder / "raw"
        self._unwritten = (f"{gib}G" for gib in itertools.count(1))

    def __enter__(self) -> "ReplicaLoads":
        for stack in self._stacks.values():
            stack.start()
            stack.create_volume("bench", _VOLUME)
        self._three.create_volume("nbd", _VOLUME)
        self._gateway.daemon.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for stack in self._stacks.values():
            stack.stop(clean=error is None)
            if error is not None:
                say(stack.logs())

    # One load.

    def _core(self, stack: Stack, rw: str, block: str, depth: int, seconds: float) -> list[str]:
        words = [COPYGATE, "--mds", stack.mds_address, "bench", "bench", "--rw", rw, "--bs", block]
        words += ["--iodepth", str(depth), "--runtime", str(seconds), "--size", _SPAN]
        return [*words, "--json", *(["--destroy-data"] if "write" in rw else [])]

    @staticmethod
    def _fio(target: list[str], rw: str, block: str, depth: int, seconds: float) -> list[str]:
        words = [which("fio") or "fio", "--name=bench", *target, f"--rw={rw}", f"--bs={block}"]
        words += [f"--iodepth={depth}", f"--size={_SPAN}", "--norandommap=1"]
        words += ["--time_based=1", f"--runtime={seconds}", "--output-format=json"]
        return words

    def _argv(self, name: str, *load: Any) -> list[str]:
        if name == RAW:
            target = ["--ioengine=libaio", f"--filename={self._raw}", "--direct=1"]
            return self._fio([*target, "--sync=dsync"], *load)
        if name == THREE_NBD:
            return self._fio(["--ioengine=nbd", f"--uri={self._gateway.uri}"], *load)
        return self._core(self._stacks[name], *load)

    def _pids(self) -> list[int]:
        stacks = self._stacks.values()
        pids = [daemon.pid for s in stacks for daemon in (s.mds, *s.chunkservers)]
        return [*pids, self._gateway.daemon.pid]

    def _run(
        self, name: str, rw: str, block: str, depth: int, seconds: float | None = None
    ) -> Window:
        seconds = seconds or self._seconds
        report = fio_report if name in {RAW, THREE_NBD} else bench_report
        argv = self._argv(name, rw, block, depth, seconds)
        return watch(argv, report, self._folder, seconds, self._pids())

    def _sustained(self, name: str, rw: str, block: str, depth: int) -> Window:
        """Writes, after as many that do not count: an empty log takes some without a checkpoint."""
        if name != RAW:
            self._run(name, rw, block, depth)
        window = self._run(name, rw, block, depth)
        settle(self._folder)
        return window

    def _read_once(self, name: str, rw: str, block: str, depth: int) -> Window:
        """From the disk: each byte once, and nothing in the page cache before."""
        drop_cached(self._folder)
        return self._once(name, Job(rw, block, depth, _SPAN))

    def _write_first(self, name: str, rw: str, block: str, depth: int) -> Window:
        """Each byte once, where the volume holds nothing yet."""
        return self._once(name, Job(rw, block, depth, _SPAN, offset=next(self._unwritten)))

    def _once(self, name: str, job: Job) -> Window:
        if name == RAW:
            result = fio_disk(self._raw, job, self._folder)
        else:
            servers = {str(pid): pid for pid in self._pids()}  # they are no disturbance
            result = fio_nbd(self._gateway.uri, job, servers, self._folder)
        return Window(
            result.iops,
            result.bytes_per_second,
            result.latency_us,
            busy_us=result.machine_us,
            disturbance=result.disturbance,
        )

    def _compare(
        self, run: Callable[..., Window], names: list[str], rw: str, block: str, depth: int
    ) -> dict[str, Any]:
        found: dict[str, list[Window]] = {name: [] for name in names}
        for turn in range(self._rounds):
            for name in names:
                window = run(name, rw, block, depth)
                found[name].append(window)
                say(f"  {rw} {block}, depth {depth}, turn {turn + 1}: {name}: {window.iops:,.0f}/s")
        return {name: medians(windows) for name, windows in found.items()}

    def measure(self) -> dict[str, Any]:
        """All comparisons. Everything is written once before it is timed."""
        for name in (RAW, *self._stacks, THREE_NBD):
            say(f"  filling: {name}")
            self._run(name, "write", "512K", 8, _FILL_S)
        settle(self._folder)
        writers = [RAW, ONE, THREE, THREE_NBD]
        both = [*writers, THREE_NEVER]
        return {
            "write-1": self._compare(self._sustained, both, "randwrite", "4K", 1),
            "write-32": self._compare(self._sustained, both, "randwrite", "4K", 32),
            "read-32": self._compare(self._run, [ONE, THREE, THREE_NBD], "randread", "4K", 32),
            "seqwrite-8": self._compare(self._sustained, writers, "write", "512K", 8),
            "firstwrite-8": self._compare(self._write_first, [THREE_NBD], "write", "512K", 8),
            "seqread-8": self._compare(self._read_once, [RAW, THREE_NBD], "read", "512K", 8),
        }
