# SPDX-License-Identifier: BSD-3-Clause
"""Short loads on an iSCSI LUN with `qemu-img bench`."""

import re
from pathlib import Path
from typing import NamedTuple

from measure import drop_cached
from support.tools import run
from window import settle

_KIB = 1 << 10
_MIB = 1 << 20
_STRIDE = 7919
"""Blocks between two scattered requests. It is prime, so no block comes twice."""


class Load(NamedTuple):
    """A fixed number of requests of `size` bytes."""

    write: bool
    size: int
    depth: int
    requests: int
    step: int | None = None
    offset: int = 0


LOADS = {
    "1M uncached read, depth 8": Load(False, _MIB, 8, 2048),
    "4K uncached read, depth 32": Load(False, 4 * _KIB, 32, 60_000),
    "4K durable write, depth 32": Load(True, 4 * _KIB, 32, 40_000),
}


def command(url: str, load: Load) -> list[str]:
    """Without a step, requests of 1 MiB are sequential, and smaller ones are scattered."""
    step = load.step or load.size * (1 if load.size == _MIB else _STRIDE)
    words = ["qemu-img", "bench", "-f", "raw", "-t", "none", "-d", str(load.depth)]
    words += ["-s", str(load.size), "-S", str(step), "-c", str(load.requests)]
    words += ["-o", str(load.offset)]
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
