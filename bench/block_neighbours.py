# SPDX-License-Identifier: BSD-3-Clause
"""Runs loads on several volumes of one disk at the same time."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from block_loads import Run
from block_servers import Server
from measure import Job


def run_together(*groups: tuple[Sequence[Server], Job]) -> list[Run]:
    """Each volume of a group gets the group's job. Returns one run for each group.

    The disk's counters cannot be attributed to a volume, so the runs have no disk figures.
    """
    with ThreadPoolExecutor(sum(len(servers) for servers, _ in groups)) as pool:
        started = [[pool.submit(server.run, job) for server in servers] for servers, job in groups]
    finished = [[future.result() for future in futures] for futures in started]
    # All clients but the last to end count the others as foreign programs.
    disturbance = min(run["disturbance"] for runs in finished for run in runs)
    return [
        {
            "iops": sum(run["iops"] for run in runs),
            "p99_ms": max(run["p99_ms"] for run in runs),
            "disturbance": disturbance,
        }
        for runs in finished
    ]
