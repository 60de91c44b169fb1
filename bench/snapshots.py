# SPDX-License-Identifier: BSD-3-Clause
"""What snapshots, clones and backups cost: each load beside the same one without them, in turns."""

import contextlib
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from types import TracebackType
from typing import Any

from loads import say
from measure import CACHED, Job, command_for, core_bench, drop_cached, fio_disk
from support.cells import default_layout
from support.stack import Stack
from support.writer import Mix, Writer
from targets import Target

from gateway.cli.app import App
from gateway.core import Client
from gateway.library.connection import Connection

MIB = 1 << 20
SPAN = "512M"
FILL = Job("write", "1m", 8, SPAN)
WRITE = Job("randwrite", "4k", 32, SPAN)
READ = Job("randread", "4k", 32, CACHED)
MANY = 64
"""Snapshots of a volume that is read."""
BACKED_UP = 2 << 30
PIECE = 4 * MIB
CHANGED = 100
"""One block in so many is changed before an incremental backup."""
GROUP_BYTES = 256 * MIB
GROUP_WINDOW_S = 0.3
PLAIN, AGAIN = "plain", "again"
NONE, SEVERAL = "none", "several"
TAKEN = "taken"
Loads = dict[str, list[dict[str, float]]]

_PICK = random.Random(1)  # noqa: S311 - the same blocks each time


