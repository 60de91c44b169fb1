# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI with `qemu-img bench`, against tgtd's own backing store with direct, durable IO."""

import contextlib
import re
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from iscsi import Target as Tgtd
from loads import say
from measure import drop_cached
from support.stack import Stack
from support.tools import run
from targets import Target
from window import settle

OURS = "Copygate"
PEER = "tgtd rdwr, direct"

_KIB = 1 << 10
_MIB = 1 << 20
_SPAN = 2048 * _MIB
_STRIDE = 7919
"""Blocks between two scattered requests. It is prime, so no block comes twice."""


class Load(NamedTuple):
    """`limit` is the lowest ratio to the peer."""

    write: bool
    size: int
    depth: int
    requests: int
    limit: float


LOADS = {
    "1M uncached read, depth 8": Load(False, _MIB, 8, 2048, 1.0),
    "4K uncached read, depth 32": Load(False, 4 * _KIB, 32, 60_000, 1.3),
    "4K durable write, depth 32": Load(True, 4 * _KIB, 32, 40_000, 1.48),
}


def command(url: str, load: Load) -> list[str]:
    """Requests of 1 MiB are sequential, and smaller ones are scattered."""
    step = load.size * (1 if load.size == _MIB else _STRIDE)
    words = ["qemu-img", "bench", "-f", "raw", "-t", "none", "-d", str(load.depth)]
    words += ["-s", str(load.size), "-S", str(step), "-c", str(load.requests)]
    return [*words, *(("-w", "--pattern=165") if load.write else ()), url]


def run_seconds(url: str, load: Load) -> float:
    """Runs the load and returns its duration."""
    printed = run(*command(url, load), timeout=600).stdout
    seconds = re.search(r"Run completed in ([\d.]+) seconds", printed)
    if seconds is None:
        raise RuntimeError(f"qemu-img bench printed no time: {printed}")
    return float(seconds[1])


def rate(url: str, load: Load, folder: Path) -> float:
    """Requests per second."""
    if not load.write:
        drop_cached(folder)
    seconds = run_seconds(url, load)
    if load.write:
        settle(folder)
    return load.requests / seconds


@contextlib.contextmanager
def serving(folder: Path, span: int = _SPAN) -> Iterator[dict[str, Tgtd]]:
    """Both targets, filled, with the same iSCSI parameters."""
    with Stack(folder / "store") as stack, contextlib.ExitStack() as running:
        stack.create_volume("disk", str(span))
        with (folder / "file").open("wb") as file:
            file.truncate(span)
        luns = {
            OURS: ["--bstype", "copygate", "-b", "disk", "--bsopts", f"mds={stack.mds_address}"],
            PEER: ["--bstype", "rdwr", "-b", str(folder / "file"), "--bsoflags", "direct:sync"],
        }
        targets = {}
        for number, (name, lun) in enumerate(luns.items(), 20):
            targets[name] = Tgtd(name, lun, folder, number, tuned=True, ours=name == OURS).start()
            running.callback(targets[name].kill)
            say(f"  filling: {name}")
            # Overwrites make the log grow to its full size.
            count = span // _MIB * (2 if name == OURS else 1)
            rate(targets[name].url, Load(True, _MIB, 8, count, 0), folder)
        yield targets


def measure_iscsi_direct(folder: Path, rounds: int) -> list[Target]:
    """Runs each load on both targets in turns."""
    folder /= "iscsi-direct"
    folder.mkdir()
    found = []
    with serving(folder) as targets:
        for title, load in LOADS.items():
            rates: dict[str, list[float]] = {name: [] for name in targets}
            for turn in range(1, rounds + 1):
                for name, target in targets.items():
                    rates[name].append(rate(target.url, load, folder))
                    say(f"  iSCSI, {title}, turn {turn}: {name}: {rates[name][-1]:,.0f}/s")
            ours, peer = (statistics.median(rates[name]) for name in (OURS, PEER))
            what, measured = f"iSCSI, {title} / {PEER}", f"{ours:,.0f} to {peer:,.0f}/s"
            found.append(Target(what, load.limit, ours / peer, True, "x", measured))
    return found
