# SPDX-License-Identifier: BSD-3-Clause
"""One of three replicas is away for a while, and catches up while the writes continue."""

import contextlib
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from chaos.network import Network, missing
from checksums import compare_writes
from loads import say
from support.process import Daemon, says, unix_accepts
from support.tools import CLEAN_ENV, COPYGATE, RUN_FOLDER, run, which
from support.waiting import wait_until
from targets import Target

_RELEASE = "de8bc43a"
_SIZE = "8G"
_AWAY_S = 75
_LIMIT_S = 1200


class _Outage(NamedTuple):
    seconds: float  # from the start of the chunkserver until the cluster is healthy
    written: int  # bytes, while it was away
    copied: int


class _Cluster:
    """Default settings. The third chunkserver is on the host "far", and all else on "near"."""

    def __init__(self, folder: Path, network: Network, held: contextlib.ExitStack) -> None:
        self._folder, self._network, self._held = folder, network, held
        self._mds = f"{network.address('near')}:6700"
        self._socket = RUN_FOLDER / "catch-up.sock"
        mds = ["mds", "--data", str(folder / "mds"), "--listen", self._mds, "--replicas", "3"]
        self._start("mds", "near", [COPYGATE, *mds, "--allow-remote"])
        for number, host in enumerate(("near", "near", "far"), 1):
            name = f"chunkserver-{number}"
            argv = [COPYGATE, "chunkserver", "--data", str(folder / name), "--zone", f"z{number}"]
            argv += ["--listen", f"{network.address(host)}:{6710 + number}", "--allow-remote"]
            self._far = self._start(name, host, argv)
            wait_until(lambda: says(self._far.log, " ready at "), name)
        wait_until(self._is_healthy, "a healthy cluster")
        self._run(COPYGATE, "volume", "create", "v", _SIZE)
        serve = [COPYGATE, "nbd", "serve", "v", "--listen", f"unix:{self._socket}"]
        self._start("nbd", "near", serve)
        wait_until(lambda: unix_accepts(self._socket), "the NBD server")
        self._run(*self._fio("--rw=write", "--bs=1M", "--iodepth=4", "--rate=80m"))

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

    def _fio(self, *options: str) -> list[str]:
        uri = f"--uri=nbd+unix:///v?socket={self._socket}"
        return ["fio", "--thread", "--name=job", "--ioengine=nbd", uri, f"--size={_SIZE}", *options]

    def limit_link(self, rate: str) -> None:
        """Limits the traffic towards the third chunkserver."""
        bucket = ("tbf", "rate", rate, "burst", "256k", "latency", "20ms")
        self._run(which("tc") or "tc", "qdisc", "replace", "dev", "eth0", "root", *bucket)

    def _copied(self) -> int:
        amounts = re.findall(r"copied the state .*, (\d+) KiB in", self._far.log.read_text())
        return sum(map(int, amounts)) << 10

    def outage(self, block: int, iops: int) -> _Outage:
        """Kills the third chunkserver under steady random writes, and starts it again."""
        options = [f"--bs={block}", f"--rate_iops={iops}", "--rw=randwrite", "--norandommap"]
        options += ["--iodepth=8", "--time_based", f"--runtime={2 * _LIMIT_S}"]
        wait_until(self._is_healthy, "a healthy cluster", limits=5)
        load = self._start("fio", "near", self._fio(*options))
        time.sleep(20)
        before = self._copied()
        self._far.kill()
        time.sleep(_AWAY_S)
        began = time.monotonic()
        self._far.start()
        while not self._is_healthy() and time.monotonic() - began < _LIMIT_S:
            time.sleep(2)
        seconds = time.monotonic() - began
        if not load.running:
            raise RuntimeError(f"fio has failed; see {load.log}")
        load.stop()
        reached = re.findall(r"write: IOPS=([\d.]+)(k?)", load.log.read_text())[-1]
        rate = float(reached[0]) * (1000 if reached[1] else 1)
        return _Outage(seconds, int(rate * block * _AWAY_S), self._copied() - before)


@contextlib.contextmanager
def _cluster(folder: Path) -> Iterator[_Cluster]:
    folder.mkdir()
    with Network(["near", "far"], folder) as network, contextlib.ExitStack() as held:
        yield _Cluster(folder, network, held)


def _describe(outage: _Outage) -> str:
    return (
        f"{outage.written >> 20} MiB written while away, {outage.copied >> 20} MiB copied, "
        f"healthy after {outage.seconds:.0f} s"
    )


def measure_catch_up(folder: Path, rounds: int) -> list[Target]:
    """The bytes and the time to catch up, and the cost for a healthy cluster."""
    if reason := missing():
        say(f"  catching up is not measured: {reason}")
        return []
    with _cluster(folder / "catch-up") as cluster:
        small = cluster.outage(4 << 10, 3000)
        say(f"  4K writes: {_describe(small)}")
        if small.copied == 0:
            raise RuntimeError("the log reached back over the outage, so nothing was copied")
        cluster.limit_link("200mbit")
        slow = cluster.outage(32 << 10, 480)
        say(f"  32K writes on 200 Mbit/s: {_describe(slow)}")
    bytes_title = "Catching up, 4K writes: bytes copied for each byte missed"
    time_title = f"Catching up after {_AWAY_S} s, 15 MiB/s of writes on 200 Mbit/s"
    return [
        Target(bytes_title, 4, small.copied / small.written, False, "x", _describe(small)),
        Target(time_title, 300, slow.seconds, False, "s", _describe(slow)),
        compare_writes(folder, _RELEASE, 0.95, rounds),
    ]