class SnapshotLoads:
    """A store with one replica."""

    def __init__(self, folder: Path, *, rounds: int, seconds: float) -> None:
        self._folder = folder
        self._rounds = rounds
        self._seconds = seconds
        self._stack = Stack(folder / "snapshots")
        self._open = contextlib.ExitStack()
        self._target = self._open.enter_context(_fast_folder())

    def __enter__(self) -> SnapshotLoads:
        self._stack.start()
        app = App(self._stack.mds_address, f"127.0.0.1:{self._stack.grpc_port}")
        self._cluster = self._open.enter_context(Connection(app))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._open.close()
        self._stack.stop(clean=error is None)
        if error is not None:
            say(self._stack.logs())

    def _load(self, volume: str, job: Job, seconds: float | None = None) -> dict[str, float]:
        """The rate, and the CPU time of client and chunkserver for each IO, which other programs
        disturb less."""
        pids = {"chunkserver": self._stack.chunkserver.pid}
        result = core_bench(self._stack, volume, job, pids, seconds or self._seconds)
        return {"iops": result.iops, "cpu_us": sum(result.cpu_us.values())}

    def _take_turns(self, names: list[str], job: Job) -> Loads:
        """Short ones, so that what disturbs one disturbs the others."""
        found: Loads = {name: [] for name in names}
        for turn in range(4 * self._rounds):
            first = turn % len(names)  # what one leaves to be written home disturbs the next one
            for name in names[first:] + names[:first]:
                if job == READ:
                    self._cache(name)
                found[name].append(self._load(name, job, max(1.0, self._seconds / 2)))
            rates = ", ".join(f"{name} {loads[-1]['iops']:,.0f}" for name, loads in found.items())
            say(f"  {job.rw}, turn {turn + 1}: {rates}")
        return found

    def _filled(self, name: str, size: str = SPAN) -> None:
        self._stack.create_volume(name, size)
        self._write_all(name)

    def _cache(self, name: str, step: int = 4 * MIB) -> None:
        """Some hosts take the page cache's pages back all the while."""
        with Client(self._stack.mds_address) as client, client.open_volume(name) as volume:
            for offset in range(0, volume.info().size, step):
                volume.pread(step, offset)

    def _write_all(self, name: str) -> None:
        with Client(self._stack.mds_address) as client, client.open_volume(name) as volume:
            for offset in range(0, volume.info().size, PIECE):
                volume.pwrite(os.urandom(PIECE), offset)  # backups keep what is the same once

    def writes(self) -> Loads:
        """4 KiB: without a snapshot, and after one when all was written again."""
        for name in (PLAIN, AGAIN):
            self._filled(name)
        self._cluster.snapshots.create(f"{AGAIN}@now")
        self._write_all(AGAIN)
        return self._take_turns([PLAIN, AGAIN], WRITE)

    def reads(self) -> Loads:
        """Of a volume without snapshots, and of one that was written between many."""
        for name in (NONE, SEVERAL):
            self._filled(name, CACHED)
        with Client(self._stack.mds_address) as client, client.open_volume(SEVERAL) as volume:
            for number in range(MANY):
                self._cluster.snapshots.create(f"{SEVERAL}@s{number}")
                for _ in range(250):
                    volume.pwrite(os.urandom(4096), 4096 * _PICK.randrange(256 * MIB // 4096))
        for name in (NONE, SEVERAL):
            self._cache(name, 4096)  # as it is read later
        return self._take_turns([NONE, SEVERAL], READ)

    def taking(self) -> dict[str, list[float]]:
        """Seconds until a snapshot is done: of a volume that nobody uses, and of one that is
        written."""
        self._filled(TAKEN)
        took: dict[str, list[float]] = {"alone": [], "written": []}

        def take(kind: str) -> None:
            began = time.monotonic()
            made = self._cluster.snapshots.create(TAKEN)
            assert not made.pending  # noqa: S101 - it would be no measurement
            took[kind].append(time.monotonic() - began)

        for _ in range(4 * self._rounds):
            take("alone")
        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(self._load, TAKEN, WRITE, 2 * self._seconds)
            time.sleep(self._seconds / 2)
            for _ in range(4 * self._rounds):
                take("written")
                time.sleep(self._seconds / 4 / self._rounds)
            writing.result()
        return took

    def groups(self) -> dict[str, list[float]]:
        """Seconds that the longest write took: while two volumes get a snapshot of one moment,
        and in as much time without one. Many at a time would wait for each other, and hide it."""
        found: dict[str, list[float]] = {"grouped": [], "ungrouped": []}
        names, layout = ("left", "right"), default_layout(GROUP_BYTES)
        writers = []
        for number, name in enumerate(names):
            self._stack.create_volume(name, str(GROUP_BYTES))
            uri, mix = self._stack.gateway(name).uri, Mix(read=0, zero=0, trim=0)
            writers.append(Writer(uri, layout, seed=number, depth=2, mix=mix).start())
        for turn in range(8 * self._rounds):
            for kind, longest in found.items():
                time.sleep(0.2)
                for writer in writers:
                    writer.stats.longest = 0.0
                began = time.monotonic()
                if kind == "grouped":
                    self._cluster.snapshots.create_group(*[f"{name}@s{turn}" for name in names])
                time.sleep(max(0.0, began + GROUP_WINDOW_S - time.monotonic()))
                longest.append(max(writer.stats.longest for writer in writers))
        for writer in writers:
            writer.stop()
        return found

    def clone(self) -> dict[str, list[float]]:
        """Seconds until it can be used: of the command with its start, and of the call alone."""
        self._stack.create_volume("large", "1T")
        self._cluster.snapshots.create("large@now")
        took: dict[str, list[float]] = {"command": [], "call": []}
        for turn in range(2 * self._rounds):
            began = time.monotonic()
            self._stack.copygate("clone", "large@now", f"clone{turn}")
            took["command"].append(time.monotonic() - began)
            began = time.monotonic()
            self._cluster.clones.create("large@now", f"called{turn}")
            took["call"].append(time.monotonic() - began)
        return took

    def backups(self) -> dict[str, Any]:
        """How fast a first one is, what limits it, what a client notices; what the next reads."""
        self._stack.create_volume("saved", str(BACKED_UP))
        self._write_all("saved")
        self._filled("used")
        found: dict[str, Any] = {"alone": [], "beside": [], "client": [], "client_beside": []}
        found |= {"disk": [], "processor": [], "system": [], "system_processor": []}
        system = _system_pieces()
        self._stack.create_volume("system", str(BACKED_UP))
        with Client(self._stack.mds_address) as client, client.open_volume("system") as volume:
            for number, piece in enumerate(system):
                volume.pwrite(piece, number * PIECE)
        for turn in range(self._rounds):
            found["processor"].append(_processor_rate([os.urandom(PIECE)] * 64))
            raw = fio_disk(self._folder / "raw", Job("read", "1m", 8, "1g"), self._folder)
            found["disk"].append(raw.bytes_per_second)
            found["alone"].append(self._back_up("saved", BACKED_UP, turn))
            found["system_processor"].append(_processor_rate(system[turn % 4 :: 4]))
            found["system"].append(self._back_up("system", len(system) * PIECE, turn))
            found["client"].append(self._load("used", WRITE)["iops"])
            beside, rate = self._back_up_beside(turn)
            found["beside"].append(beside)
            found["client_beside"].append(rate)
            say(f"  backups, turn {turn + 1}: " + _last(found))
        target = self._target / "incremental"
        self._stack.copygate("backup", "create", "saved", target)
        blocks = _PICK.sample(range(BACKED_UP // 4096), BACKED_UP // 4096 // CHANGED)
        with Client(self._stack.mds_address) as client, client.open_volume("saved") as volume:
            for block in blocks:
                volume.pwrite(os.urandom(4096), 4096 * block)
        made = self._stack.copygate_json("backup", "create", "saved", target)
        return found | {"changed": 4096 * len(blocks), "read": made["read"]}

    def _command(self, target: Path) -> list[str]:
        return [*command_for(self._stack), "backup", "create", "saved", str(target), "--new-target"]

    def _back_up(self, volume: str, size: int, turn: int) -> float:
        """Bytes a second, of a volume with ``size`` bytes of data that is on the disk only."""
        drop_cached(self._folder)
        self._warm(size)
        target = self._target / f"alone{turn}"
        words = "backup", "create", volume, target, "--new-target"
        seconds = self._stack.copygate_json(*words)["seconds"]
        shutil.rmtree(target)
        return size / float(seconds)

    def _warm(self, size: int) -> None:
        """A virtual machine's host takes back memory that was free, and gives it slowly."""
        path = self._target / "warm"
        with path.open("wb") as file:
            for _ in range(0, size, PIECE):
                file.write(bytes(PIECE))
        path.unlink()

    def _back_up_beside(self, turn: int) -> tuple[float, float]:
        """The same while a client writes, one after the other as long as it does; and its rate."""
        drop_cached(self._folder)
        target, written = self._target / f"beside{turn}", 0
        with ThreadPoolExecutor(1) as pool:
            began = time.monotonic()
            load = pool.submit(self._load, "used", WRITE, 3 * self._seconds)
            while not load.done():
                backup = subprocess.Popen(self._command(target), stdout=subprocess.DEVNULL)
                while backup.poll() is None and not load.done():
                    time.sleep(0.02)
                backup.kill()
                if backup.wait() > 0:
                    raise RuntimeError(f"the backup ended with {backup.returncode}")
                written += sum(piece.stat().st_size for piece in target.glob("pieces/*/*"))
                shutil.rmtree(target, ignore_errors=True)
            return written / (time.monotonic() - began), load.result()["iops"]

    def measure(self) -> dict[str, Any]:
        """All of it."""
        return {
            "writes": self.writes(),
            "reads": self.reads(),
            "taking": self.taking(),
            "groups": self.groups(),
            "clone": self.clone(),
            "backups": self.backups(),
        }


@contextlib.contextmanager
def _fast_folder() -> Iterator[Path]:
    """The backups' target, which is not to be the limit: in memory, and in large pages, as small
    ones take nearly as long to write as their content to be named."""
    folder = Path(tempfile.mkdtemp(prefix="cgs-", dir="/dev/shm"))
    options = ["-t", "tmpfs", "-o", "huge=always,mode=700", "copygate-bench"]
    is_mounted = subprocess.run(["mount", *options, folder], check=False).returncode == 0
    if not is_mounted:
        say("  only root can give the backups a target with large pages")
    try:
        yield folder
    finally:
        if is_mounted:
            subprocess.run(["umount", "-l", folder], check=True)
        shutil.rmtree(folder, ignore_errors=True)


def _last(found: dict[str, list[float]]) -> str:
    return ", ".join(f"{name} {rates[-1]:,.0f}" for name, rates in found.items())


def _processor_rate(pieces: list[bytes]) -> float:
    """Bytes a second that all cores can name by SHA-256 and compress by Zstandard as it comes."""

    def pack(piece: bytes) -> tuple[bytes, bytes]:
        return sha256(piece).digest(), zstd.compress(
            piece, options={zstd.CompressionParameter.checksum_flag: 1}
        )

    began = time.monotonic()
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        list(pool.map(pack, pieces))
    return len(pieces) * PIECE / (time.monotonic() - began)


def _system_pieces() -> list[bytes]:
    """What the disk of a system holds: programs and texts, which can be compressed."""
    found = bytearray()
    for path in sorted(Path("/usr").rglob("*")):
        if len(found) >= BACKED_UP:
            break
        if path.is_file() and not path.is_symlink() and os.access(path, os.R_OK):
            found += path.read_bytes()
    whole = min(len(found), BACKED_UP) // PIECE * PIECE
    return [bytes(found[at : at + PIECE]) for at in range(0, whole, PIECE)]


def _ratio(what: str, limit: float, mine: list[float], other: list[float]) -> Target:
    """The median of the turns' ratios: what disturbs a turn disturbs both."""
    value = statistics.median(a / b for a, b in zip(mine, other, strict=True))
    measured = f"{statistics.median(mine):,.0f} to {statistics.median(other):,.0f}/s"
    return Target(what, limit, value, True, "x", measured)


def _slowdown(what: str, limit: float, mine: list[Any], other: list[Any]) -> Target:
    target = _ratio(what, limit, [x["iops"] for x in mine], [x["iops"] for x in other])
    cpu = [statistics.median(x["cpu_us"] for x in loads) for loads in (mine, other)]
    target.measured += f"; {cpu[0]:.0f} to {cpu[1]:.0f} us of CPU each"
    return target


def judge_snapshots(found: dict[str, Any]) -> list[Target]:
    """The targets whose figures are there."""
    targets = []
    if writes := found.get("writes"):
        what = "4K durable write after a snapshot, all written again / before"
        targets.append(_slowdown(what, 0.95, writes[AGAIN], writes[PLAIN]))
    if reads := found.get("reads"):
        what = f"4K random read with {MANY} snapshots / none"
        targets.append(_slowdown(what, 0.95, reads[SEVERAL], reads[NONE]))
    for kind, limit in (("alone", 50), ("written", 200)):
        if took := found.get("taking", {}).get(kind):
            what = "snapshot of a volume" + (" written at depth 32" if kind == "written" else "")
            longest = f"longest {max(took) * 1000:.0f} ms"
            median = statistics.median(took) * 1000
            targets.append(Target(what, limit, median, False, "ms", longest))
    if groups := found.get("groups"):
        grouped, other = (1000 * statistics.median(groups[k]) for k in ("grouped", "ungrouped"))
        what = "longest write during a snapshot of two volumes"
        targets.append(Target(what, 20, grouped, False, "ms", f"without one {other:.0f} ms"))
    if clone := found.get("clone"):
        took = statistics.median(clone["command"])
        measured = f"of it {statistics.median(clone['call']) * 1000:.0f} ms at the MDS"
        targets.append(Target("copygate clone of 1 TiB", 1.0, took, False, "s", measured))
    return targets + (_judge_backups(found["backups"]) if "backups" in found else [])


def _judge_backups(backups: dict[str, Any]) -> list[Target]:
    slower, system_slower = (
        [min(pair) for pair in zip(backups["disk"], backups[kind], strict=True)]
        for kind in ("processor", "system_processor")
    )
    measured = f"{backups['read'] / MIB:.1f} of {backups['changed'] / MIB:.1f} MiB"
    share = backups["read"] / backups["changed"]
    beside, alone = backups["client_beside"], backups["client"]
    return [
        Target("incremental backup: read / changed", 1.2, share, False, "x", measured),
        _ratio("full backup / disk's or processor's limit", 0.8, backups["alone"], slower),
        _ratio("the same, a system's files", 0.8, backups["system"], system_slower),
        _ratio("4K durable write beside a full backup / alone", 0.8, beside, alone),
    ]
