# SPDX-License-Identifier: BSD-3-Clause
"""Sustained writes. A run is charged with the write-back that it leaves behind."""

import dataclasses
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

import iscsi_direct
from loads import say
from measure import Job, Result, drop_cached, peak_memory_bytes
from nbd_loads import FILE, LARGE_GIB, QEMU, UP, NbdLoads
from steady import Volume
from support.stack import Stack
from targets import Target
from window import Counters, settle

_LOG_GIB = 1  # the default of --wal-size
_RUN_GIB = 3 * _LOG_GIB
_SMALL_GIB = 2
_CHANGING_GIB = 8
_WRITE_THROUGH = {QEMU, FILE, iscsi_direct.PEER}
_READERS_S = 60  # after a read, a chunk takes no backlog for this long (chunks/backlog_use.c)
_FEW_CHUNKS = 256  # their metadata is not worth the wait for the periodic checkpoint


@dataclasses.dataclass(frozen=True)
class Run:
    """One load. The disk's bytes include the write-back."""

    load: Result
    write_back_s: float
    read_bytes: int
    written_bytes: int

    @property
    def rate(self) -> float:
        """Requests per second, including the time of the write-back."""
        return self.load.ios / (self.load.ios / self.load.iops + self.write_back_s)

    @property
    def read_kib(self) -> float:
        """Read from the disk, per request."""
        return self.read_bytes / 1024 / self.load.ios

    def __str__(self) -> str:
        latency = self.load.latency_us
        tail = "".join(f", {k} {latency[k] / 1000:.1f} ms" for k in ("p99", "max") if k in latency)
        return (
            f"{self.load.iops:,.0f}/s, {self.rate:,.0f}/s with {self.write_back_s:.1f} s of "
            f"write-back{tail}; disk KiB per request: {self.read_kib:.1f} read, "
            f"{self.written_bytes / 1024 / self.load.ios:.1f} written"
        )


@dataclasses.dataclass(frozen=True)
class Plan:
    """Where and for how long a part runs."""

    folder: Path
    rounds: int
    seconds: float | None
    quick: bool

    def size(self, gib: int) -> int:
        """In bytes; smaller with --quick."""
        return (gib << 30) // (32 if self.quick else 1)

    def sequential(self, block: str, gib: int, total_gib: int) -> Job:
        """Writes `total_gib` to the first `gib` of a volume."""
        return Job("write", block, 8, str(self.size(gib)), io_size=str(self.size(total_gib)))

    def fill(self, gib: int) -> Job:
        """Fills a volume."""
        return self.sequential("1m", gib, gib)

    def grow_log(self) -> Job:
        """Brings the log to its full size: blocks that were just written cannot bypass it."""
        return Job("write", "1m", 8, "16m", io_size=str(self.size(_LOG_GIB)))

    def timed(self, rw: str, block: str, depth: int, gib: int, default_s: float) -> Job:
        """A load whose length --seconds can change."""
        seconds = self.seconds or (2.0 if self.quick else default_s)
        return Job(rw, block, depth, str(self.size(gib)), seconds=seconds, same_offsets=False)

    def volume(self, stack: Stack, name: str, fill: Job) -> Volume:
        """A new volume that `fill` has written."""
        say(f"  filling: {name}")
        volume = Volume(stack, name, fill.span)
        volume.run(fill)
        return volume

    def run(
        self, name: str, load: Callable[[], Result], pending: Callable[[], bool] = lambda: False
    ) -> Run:
        """Runs the load and waits for its write-back. See settle() for `pending`."""
        before = Counters.now(self.folder)
        result = load()
        write_back_s = settle(self.folder, pending)
        if name in _WRITE_THROUGH:
            write_back_s = 0.0  # whatever the disk wrote was another program's
        after = Counters.now(self.folder)
        read = after.device_read_bytes - before.device_read_bytes
        run = Run(result, write_back_s, read, after.device_bytes - before.device_bytes)
        say(f"  {name}: {run}")
        return run

    def alternate(
        self, loads: dict[str, Callable[[], Result]], pending: Callable[[], bool] = lambda: False
    ) -> list[list[Run]]:
        """The runs of each load. Every run starts from idle."""
        settle(self.folder, pending)
        runs: dict[str, list[Run]] = {name: [] for name in loads}
        for _ in range(self.rounds):
            for name, load in loads.items():
                runs[name].append(self.run(name, load, pending))
        return list(runs.values())


