# SPDX-License-Identifier: BSD-3-Clause
"""One of three replicas is away for a while, and catches up while the writes and a schedule of
snapshots continue. Also what the deletion of a snapshot writes."""

import contextlib
import http.client
import math
import os
import random
import re
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from chaos.network import Network, missing
from checksums import compare_writes
from loads import say
from support import libnbd
from support.process import Daemon, says, unix_accepts
from support.stack import Stack
from support.tools import CLEAN_ENV, COPYGATE, RUN_FOLDER, run, which
from support.waiting import wait_until
from targets import Target
from window import Counters, settle

from gateway.api.clones import Clones
from gateway.api.snapshots import Snapshots

_MIB, _GIB = 1 << 20, 1 << 30
_BLOCK, _CHUNK = 4096, 16 * _MIB
_RELEASE = "266153f2"
_SIZE = 8 * _GIB
_AGED = 512 * _MIB  # at the start of the volume; each old snapshot has its own version of it
_OLD_SNAPSHOTS = 12
_PERIOD_S = 15
_TRIMS = 4  # of 1 MiB, in each period
_FREE_SPACE = 64 * _GIB
_PRUNED_CHUNKS = 16384
_WARM_UP_S = 20
_AWAY_S = 75
_LIMIT_S = 600

TIME_TITLE = "Healthy again, with 15 MiB/s of writes on a link of 200 Mbit/s"
BYTES_TITLE = "Bytes copied for each byte missed, with 4 KiB writes"
DELETION_TITLE = f"Written by a deletion that frees nothing in {_PRUNED_CHUNKS:,} chunks"


class _Outage(NamedTuple):
    seconds: float  # from the start of the chunkserver until the cluster is healthy
    missed: int  # bytes written while it was away; a block counts once
    copied: int
    write_rate: float  # bytes per second


