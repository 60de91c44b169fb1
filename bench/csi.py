# SPDX-License-Identifier: BSD-3-Clause
"""The CSI controller under a burst of CreateVolume calls."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.csi import controller, session_of
from support.stack import temporary_stack
from targets import Target

from gateway.api.volumes import Volumes

CALLS = 100


def measure_csi(folder: Path, rounds: int) -> list[Target]:
    """The slowest round counts. The peer is the library, which creates volumes without records."""
    ours, plain = [], []
    with (
        temporary_stack(folder) as stack,
        controller(stack) as driver,
        session_of(stack) as session,
        ThreadPoolExecutor(CALLS) as pool,
    ):
        for number in range(rounds):
            names = [f"pvc-{number}-{call}" for call in range(CALLS)]
            for times, create in (
                (ours, lambda name: driver.create(name, iops="1000")),
                (plain, lambda name: Volumes(session).create(name, 1 << 30).id),
            ):
                began = time.monotonic()
                if len(set(pool.map(create, names))) != CALLS:
                    raise RuntimeError("two names were given the same volume")
                times.append(time.monotonic() - began)
        status = Path(f"/proc/{driver.daemon.pid}/status").read_text()
    peak_mib = int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) / 1024
    compared = f"{max(ours) / max(plain):.1f} times the library's {max(plain):.2f} s"
    return [
        Target(f"CSI, {CALLS} concurrent CreateVolume calls", 10, max(ours), False, "s", compared),
        Target("CSI, peak memory of the controller", 150, peak_mib, False, "MiB", "resident"),
    ]