def _ratio(what: str, limit: float, sides: list[list[Run]]) -> Target:
    ours, peer = (median(run.rate for run in runs) for runs in sides)
    seen, peer_seen = (median(run.load.iops for run in runs) for runs in sides)
    measured = f"{ours:,.0f} to {peer:,.0f}/s; without write-back {seen / peer_seen:.2f} x"
    if sides[0][0].load.latency_us:
        p99 = [median(run.load.latency_us["p99"] for run in runs) / 1000 for runs in sides]
        measured += f"; p99 {p99[0]:.1f} to {p99[1]:.1f} ms"
    return Target(what, limit, ours / peer, True, "x", measured)


def _memory(stack: Stack) -> Target:
    peaks = [peak_memory_bytes(daemon.pid) / (1 << 20) for daemon in stack.chunkservers]
    what = f"{stack.folder.name}: peak resident memory of a chunkserver"
    return Target(what, None, max(peaks), False, "MiB", ", ".join(f"{p:.0f}" for p in peaks))


def _overwrite_bytes(plan: Plan) -> list[Target]:
    with Stack(plan.folder, replicas=3) as stack:
        volume = plan.volume(stack, "disk", plan.fill(_RUN_GIB))
        job = plan.sequential("512k", _RUN_GIB, _RUN_GIB)
        [runs] = plan.alternate({"512K overwrite": partial(volume.run, job)})
        factor = median(run.written_bytes / (3 * run.load.ios * (512 << 10)) for run in runs)
        what = "3 replicas, 512K overwrite: disk bytes per byte and replica"
        measured = f"at {median(run.rate for run in runs):,.0f}/s"
        return [Target(what, 1.15, factor, False, "x", measured), _memory(stack)]


def _overwrite_reads(plan: Plan) -> list[Target]:
    span, blocks = str(plan.size(_SMALL_GIB)), ("64k", "256k")
    with Stack(plan.folder) as stack:
        once = Job("write", "1m", 8, span)
        volumes = {name: plan.volume(stack, name, once) for name in ("fresh", *blocks)}
        for block in blocks:
            volumes[block].run(Job("randwrite", block, 8, span))
        settle(plan.folder)
        rates: dict[str, list[float]] = {name: [] for name in volumes}
        for _ in range(plan.rounds):
            for name, volume in volumes.items():
                drop_cached(plan.folder)
                rates[name].append(volume.run(Job("read", "1m", 8, span)).iops)
                say(f"  {name}: {rates[name][-1]:,.0f} MiB/s")
    fresh, found = median(rates["fresh"]), []
    for block in blocks:
        what = f"1M uncached read: after random {block.upper()} overwrites / freshly filled"
        rate = median(rates[block])
        measured = f"{rate:,.0f} to {fresh:,.0f} MiB/s"
        found.append(Target(what, 0.95, rate / fresh, True, "x", measured))
    return found


def _changing_load(plan: Plan) -> list[Target]:
    with Stack(plan.folder, replicas=3) as stack:
        volume = plan.volume(stack, "disk", plan.fill(_CHANGING_GIB))
        volume.run(plan.grow_log())
        large = partial(volume.run, plan.timed("write", "512k", 8, _CHANGING_GIB, 10))

        def small(rw: str) -> None:
            volume.run(plan.timed(rw, "4k", 32, _CHANGING_GIB, 10))

        settle(plan.folder)
        idle, after_writes, after_mixed = [], [], []
        unread_at = 0.0
        for _ in range(plan.rounds):
            idle.append(plan.run("512K from idle", large))
            time.sleep(0 if plan.quick else max(0, unread_at - time.monotonic()))
            small("randwrite")
            after_writes.append(plan.run("512K after 4K writes", large))
            small("randwrite")
            drop_cached(plan.folder, sync=False)
            small("randread")
            small("randrw")
            unread_at = time.monotonic() + _READERS_S
            after_mixed.append(plan.run("512K after mixed load", large))
        found = _judge_change("4K writes", after_writes, idle)
        return [*found, *_judge_change("mixed load", after_mixed, idle), _memory(stack)]


def _judge_change(load: str, after: list[Run], idle: list[Run]) -> list[Target]:
    what = f"3 replicas, 512K write after {load}"
    longest, usual = (median(r.load.latency_us["max"] / 1000 for r in s) for s in (after, idle))
    read, read_idle = (median(run.read_kib for run in runs) for runs in (after, idle))
    rates = [one.rate / other.rate for one, other in zip(after, idle, strict=True)]
    seen = min(one.load.iops / other.load.iops for one, other in zip(after, idle, strict=True))
    times = f"{longest:,.0f} to {usual:,.0f} ms"
    each = f"{', '.join(f'{rate:.2f}' for rate in rates)}; without write-back {seen:.2f} x"
    return [
        Target(f"{what} / from idle: longest", 3, longest / usual, False, "x", times),
        Target(f"{what} / from idle: rate, worst run", 0.9, min(rates), True, "x", each),
        Target(f"{what}: disk reads per write", None, read, False, "KiB", f"idle {read_idle:.1f}"),
    ]


