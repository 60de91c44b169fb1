# SPDX-License-Identifier: BSD-3-Clause
"""What a create costs a file metadata service, alone in its cluster and as one of four."""

import contextlib
import statistics
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fs_loads
from loads import say
from measure import process_cpu_seconds
from support.fs import Shares
from support.process import Daemon
from support.stack import temporary_stack
from targets import Target

FILES = 1500
SERVICES = 4

Served = tuple[Daemon, Path]
"""A service, and a mount of its only file system."""


def measure_services(folder: Path, rounds: int) -> list[Target]:
    """All five services work at the same time, so they share the machine's caches and noise."""
    with contextlib.ExitStack() as exits:
        served = [*_cluster(exits, folder, 1), *_cluster(exits, folder, SERVICES)]
        costs = []
        for number in range(rounds):
            with ThreadPoolExecutor(len(served)) as pool:
                costs.append([*pool.map(_cost_us, served, [number] * len(served))])
            say(f"  CPU for each create, alone and as one of four: {[*map(round, costs[-1])]} us")
    alone, *several = map(statistics.median, zip(*costs, strict=True))
    deviation = max(abs(cost / alone - 1) for cost in several)
    shown = f"{min(several):,.0f} to {max(several):,.0f} us, and {alone:,.0f} us alone"
    what = f"file system, CPU for each create: {SERVICES} services differ from 1 by"
    return [Target(what, 10, 100 * deviation, False, "%", shown)]


def _cluster(exits: contextlib.ExitStack, folder: Path, count: int) -> list[Served]:
    shares = exits.enter_context(Shares(exits.enter_context(temporary_stack(folder)), 86_400))
    served = []
    for name in ["default", *map(str, range(1, count))]:
        service = shares.service("--service", name).start()
        shares.fs("create", name, "--service", name)
        served.append((service, shares.mount(name, "--cache-seconds=1")))
    return served


def _cost_us(served: Served, number: int) -> float:
    service, point = served
    (point / str(number)).mkdir()
    before = process_cpu_seconds(service.pid)
    for file in range(FILES):
        fs_loads.create(f"{point}/{number}/{file}")
    return 1e6 * (process_cpu_seconds(service.pid) - before) / FILES
