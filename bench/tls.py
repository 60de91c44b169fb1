# SPDX-License-Identifier: BSD-3-Clause
"""Three replicas over TLS, against three over plain TCP."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from loads import say
from measure import command_for
from support.secured import SecuredStack
from support.stack import Stack
from targets import Target
from window import Window, bench_report, medians, settle, watch

PLAIN = "3 replicas, plain TCP"
TLS = "3 replicas, TLS"

_SPAN = "256M"
_FILL_S = 8.0
# Comparison: title, pattern, block size, depth, lowest ratio.
_LOADS = {
    "tls-write-4k": ("4K durable write, depth 32", "randwrite", "4K", 32, 0.8),
    "tls-read-4k": ("4K cached read, depth 32", "randread", "4K", 32, 0.8),
    "tls-write-1m": ("1M sequential write, depth 8", "write", "1M", 8, 0.6),
    "tls-read-1m": ("1M sequential read, depth 8", "read", "1M", 8, 0.6),
}


@contextlib.contextmanager
def over_tcp(stack: Stack, size: str = "1G", *, deployed: bool = False) -> Iterator[None]:
    """Runs `stack` as if each process had a machine of its own. With `deployed`, the clients share
    the first chunkserver's.

    A chunkserver offers Unix sockets to callers on its machine, unless their names are taken.
    """
    with contextlib.ExitStack() as held:
        for port in stack.chunkserver_ports:
            taken = held.enter_context(socket.socket(socket.AF_UNIX))
            taken.bind(f"\0copygate-rpc/127.0.0.1:{port}")
        for port in stack.chunkserver_ports[1:] if deployed else ():
            taken = held.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            taken.bind(f"\0copygate/127.0.0.1:{port}")
        held.enter_context(stack)
        stack.create_volume("bench", size)
        yield


def loopback_bytes() -> int:
    """What the loopback interface has carried."""
    return int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())


def measure_tls(folder: Path, rounds: int, seconds: float) -> dict[str, Any]:
    """Runs each load on both clusters in turns."""
    seconds = max(seconds, 3.5)  # watch() looks at the middle of it
    secured = SecuredStack(folder / "tls", replicas=3)
    stacks = {PLAIN: Stack(folder / "plain", replicas=3), TLS: secured}
    identities = {PLAIN: "none", TLS: str(secured.admin)}

    def run(name: str, rw: str, block: str, depth: int, duration: float) -> Window:
        argv = ["env", "COPYGATE_LOCAL_READS=off", *command_for(stacks[name])]
        argv += ["--identity", identities[name], "bench", "bench", "--rw", rw, "--bs", block]
        argv += ["--iodepth", str(depth), "--runtime", str(duration), "--size", _SPAN, "--json"]
        argv += ["--destroy-data"] if "write" in rw else []
        pids = [daemon.pid for s in stacks.values() for daemon in (s.mds, *s.chunkservers)]
        before = loopback_bytes()
        window = watch(argv, bench_report, folder, duration, pids)
        if loopback_bytes() - before < 0.9 * window.bytes_per_second * duration:
            raise RuntimeError(f"{name}: the data of {rw} {block} did not travel over TCP")
        if "write" in rw:
            settle(folder)
        return window

    found: dict[str, Any] = {}
    with over_tcp(stacks[PLAIN]), over_tcp(secured):
        for name in stacks:
            say(f"  filling: {name}")
            run(name, "write", "1M", 8, _FILL_S)
        for comparison, (title, rw, block, depth, _) in _LOADS.items():
            windows: dict[str, list[Window]] = {name: [] for name in stacks}
            for turn in range(1, rounds + 1):
                for name, done in windows.items():
                    done.append(run(name, rw, block, depth, seconds))
                    say(f"  {title}, turn {turn}: {name}: {done[-1].iops:,.0f}/s")
            found[comparison] = {name: medians(done) for name, done in windows.items()}
    return found


def judge_tls(found: dict[str, Any]) -> list[Target]:
    """The targets whose figures are there."""
    targets = []
    for comparison, (title, *_, limit) in _LOADS.items():
        if comparison in found:
            tls, plain = (found[comparison][name]["iops"] for name in (TLS, PLAIN))
            what, measured = f"{title}: {TLS} / plain TCP", f"{tls:,.0f} to {plain:,.0f}/s"
            targets.append(Target(what, limit, tls / max(plain, 1e-9), True, "x", measured))
    return targets
