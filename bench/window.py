# SPDX-License-Identifier: BSD-3-Clause
"""What the whole machine does while a load runs: busy CPU, switches, system calls, device writes.

Counted between two moments within the load's measured time, so neither its start nor its end is in
it.
"""

import dataclasses
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from measure import machine_busy_seconds, machine_stolen_seconds, other_programs_seconds
from support.tools import run, which

_SECTOR = 512


@dataclasses.dataclass(frozen=True)
class Counters:
    """Totals since boot. The device's are those of one disk."""

    at: float
    busy_s: float
    stolen_s: float
    switches: int
    device_writes: int
    device_bytes: int
    device_flushes: int
    device_read_bytes: int

    @classmethod
    def now(cls, folder: Path) -> Counters:
        """Of the machine and the disk that `folder` is on."""
        switches = next(
            int(line.split()[1])
            for line in Path("/proc/stat").read_text().splitlines()
            if line.startswith("ctxt ")
        )
        device = folder.stat().st_dev
        block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        # Documentation/block/stat.rst of the kernel. A file system over several disks has none.
        fields = [int(word) for word in block.read_text().split()] if block.exists() else [0] * 17
        times = time.monotonic(), machine_busy_seconds(), machine_stolen_seconds()
        return cls(
            *times, switches, fields[4], fields[6] * _SECTOR, fields[15], fields[2] * _SECTOR
        )


def settle(folder: Path) -> None:
    """Waits for the write-back that the last run left behind."""
    os.sync()
    time.sleep(2.5)  # a chunkserver writes its backlog back when it has been quiet for so long
    os.sync()
    for _ in range(240):
        before = Counters.now(folder).device_bytes
        time.sleep(0.5)
        if Counters.now(folder).device_bytes - before < 1 << 20:
            return
    print("  warning: the write-back did not end, so figures are unreliable", file=sys.stderr)


@dataclasses.dataclass
class Window:
    """One load. All but the rates and the latencies are for each IO; None: not counted."""

    iops: float
    bytes_per_second: float
    latency_us: dict[str, float]
    busy_us: float
    switches: float | None = None
    device_writes: float | None = None
    device_bytes: float | None = None
    device_flushes: float | None = None
    system_calls: float | None = None
    disturbance: float = 0.0  # cores that other programs took
    # The part of the time for which the host stopped the cores. From a hundredth on it is in p99.
    stolen: float | None = None

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return dataclasses.asdict(self)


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


def _children(pid: int) -> set[int]:
    """Of a process: fio's work is done by one."""
    listed = Path(f"/proc/{pid}/task/{pid}/children")
    return {int(word) for word in listed.read_text().split()} if listed.exists() else set()


def system_calls(seconds: float) -> float | None:
    """System calls of the whole machine a second, over that long; None without perf."""
    perf = which("perf")
    if perf is None:
        return None
    words = ["stat", "-a", "-x", ";", "-e", "raw_syscalls:sys_enter", "--", "sleep", str(seconds)]
    done = run(perf, *words, status=None, timeout=seconds + 20)
    line = next((text for text in done.stderr.splitlines() if "raw_syscalls" in text), "")
    count = line.split(";")[0]
    return int(count) / seconds if count.isdigit() else None


def watch(
    argv: Sequence[str | Path],
    report: Callable[[str], dict[str, Any]],
    folder: Path,
    seconds: float,
    pids: Sequence[int],
) -> Window:
    """Runs a load of `seconds` seconds or more and looks at the machine in the middle of it.

    `report` makes {"iops", "bytes_per_second", "latency_us"} of what the load prints. `pids` are
    the servers, which are no disturbance.
    """
    words = [str(word) for word in argv]
    load = subprocess.Popen(words, stdout=subprocess.PIPE, text=True, cwd=folder)
    try:
        time.sleep(1.0)
        known = {*pids, load.pid, *_children(load.pid), os.getpid()}
        others = other_programs_seconds(known)
        before = Counters.now(folder)
        time.sleep(max(0.5, seconds - 2.0))
        after = Counters.now(folder)
        others = other_programs_seconds(known) - others
        calls = system_calls(0.5)
        printed, _ = load.communicate(timeout=seconds + 60)
    finally:
        load.kill()
        load.wait()
    if load.returncode != 0:
        raise RuntimeError(f"{' '.join(words)} ended with {load.returncode}")
    found = report(printed)
    elapsed = after.at - before.at
    ios = max(found["iops"] * elapsed, 1e-9)
    return Window(
        found["iops"],
        found["bytes_per_second"],
        found["latency_us"],
        (after.busy_s - before.busy_s) * 1e6 / ios,
        (after.switches - before.switches) / ios,
        (after.device_writes - before.device_writes) / ios,
        (after.device_bytes - before.device_bytes) / ios,
        (after.device_flushes - before.device_flushes) / ios,
        None if calls is None else calls / max(found["iops"], 1e-9),
        max(0.0, others / elapsed),
        (after.stolen_s - before.stolen_s) / elapsed / (os.cpu_count() or 1),
    )


def bench_report(printed: str) -> dict[str, Any]:
    """Of `copygate bench --json`."""
    done = json.loads(printed)
    latency = done["write_latency_ns"] or done["read_latency_ns"]
    return {
        "iops": done["iops"],
        "bytes_per_second": done["bytes_per_second"],
        "latency_us": {name: value / 1000 for name, value in latency.items()},
    }