class _Cluster:
    """Default settings. The last zone is on the host "far", and all else on "near".

    A pair has two zones with three disks each, of which either continues alone.
    """

    def __init__(
        self, folder: Path, network: Network, held: contextlib.ExitStack, *, is_pair: bool
    ) -> None:
        self._folder, self._network, self._held = folder, network, held
        self._mds = f"{network.address('near')}:6700"
        self._socket = RUN_FOLDER / "catch-up.sock"
        zones = (1, 2) * 3 if is_pair else (1, 2, 3)
        replicas = ("--replicas", str(max(zones)))
        mds = ["mds", "--data", str(folder / "mds"), "--listen", self._mds, *replicas]
        self._start("mds", "near", [COPYGATE, *mds, "--allow-remote"])
        self._far: dict[int, Daemon] = {}
        """By port."""
        for number, zone in enumerate(zones, 1):
            name, host = f"chunkserver-{number}", "far" if zone == max(zones) else "near"
            argv = [COPYGATE, "chunkserver", "--data", str(folder / name), "--zone", f"z{zone}"]
            argv += ["--listen", f"{network.address(host)}:{6710 + number}", "--allow-remote"]
            daemon = self._start(name, host, argv)
            wait_until(partial(says, daemon.log, " ready at "), name)
            if host == "far":
                self._far[6710 + number] = daemon
        if is_pair:
            self._run(COPYGATE, "pool", "set", "default", *replicas, "--min-replicas", "1")
        wait_until(self._is_healthy, "a healthy cluster")
        self._run(COPYGATE, "volume", "create", "v", str(_SIZE))
        serve = [COPYGATE, "nbd", "serve", "v", "--listen", f"unix:{self._socket}"]
        self._start("nbd", "near", serve)
        wait_until(lambda: unix_accepts(self._socket), "the NBD server")
        self._uri = libnbd.unix_uri(str(self._socket), "v")
        fill = ("--rw=write", "--bs=1M", "--iodepth=4", "--rate=80m")
        self._run(*self._fio(_SIZE, *fill))
        for number in range(_OLD_SNAPSHOTS):
            self._run(COPYGATE, "snapshot", "create", f"v@old-{number}")
            self._run(*self._fio(_AGED, *fill))
        self._run(COPYGATE, "snapshot", "create", "v@recent-0")
        self._recent = 0

    def _start(self, name: str, host: str, argv: list[str]) -> Daemon:
        env = {**CLEAN_ENV, "COPYGATE_MDS": self._mds}
        log = self._folder / f"{name}.log"
        daemon = Daemon(name, self._network.argv(host, argv), log, lambda: True, env=env)
        self._held.callback(daemon.kill)
        return daemon.start()

    def _run(self, *argv: str, status: int | None = 0) -> int:
        env = {**CLEAN_ENV, "COPYGATE_MDS": self._mds}
        inside = self._network.argv("near", argv)
        return run(*inside, env=env, status=status, timeout=_LIMIT_S).returncode

    def _is_healthy(self) -> bool:
        return self._run(COPYGATE, "status", "--check", status=None) == 0

    def _fio(self, span: int, *options: str) -> list[str]:
        job = ["--name=job", "--ioengine=nbd", f"--uri={self._uri}", f"--size={span}"]
        # Without a new seed, each run would write the same data.
        return ["fio", "--thread", *job, "--randrepeat=0", *options]

    def _keep_schedule(self, span: int, stop: threading.Event) -> None:
        """In each period, a new snapshot replaces the recent one, and ranges are trimmed."""
        handle = libnbd.connect(self._uri)
        due = time.monotonic()
        while not stop.wait(due - time.monotonic()):
            due += _PERIOD_S
            self._run(COPYGATE, "snapshot", "create", f"v@recent-{self._recent + 1}")
            self._run(COPYGATE, "snapshot", "delete", f"v@recent-{self._recent}")
            self._recent += 1
            for offset in random.sample(range(0, span, _MIB), _TRIMS):
                handle.trim(_MIB, offset)
        libnbd.close(handle)

    @contextlib.contextmanager
    def _schedule(self, span: int) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            keeping = pool.submit(self._keep_schedule, span, stop)
            try:
                yield
            finally:
                stop.set()
            keeping.result()

    def limit_link(self, rate: str) -> None:
        """Limits the traffic towards the last zone."""
        bucket = ("tbf", "rate", rate, "burst", "256k", "latency", "20ms")
        self._run(which("tc") or "tc", "qdisc", "replace", "dev", "eth0", "root", *bucket)

    def _copied(self, port: int) -> int:
        """By a chunkserver on "far" since its start, including copies that did not finish."""

        def metrics() -> str:
            server = http.client.HTTPConnection(self._network.address("far"), port, timeout=60)
            with contextlib.closing(server):
                server.request("GET", "/metrics")
                return server.getresponse().read().decode()

        page = self._network.on("far", metrics)
        [value] = re.findall(r"^copygate_chunkserver_copied_bytes_total (.+)$", page, re.M)
        return int(float(value))

    def outage(self, span: int, block: int, iops: int) -> _Outage:
        """Kills the last zone under steady random writes, and starts it again."""
        options = [f"--bs={block}", f"--rate_iops={iops}", "--rw=randwrite", "--norandommap"]
        options += ["--iodepth=8", "--time_based", f"--runtime={2 * _LIMIT_S}"]
        wait_until(self._is_healthy, "a healthy cluster", limits=5)
        load = self._start("fio", "near", self._fio(span, *options))
        with self._schedule(span):
            time.sleep(_WARM_UP_S)
            for daemon in self._far.values():
                daemon.kill()
            time.sleep(_AWAY_S)
            began = time.monotonic()
            for daemon in self._far.values():
                daemon.start()
            while not self._is_healthy() and time.monotonic() - began < _LIMIT_S:
                time.sleep(2)
            seconds = time.monotonic() - began
        if not load.running:
            raise RuntimeError(f"fio has failed; see {load.log}")
        load.stop()
        reached = re.findall(r"write: IOPS=([\d.]+)(k?)", load.log.read_text())[-1]
        rate = float(reached[0]) * (1000 if reached[1] else 1)
        # The share of the span that so many random writes are expected to hit.
        share = 1 - math.exp(-rate * block * _AWAY_S / span)
        return _Outage(seconds, int(share * span), sum(map(self._copied, self._far)), rate * block)


@contextlib.contextmanager
def _cluster(folder: Path, *, is_pair: bool = False) -> Iterator[_Cluster]:
    folder.mkdir()
    with Network(["near", "far"], folder) as network, contextlib.ExitStack() as held:
        yield _Cluster(folder, network, held, is_pair=is_pair)
    shutil.rmtree(folder)


def _write_each_chunk(stack: Stack) -> None:
    data = os.urandom(_BLOCK)
    offsets = range(0, _PRUNED_CHUNKS * _CHUNK, _CHUNK)
    with (
        stack.new_session() as session,
        session.core() as client,
        client.open_volume("v") as volume,
        ThreadPoolExecutor(16) as pool,
    ):
        list(pool.map(lambda offset: volume.pwrite(data, offset), offsets))


def _checkpoint(stack: Stack) -> None:
    """Waits for deferred writes: chunk metadata, and the repacking that follows a checkpoint."""
    stack.copygate("scrub", "--wait", timeout=_LIMIT_S)  # it begins with a checkpoint
    settle(stack.folder)


