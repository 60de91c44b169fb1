# SPDX-License-Identifier: BSD-3-Clause
"""CPU time for each request through the fio engine, against fio's nbd engine on our NBD server.

The store has one replica, on this machine. The time is that of fio and all servers.
"""

import statistics
from pathlib import Path

from loads import say
from measure import CACHE_IT, CACHED, Job, fio_engine, fio_nbd
from support.stack import Stack
from targets import Target
from window import settle

_SECONDS = 10
_LOADS = (("4K durable write", "randwrite", 0.75), ("4K cached read", "randread", 0.4))


def measure_fio_engine(folder: Path, rounds: int) -> list[Target]:
    """Each way has its own volume, and they take turns."""
    with Stack(folder / "fio-engine") as stack:
        for name in ("engine", "nbd"):
            stack.create_volume(name, CACHED)
        gateway = stack.gateway("nbd")
        pids = {each.name: each.pid for each in (stack.mds, stack.chunkserver, gateway.daemon)}
        ways = (
            lambda job: fio_engine(stack, "engine", job, pids, folder),
            lambda job: fio_nbd(gateway.uri, job, pids, folder),
        )
        for way in ways:
            way(Job("write", "1m", 8, CACHED))
        found = []
        for what, rw, limit in _LOADS:
            costs = ([], [])
            for _ in range(rounds):
                for way, cost in zip(ways, costs, strict=True):
                    settle(folder)
                    way(CACHE_IT)
                    cost.append(sum(way(Job(rw, "4k", 32, CACHED, _SECONDS)).cpu_us.values()))
            ours, peer = map(statistics.median, costs)
            for engine_us, nbd_us in zip(*costs, strict=True):
                say(f"  fio engine, {what}: {engine_us:.1f} µs (NBD: {nbd_us:.1f} µs)")
            title = f"fio engine, {what}, depth 32: CPU time / NBD"
            measured = f"{ours:.1f} to {peer:.1f} µs"
            found.append(Target(title, limit, ours / peer, False, "x", measured))
        return found
