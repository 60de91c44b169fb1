# SPDX-License-Identifier: BSD-3-Clause
"""CPU time, memory, system calls of processes, and one fio run with all of it."""

import contextlib
import dataclasses
import json
import os
import re
import resource
import statistics
import subprocess
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from support.stack import Stack
from support.tools import COPYGATE, ROOT, fio_raw, run, which

_TICK = os.sysconf("SC_CLK_TCK")
_PF_KTHREAD = 0x00200000
ENGINE = ROOT / "build/fio/fio-copygate.so"
_SPLIT = "tests/c/volume/bench_split"


def process_cpu_seconds(pid: int) -> float:
    """User and system time of a process, all its threads."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICK


def _machine_ticks() -> list[int]:
    return [int(word) for word in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]


def machine_busy_seconds() -> float:
    """Time that the machine's cores spent on anything but idling, since boot."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = _machine_ticks()
    return (user + nice + system + irq + softirq + steal) / _TICK


def machine_stolen_seconds() -> float:
    """Time in which the cores of a virtual machine had work and its host did not run them."""
    return _machine_ticks()[-1] / _TICK


def other_programs_seconds(ours: Collection[int]) -> float:
    """CPU time of all processes but the kernel's threads and `ours`, this one among them."""
    total = 0.0
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) not in ours:
            with contextlib.suppress(OSError):
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
                if not int(fields[6]) & _PF_KTHREAD:
                    total += (int(fields[11]) + int(fields[12])) / _TICK
    return total


def memory_bytes(pids: Sequence[int]) -> tuple[int, int]:
    """Resident memory of processes: the sum of RSS, and of PSS (shared pages counted once)."""
    rss = pss = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            text = Path(f"/proc/{pid}/smaps_rollup").read_text()
            rss += int(re.search(r"^Rss:\s+(\d+)", text, re.M)[1]) << 10  # type: ignore[index]
            pss += int(re.search(r"^Pss:\s+(\d+)", text, re.M)[1]) << 10  # type: ignore[index]
    return rss, pss


def peak_memory_bytes(pid: int) -> int:
    """The largest resident memory that a process has had."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) << 10


@dataclasses.dataclass
class Result:
    """One run. CPU in microseconds an IO: of each process, and of the whole machine."""

    iops: float
    bytes_per_second: float
    latency_us: dict[str, float]
    cpu_us: dict[str, float]
    machine_us: float
    # Cores that programs which have nothing to do with it took meanwhile: what spoils figures.
    disturbance: float = 0.0
    written_bytes: int = 0  # known only for a single run

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return dataclasses.asdict(self)


class CpuMeter:
    """Measures named processes, the children that ended meanwhile, and the machine."""

    def __init__(self, pids: Mapping[str, int]) -> None:
        self._pids = dict(pids)
        self._known = {*self._pids.values(), os.getpid()}
        self._others = other_programs_seconds(self._known)
        self._began = time.monotonic()
        self._before = self._now()

    def _now(self) -> dict[str, float]:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        now = {name: process_cpu_seconds(pid) for name, pid in self._pids.items()}
        return {
            **now,
            "client": usage.ru_utime + usage.ru_stime,
            "machine": machine_busy_seconds(),
        }

    def disturbance(self) -> float:
        """Cores that other programs took since; less than the truth if some ended meanwhile."""
        taken = other_programs_seconds(self._known) - self._others
        return max(0.0, taken / (time.monotonic() - self._began))

    def per_io(self, ios: int) -> dict[str, float]:
        """Microseconds an IO since the meter was made."""
        after = self._now()
        return {name: (after[name] - self._before[name]) * 1e6 / max(ios, 1) for name in after}


@dataclasses.dataclass(frozen=True)
class Job:
    """What fio is to do, in fio's words."""

    rw: str
    block: str
    depth: int
    span: str
    seconds: float | None = None
    io_size: str | None = None
    offset: str = "0"
    align: str | None = None
    same_offsets: bool = True  # in every run of a random load
    read_percent: int | None = None  # of a mixed load
    repeat: bool = True  # False: `seconds` is a limit for one pass over the span
    per_second: int | None = None  # at most

    def options(self) -> list[str]:
        """The options of fio for it."""
        words = [f"--rw={self.rw}", f"--bs={self.block}", f"--iodepth={self.depth}"]
        words += [f"--size={self.span}", "--norandommap=1", "--random_generator=tausworthe64"]
        words += [f"--offset={self.offset}", f"--randrepeat={self.same_offsets:d}"]
        if self.seconds is not None:
            words += [f"--time_based={self.repeat:d}", f"--runtime={self.seconds}"]
        if self.align is not None:
            words.append(f"--blockalign={self.align}")
        if self.read_percent is not None:
            words.append(f"--rwmixread={self.read_percent}")
        if self.io_size is not None:
            words.append(f"--io_size={self.io_size}")
        if self.per_second is not None:
            words.append(f"--rate_iops={self.per_second}")
        return words


