# SPDX-License-Identifier: BSD-3-Clause
"""Measures the loads of deployed_loads.py: iSCSI, three replicas, and TCP with mutual TLS.

All processes run on this machine, but the gateway reaches each chunkserver as it would reach one on
another machine. Every contender gets the same turns, because one that is used less is slower.
"""

import contextlib
import dataclasses
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import iscsi
from block_loads import OURS, TGTD, Load, Results, Run
from compat.releases import CURRENT, Build, build_release
from deployed_loads import AGAINST_RELEASE, ALL_LOADS, COMMAND_KIB, DISK, PLAIN, RELEASE, TMPFS
from loads import say
from measure import Job
from support.iscsi_service import PREFIX, Iscsi, reaches
from support.process import free_port
from support.secured import SecuredStack
from support.stack import Stack
from support.tools import run
from support.waiting import wait_until
from tls import loopback_bytes, over_tcp
from window import settle

_MEMORY = Path("/dev/shm")  # noqa: S108 - holds a new private directory
_SPAN_MIB = {DISK: 1024, TMPFS: 256, AGAINST_RELEASE: 256}
_NEEDED_GIB = {DISK: 16, TMPFS: 9, AGAINST_RELEASE: 9}  # six replicas and their logs


@dataclasses.dataclass(frozen=True)
class Contender:
    """A LUN, the directory of its data, and the processes that serve it."""

    url: str
    folder: Path
    tgtd: int
    chunkservers: tuple[int, ...] = ()
    write_url: str | None = None  # if writes need another LUN


@contextlib.contextmanager
def cluster(folder: Path, *, tls: bool, build: Build = CURRENT) -> Iterator[Contender]:
    """A cluster with `copygate iscsi serve`, and a volume of 1 GiB."""
    env = {"COPYGATE_LOCAL_READS": "off"}
    stack = (SecuredStack if tls else Stack)(folder, replicas=3, env=env)
    for daemon in (stack.mds, *stack.chunkservers):
        daemon.argv[0] = str(build.copygate)
    with over_tcp(stack), contextlib.closing(Iscsi(stack)) as gateway:
        gateway.daemon.argv[0] = str(build.copygate)
        if isinstance(stack, SecuredStack):
            identity = stack.user(gateway.name, ["gateway"])
            gateway.daemon.environment["COPYGATE_IDENTITY"] = str(identity)
        gateway.daemon.start()
        portal = f"127.0.0.1:{free_port()}"
        gateway.export("bench", "--portal", portal)
        wait_until(lambda: reaches(portal, "bench"), "the LUN")
        [tgtd] = gateway.tgtds()
        chunkservers = tuple(daemon.pid for daemon in stack.chunkservers)
        yield Contender(f"iscsi://{portal}/{PREFIX}:bench/1", folder, tgtd, chunkservers)


@contextlib.contextmanager
def plain_tgtd(folder: Path, *, direct: bool) -> Iterator[Contender]:
    """tgtd on a file of 1 GiB. Reads use the page cache, and `direct` writes are durable."""
    folder.mkdir()
    file = folder / "file"
    file.touch()
    os.truncate(file, 1 << 30)
    lun = ["--bstype", "rdwr", "-b", str(file)]
    tgtd = iscsi.Target(TGTD, lun, folder, 24, tuned=True, ours=False).start()
    try:
        write_url = tgtd.add_lun(2, [*lun, "--bsoflags", "direct:sync"]) if direct else None
        yield Contender(tgtd.url, folder, tgtd.pid, write_url=write_url)
    finally:
        tgtd.kill()


def fill(initiator: Path, contender: Contender, part: str) -> None:
    """Writes the span, and reads it into the page cache."""
    for rw, url in (("write", contender.write_url or contender.url), ("read", contender.url)):
        job = Job(rw, "1m", 8, f"{_SPAN_MIB[part]}m")
        run(*iscsi.load_command(initiator, [url], job, None), timeout=600)


def take_turn(initiator: Path, contender: Contender, load: Load, seconds: float | None) -> Run:
    """One run. The CPU times are for each request of the load, not for each command."""
    url = contender.write_url if load.writes and contender.write_url else contender.url
    span = f"{_SPAN_MIB[load.table]}m"
    job = Job(load.rw, f"{load.kib}k", load.depth, span, seconds=seconds or load.seconds)
    chunkservers = {f"chunkserver {pid}": pid for pid in contender.chunkservers}
    pids, parts = {"tgtd": contender.tgtd, **chunkservers}, max(1, load.kib // COMMAND_KIB)
    before = loopback_bytes()
    result = iscsi.run_load(initiator, [url], job, pids, parts)
    carried = (loopback_bytes() - before) / (result.bytes_per_second * max(1, job.seconds or 0))
    if chunkservers and carried < 1.9:  # once for iSCSI, and at least once within the cluster
        raise RuntimeError(f"{load.title}: the data did not reach the chunkservers over TCP")
    return {
        "iops": result.iops,
        "p99_ms": result.latency_us["p99"] / 1000,
        "gateway_us": result.cpu_us["tgtd"],
        "chunkservers_us": sum(result.cpu_us[name] for name in chunkservers),
        "initiator_us": result.cpu_us["client"],
        "disturbance": result.disturbance,
    }


def _leaves_write_back(load: Load) -> bool:
    return load.writes and load.table != TMPFS


def _order(names: list[str], load: Load, rounds: int) -> list[str]:
    """Turns alternate. But writes to the disk follow each other, and so include the write-back."""
    if _leaves_write_back(load):
        return [name for name in names for _ in range(rounds)]
    if load.table == AGAINST_RELEASE:
        rounds = 2 * rounds - 1  # the differences are small
    return [name for turn in range(rounds) for name in names[:: -1 if turn % 2 else 1]]


@contextlib.contextmanager
def _contenders(base: Path, part: str) -> Iterator[dict[str, Contender]]:
    if shutil.disk_usage(base).free < _NEEDED_GIB[part] << 30:
        raise SystemExit(f"{part} needs {_NEEDED_GIB[part]} GiB free in {base}")
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="cgb-", dir=base)))
        wanted = {OURS: cluster(folder / "tls", tls=True)}
        if part == AGAINST_RELEASE:
            release = build_release(RELEASE, optimized=True)
            wanted[RELEASE] = cluster(folder / "release", tls=True, build=release)
        else:
            wanted[PLAIN] = cluster(folder / "plain", tls=False)
            wanted[TGTD] = plain_tgtd(folder / "tgtd", direct=part == DISK)
        yield {name: running.enter_context(contender) for name, contender in wanted.items()}


def measure_deployed(
    folder: Path, build: Path, part: str, rounds: int, seconds: float | None
) -> Results:
    """The loads of one part."""
    initiator = iscsi.build_initiator(build)
    results: Results = {}
    with _contenders(_MEMORY if part == TMPFS else folder, part) as contenders:
        for name, contender in contenders.items():
            say(f"  {part}: filling: {name}")
            fill(initiator, contender, part)
        settle(contenders[OURS].folder)
        for key, load in ALL_LOADS.items():
            if load.table != part:
                continue
            runs = results[key] = {name: [] for name in contenders}
            for name in _order(list(contenders), load, rounds):
                contender = contenders[name]
                runs[name].append(take_turn(initiator, contender, load, seconds))
                say(f"  {key}: {name}: {runs[name][-1]['iops']:,.0f}/s")
                finished = len(runs[name]) == rounds
                if _leaves_write_back(load) and contender.chunkservers and finished:
                    settle(contender.folder)
    return results