def _nbd(plan: Plan, what: str, peer: str, job: Job) -> list[Target]:
    with NbdLoads(plan.folder, rounds=plan.rounds, seconds=0, gib=_SMALL_GIB) as servers:
        for name in (UP, peer):
            servers.run(name, plan.fill(_SMALL_GIB))
        servers.run(UP, plan.grow_log())
        runs = plan.alternate({name: partial(servers.run, name, job) for name in (UP, peer)})
    return [_ratio(f"NBD, {what} / {peer}", 1.0, runs)]


def _overwrite_rate(plan: Plan) -> list[Target]:
    return _nbd(plan, "1M sequential overwrite", QEMU, plan.sequential("1m", _SMALL_GIB, _RUN_GIB))


def _nbd_4k(plan: Plan) -> list[Target]:
    job = plan.timed("randwrite", "4k", 1, _SMALL_GIB, 5)
    return _nbd(plan, "4K durable write, depth 1", FILE, job)


def _iscsi(plan: Plan, kib: int, depth: int, total_bytes: int, limit: float) -> list[Target]:
    load = iscsi_direct.Load(True, kib << 10, depth, total_bytes // (kib << 10), limit)

    def write(url: str) -> Result:
        rate = load.requests / iscsi_direct.run_seconds(url, load)
        return Result(rate, rate * load.size, {}, {}, 0.0, ios=load.requests)

    with iscsi_direct.serving(plan.folder, plan.size(_SMALL_GIB)) as targets:
        runs = plan.alternate({name: partial(write, tgtd.url) for name, tgtd in targets.items()})
    what = f"iSCSI, {kib}K durable write, depth {depth} / {iscsi_direct.PEER}"
    return [_ratio(what, limit, runs)]


def _large_volume(plan: Plan) -> list[Target]:
    """One block in every 2 MiB: all chunks are in use, and the disk need not hold them."""
    size = plan.size(LARGE_GIB)
    sparse = Job("write:2044k", "4k", 32, str(size), io_size=str(size // 512))
    dense = plan.timed("randwrite", "4k", 32, _SMALL_GIB, 15)
    scattered = dataclasses.replace(dense, span=str(size), align="2m")
    with Stack(plan.folder, replicas=3) as stack:
        small = plan.volume(stack, "small", plan.fill(_SMALL_GIB))
        small.run(plan.grow_log())
        large = plan.volume(stack, "large", sparse)

        def unsaved() -> bool:
            return any(stack.chunkserver_metric("dirty_chunks", n) > _FEW_CHUNKS for n in range(3))

        runs = plan.alternate(
            {"large": partial(large.run, scattered), "small": partial(small.run, dense)}, unsaved
        )
        what = f"3 replicas, 4K write, depth 32: over {size >> 30} GiB / a small volume"
        return [_ratio(what, 0.8, runs), _memory(stack)]


WRITE_PARTS: dict[str, Callable[[Plan], list[Target]]] = {
    "overwrite-bytes": _overwrite_bytes,
    "overwrite-rate": _overwrite_rate,
    "overwrite-reads": _overwrite_reads,
    "changing-load": _changing_load,
    "iscsi-64k": lambda plan: _iscsi(plan, 64, 8, plan.size(_RUN_GIB), 0.9),
    "iscsi-4k": lambda plan: _iscsi(plan, 4, 1, plan.size(1) // 16, 1.0),
    "nbd-4k": _nbd_4k,
    "steady-large": _large_volume,
}


def measure_writes(
    folder: Path, only: set[str], rounds: int, seconds: float | None, quick: bool
) -> list[Target]:
    """Runs the selected parts, each on a cluster of its own."""
    found = []
    for name, part in WRITE_PARTS.items():
        if only and not only & {name, "writes"}:
            continue
        if not Counters.now(folder).device_bytes:
            say(f"{name}: skipped: the disk of {folder} has no counters; choose another --folder")
            continue
        say(name)
        (folder / name).mkdir()
        found += part(Plan(folder / name, rounds, seconds, quick))
        shutil.rmtree(folder / name)
    return found