# What is read from the page cache. Some hosts take its pages back all the while, the longest unread
# ones first: so it is small enough to be read again and again, and CACHE_IT goes before each turn.
CACHED = "256m"
CACHE_IT = Job("read", "1m", 8, CACHED, io_size="512m")


def _result(job: dict[str, Any], meter: CpuMeter) -> Result:
    cpu = meter.per_io(_total(job))
    side = job["write"] if job["write"]["total_ios"] else job["read"]
    percentiles = side["clat_ns"].get("percentile", {})
    latency = {
        name: percentiles[key] / 1000
        for name, key in (("p50", "50.000000"), ("p99", "99.000000"), ("p99.9", "99.900000"))
        if key in percentiles
    }
    latency["max"] = side["clat_ns"]["max"] / 1000
    machine = cpu.pop("machine")
    iops, rate = (job["read"][key] + job["write"][key] for key in ("iops", "bw_bytes"))
    return Result(iops, rate, latency, cpu, machine, meter.disturbance(), job["write"]["io_bytes"])


def _total(job: dict[str, Any]) -> int:
    return int(job["read"]["total_ios"] + job["write"]["total_ios"])


def fio_with(
    options: Sequence[str],
    job: Job,
    pids: Mapping[str, int],
    workdir: Path,
    env: Mapping[str, str] | None = None,
) -> Result:
    """fio with the `options` of an engine, on servers whose processes are `pids`."""
    meter = CpuMeter(pids)
    done = fio_raw("--name=bench", *options, *job.options(), workdir=workdir, timeout=900, env=env)
    return _result(done, meter)


def fio_nbd(uri: str, job: Job, pids: Mapping[str, int], workdir: Path) -> Result:
    """fio's nbd engine on a server whose processes are `pids`."""
    return fio_with(["--ioengine=nbd", f"--uri={uri}"], job, pids, workdir)


def fio_engine(stack: Stack, name: str, job: Job, pids: Mapping[str, int], workdir: Path) -> Result:
    """Our own engine on a volume of a store whose processes are `pids`."""
    options = [f"--ioengine={ENGINE}", f"--mds={stack.mds_address}", f"--volume={name}"]
    return fio_with(options, job, pids, workdir)


def fio_disk(path: Path, job: Job, workdir: Path) -> Result:
    """fio on a file directly: libaio, O_DIRECT, and O_DSYNC for writes."""
    options = ["--ioengine=libaio", f"--filename={path}", "--direct=1"]
    if "write" in job.rw:
        options.append("--sync=dsync")
    return fio_with(options, job, {}, workdir)


def command_for(stack: Stack) -> list[str]:
    """`copygate` with both addresses of the cluster's metadata servers."""
    grpc = ",".join(f"127.0.0.1:{port}" for port in stack.grpc_ports)
    return [COPYGATE, "--mds", stack.mds_address, "--mds-grpc", grpc]


