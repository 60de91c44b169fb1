# SPDX-License-Identifier: BSD-3-Clause
"""For how long nobody serves the metadata of a large cluster when the server that leads dies, and
what requests to volumes notice of it.
Run: .venv/bin/python bench/failover.py [--volumes N] [--chunkservers N] [--copysets N]

A real etcd of three members and two metadata servers, as `copygate mds` starts them; simulated
chunkservers report to whoever leads, and a client makes folders all the time. The one
that leads is killed again and again. The default lease is 2 s.

Then a small cluster of real chunkservers, whose volume is written and read by a client that checks
what it reads: the longest request of some seconds in which the leader dies, and of as many before.
"""

import argparse
import asyncio
import contextlib
import random
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import grpc.aio

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from metadata import CHANNELS, Cluster, fill
from support.cells import default_layout
from support.etcd import Etcd
from support.process import Daemon, free_port, tcp_accepts
from support.stack import Stack
from support.tools import CLEAN_ENV, COPYGATE, run
from support.waiting import wait_until
from support.writer import Mix, Writer

from gateway.client.mds import MdsClient
from gateway.daemon.backoff import Backoff
from gateway.mds.config import MdsConfig
from gateway.mds.doors.context import HEARTBEATS_PER_S

SETTLE_S = 15
"""Until a server that was started again follows the other one."""
WINDOW_S = 5
"""In which a dead server is followed by another one."""
VOLUME_BYTES = 1 << 30


class Servers:
    """Two metadata servers on an etcd that has the cluster's metadata."""

    def __init__(self, folder: Path, store: Path) -> None:
        self.etcd = Etcd(folder, 3, "--quota-backend-bytes=8589934592")
        self._where = ("--etcd", ",".join(self.etcd.endpoints))
        self._store = store
        self.ports = [free_port() for _ in range(2)]
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports]
        self.daemons = [self._daemon(folder / f"mds{i}", port) for i, port in enumerate(self.ports)]

    def _daemon(self, folder: Path, port: int) -> Daemon:
        command = [COPYGATE, "mds", *self._where, "--data", str(folder), "--listen"]
        command += [f"127.0.0.1:{free_port()}", "--grpc-listen", f"127.0.0.1:{port}"]
        return Daemon(
            str(port),
            command,
            folder.with_suffix(".log"),
            lambda: tcp_accepts(port),
            env=CLEAN_ENV,
        )

    def start(self) -> None:
        """Moves the store to etcd, which takes a while."""
        self.etcd.start()
        move = ("mds", "--data", str(self._store), *self._where, "migrate", "--to-etcd")
        run(COPYGATE, *move, timeout=3000)
        for daemon in self.daemons:
            daemon.start()

    def stop(self) -> None:
        """Kills all of them."""
        for daemon in self.daemons:
            daemon.kill()
        self.etcd.stop()

    def leader(self) -> Daemon:
        """The one that etcd names."""

        def named() -> str:
            return self.etcd.ctl("get", "copygate/leader", "--print-value-only").stdout.strip()

        said = wait_until(named, "a leader", interval=0)
        return self.daemons[self.ports.index(int(said.rpartition(":")[2]))]


async def report(addresses: Sequence[str], requests: Sequence[bytes]) -> None:
    """Some chunkservers report; they go on to the other server when one refuses."""
    channels = [grpc.aio.insecure_channel(address) for address in addresses]
    beats = [c.unary_unary("/copygate.ClusterService/Heartbeat") for c in channels]
    current, interval_s = 0, max(1, CHANNELS * len(requests) / HEARTBEATS_PER_S)

    async def beat_always(request: bytes) -> None:
        nonlocal current
        pause_s = random.uniform(0, interval_s)  # noqa: S311
        backoff = Backoff(interval_s / 10, interval_s, spread=0.5)  # as Servers.call
        while True:
            await asyncio.sleep(pause_s)
            asked, pause_s = current, interval_s
            try:
                await beats[asked](request, timeout=2)
                backoff.reset()
            except grpc.aio.AioRpcError:
                current = 1 - asked if asked == current else current
                pause_s = backoff.take()

    await asyncio.gather(*map(beat_always, requests))


async def measure(servers: Servers, cluster: Cluster, times: int) -> None:
    """Prints how long it takes."""
    requests = [cluster.heartbeat(i) for i in range(1, cluster.servers + 1)]
    reports = [
        asyncio.create_task(report(servers.addresses, requests[n::CHANNELS]))
        for n in range(CHANNELS)
    ]
    async with MdsClient(",".join(servers.addresses), timeout_s=600) as client:
        await client.create_folder("/first")
        led, answered = [], []

        async def wait_for_another(before: Daemon, began: float) -> None:
            while await asyncio.to_thread(servers.leader) is before:
                pass
            led.append(time.monotonic() - began)

        for number in range(times):
            await asyncio.sleep(SETTLE_S)
            leader = await asyncio.to_thread(servers.leader)
            leader.kill()
            began = time.monotonic()
            watching = asyncio.create_task(wait_for_another(leader, began))
            await client.create_folder(f"/after{number}")
            answered.append(time.monotonic() - began)
            await watching
            leader.start()
    for what, times_s in (("another one leads", led), ("a client is answered", answered)):
        print(f"{what:20} {statistics.median(times_s):5.2f} s median {max(times_s):5.2f} s longest")
    for task in reports:
        task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.gather(*reports)


def measure_requests(folder: Path, times: int) -> None:
    """Prints the longest requests to a volume."""

    def longest_ms() -> float:
        writer.stats.longest = 0.0
        time.sleep(WINDOW_S)
        return 1000 * writer.stats.longest

    folder.mkdir()
    etcd = Etcd(folder, 3).start()
    with Stack(folder / "stack", etcd=etcd.endpoints, replicas=3) as stack:
        stack.create_volume("disk", str(VOLUME_BYTES))
        uri, layout = stack.gateway("disk").uri, default_layout(VOLUME_BYTES)
        writer = Writer(uri, layout, seed=1, depth=4, mix=Mix(zero=0, trim=0)).start()
        before, during = [], []
        for _ in range(times):
            time.sleep(SETTLE_S)
            before.append(longest_ms())
            leader = stack.leading_metadata_server(etcd)
            leader.kill()
            during.append(longest_ms())
            leader.start()
        writer.stop()
    etcd.stop()
    for what, found in (("before the leader dies", before), ("while it is followed", during)):
        print(
            f"longest request {what:22} {statistics.median(found):5.0f} ms median "
            f"{max(found):5.0f} ms at most"
        )


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chunkservers", type=int, default=1000)
    parser.add_argument("--copysets", type=int, default=100_000)
    parser.add_argument("--volumes", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=5)
    parser.add_argument("--folder", type=Path, help="has a store of metadata.py's --folder")
    chosen = parser.parse_args()
    cluster = Cluster(chosen.chunkservers, chosen.copysets, chosen.volumes)
    with tempfile.TemporaryDirectory(prefix="copygate-bench-") as temporary:
        measure_requests(Path(temporary, "small"), chosen.times)
        store = Path(temporary, "store")
        store.mkdir()
        config = MdsConfig(
            store=store / "metadata.sqlite", listen=("127.0.0.1:0",),
            grpc_listen=("127.0.0.1:0",), replicas=3,
        )  # fmt: skip
        if chosen.folder:
            shutil.copy(chosen.folder / config.store.name, config.store)
        else:
            asyncio.run(fill(config, cluster))
        servers = Servers(Path(temporary), store)
        try:
            servers.start()
            asyncio.run(measure(servers, cluster, chosen.times))
        finally:
            servers.stop()


if __name__ == "__main__":
    main()