def _deletion_bytes(folder: Path) -> int:
    """What reaches the disk when a snapshot is deleted that has no version of its own."""
    with Stack(folder, replicas=3) as stack, stack.new_session() as session:
        snapshots = Snapshots(session)
        stack.create_volume("v", str(_PRUNED_CHUNKS * _CHUNK))
        for name in ("v@old", "v@same"):
            _write_each_chunk(stack)
            snapshots.create(name)
        _checkpoint(stack)
        before = Counters.now(folder).device_bytes
        snapshots.delete("v@same")
        wait_until(lambda: len(snapshots.list("v")) == 1, "the deletion", interval=0.5, limits=5)
        _checkpoint(stack)
        written = Counters.now(folder).device_bytes - before
    shutil.rmtree(folder)
    if written == 0:
        raise RuntimeError(f"the kernel does not count the writes to the disk of {folder}")
    return written


def _chunk_bytes(data: Path) -> int:
    return sum(file.stat().st_blocks * 512 for file in data.glob("chunks/*/chunk_*"))


def measure_catch_up_space(folder: Path) -> list[Target]:
    """A clone is trimmed while a replica is away, for longer than the log reaches back."""
    options = ("--wal-size", "16M")
    with Stack(folder / "thin", replicas=3, chunkserver_options=options) as stack:
        stack.create_volume("golden", "1G")
        with stack.new_session() as session, session.core() as client:
            Snapshots(session).create("golden@base")
            Clones(session).create("golden@base", "vm")
            stack.chunkservers[2].stop()
            with client.open_volume("vm") as volume:
                for offset in range(256 * _MIB, _GIB, _CHUNK):
                    volume.trim(_CHUNK, offset)
                for number in range(1600):
                    volume.pwrite(os.urandom(64 << 10), number % 16 * _CHUNK)
            stack.chunkservers[2].start()
            wait_until(lambda: stack.chunkserver_metric("copied_bytes_total", 2), "a state copy")
            check = partial(stack.copygate, "status", "--check", status=None)
            wait_until(lambda: check().returncode == 0, "a healthy cluster", limits=5)
        _checkpoint(stack)
        source, _, copy = map(_chunk_bytes, stack.data_folders)
    shutil.rmtree(stack.folder)
    title = "space of a returning replica after a clone's trim / its source"
    return [Target(title, 1.2, copy / source, False, "x", f"{copy >> 10} KiB for {source >> 10}")]


def _describe(outage: _Outage) -> str:
    return (
        f"{outage.write_rate / _MIB:.1f} MiB/s of writes, {outage.missed >> 20} MiB missed, "
        f"{outage.copied >> 20} MiB copied, healthy after {outage.seconds:.0f} s"
    )


def _can_run(folder: Path) -> bool:
    reason = missing()
    if shutil.disk_usage(folder).free < _FREE_SPACE:
        reason = f"it needs {_FREE_SPACE // _GIB} GiB free in {folder}"
    if reason:
        say(f"  catching up is not measured: {reason}")
    return not reason


def _outages(folder: Path, *, is_pair: bool = False) -> tuple[_Outage, _Outage]:
    """With small writes, and on a slow link."""
    with _cluster(folder / "catch-up", is_pair=is_pair) as cluster:
        small = cluster.outage(_AGED, 4 << 10, 3000)
        say(f"  4K writes: {_describe(small)}")
        if small.copied == 0:
            raise RuntimeError("the log reached back over the outage, so nothing was copied")
        cluster.limit_link("200mbit")
        slow = cluster.outage(_SIZE, 32 << 10, 480)
        say(f"  32K writes on 200 Mbit/s: {_describe(slow)}")
    return small, slow


def measure_pair_catch_up(folder: Path) -> list[Target]:
    """The slower of the two outages, for one of two machines."""
    if not _can_run(folder):
        return []
    slowest = max(_outages(folder, is_pair=True))
    title = "two machines, healthy after a reboot under load"
    return [Target(title, 300, slowest.seconds, False, "s", _describe(slowest))]


def measure_catch_up(folder: Path) -> list[Target]:
    """The bytes and the time to catch up, and the cost of a deletion."""
    if not _can_run(folder):
        return []
    small, slow = _outages(folder)
    deletion_mib = _deletion_bytes(folder / "deletion") / _MIB
    say(f"  a deletion that frees nothing: {deletion_mib:.0f} MiB written")
    return [
        Target(BYTES_TITLE, 4, small.copied / small.missed, False, "x", _describe(small)),
        Target(TIME_TITLE, 300, slow.seconds, False, "s", _describe(slow)),
        Target(DELETION_TITLE, 100, deletion_mib, False, "MiB", "three replicas"),
    ]


def measure_catch_up_rate(folder: Path, rounds: int) -> list[Target]:
    """What the tracking of changes costs a healthy cluster."""
    return [compare_writes(folder, _RELEASE, 0.95, rounds)]