def core_bench(
    stack: Stack, volume: str, job: Job, pids: Mapping[str, int], seconds: float
) -> Result:
    """`copygate bench`: the IO core without NBD."""
    words = ["bench", volume, "--rw", job.rw, "--bs", job.block.upper(), "--iodepth"]
    words += [str(job.depth), "--runtime", str(seconds), "--size", job.span.upper(), "--json"]
    if "write" in job.rw:
        words += ["--destroy-data", "--take-over"]
    meter = CpuMeter(pids)
    done = json.loads(run(*command_for(stack), *words, timeout=900).stdout)
    # The command's start and its warm-up are in the meter, so its own figure is the client's.
    cpu = meter.per_io(max(int(done["ios"]), 1))
    machine = cpu.pop("machine")
    cpu["client"] = done["cpu_us_per_io"] or 0.0
    latency = done["write_latency_ns"] if "write" in job.rw else done["read_latency_ns"]
    return Result(
        done["iops"],
        done["bytes_per_second"],
        {name: value / 1000 for name, value in (latency or {}).items()},
        cpu,
        machine,
        meter.disturbance(),
    )


def split_nanoseconds(build: Path) -> dict[str, float] | None:
    """The microbenchmark of the splitter in a build folder of meson; None if there is none."""
    if not (build / "build.ninja").exists():
        return None
    run("ninja", "-C", build, _SPLIT, timeout=600)
    printed = run(build / _SPLIT, timeout=120, status=None).stdout
    found = re.search(r"read (\d+) ns, write (\d+) ns", printed)
    return {"read_ns": float(found[1]), "write_ns": float(found[2])} if found else None


def count_system_calls(pid: int, seconds: float) -> int | None:
    """System calls of a process in the next `seconds`: by perf, else by strace, else None."""
    perf = which("perf")
    if perf is not None:
        done = run(
            *(perf, "stat", "-x", ";", "-e", "raw_syscalls:sys_enter", "-p", str(pid)),
            *("--", "sleep", str(seconds)),
            status=None,
            timeout=seconds + 20,
        )
        first = next((line for line in done.stderr.splitlines() if "raw_syscalls" in line), "")
        count = first.split(";")[0]
        if count.isdigit():
            return int(count)
    strace = which("strace")
    if strace is None:
        return None
    done = run(
        *("timeout", "-s", "INT", str(seconds), strace, "-c", "-f", "-qq", "-p", str(pid)),
        status=None,
        timeout=seconds + 20,
    )
    total = next((line for line in done.stderr.splitlines() if line.endswith("total")), "")
    words = total.split()
    return int(words[3]) if len(words) > 3 and words[3].isdigit() else None


def system_calls_per_io(
    uri: str, job: Job, pids: Mapping[str, int], workdir: Path
) -> dict[str, float]:
    """System calls an IO of each process; one short run for each."""
    counted: dict[str, float] = {}
    for name, pid in pids.items():
        report = workdir / "syscalls.json"
        words = [which("fio") or "fio", "--name=bench", "--ioengine=nbd", f"--uri={uri}"]
        words += [*job.options(), "--output-format=json", f"--output={report}"]
        load = subprocess.Popen(words, stdout=subprocess.DEVNULL, cwd=workdir)
        try:
            time.sleep(0.7)
            window = 1.0
            count = count_system_calls(pid, window)
        finally:
            load.wait(60)
        text = report.read_text()
        done = json.loads(text[text.index("{") :])["jobs"][0]
        iops = done["read"]["iops"] + done["write"]["iops"]
        if count is not None and iops:
            counted[name] = count / window / iops
    return counted


def median_result(results: Sequence[Result]) -> Result:
    """Medians, each figure for itself."""

    def middle(pick: Callable[[Result], float]) -> float:
        return statistics.median(pick(result) for result in results)

    first = results[0]
    return Result(
        middle(lambda r: r.iops),
        middle(lambda r: r.bytes_per_second),
        {k: middle(lambda r, k=k: r.latency_us.get(k, 0.0)) for k in first.latency_us},  # type: ignore[misc]
        {k: middle(lambda r, k=k: r.cpu_us.get(k, 0.0)) for k in first.cpu_us},  # type: ignore[misc]
        middle(lambda r: r.machine_us),
        max(result.disturbance for result in results),
    )


def drop_cached(folder: Path, *, sync: bool = True) -> None:
    """Takes the files of a folder out of the page cache. Without `sync`, dirty pages may stay."""
    for path in folder.rglob("*"):
        if path.is_file():
            with contextlib.suppress(OSError):
                descriptor = os.open(path, os.O_RDONLY)
                try:
                    if sync:
                        os.fdatasync(descriptor)
                    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
                finally:
                    os.close(descriptor)
