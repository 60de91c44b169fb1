# SPDX-License-Identifier: BSD-3-Clause
"""One disk of a pair begins to need three seconds for each durable write."""

import time
from pathlib import Path

from chaos.shims import Shims
from support.cells import default_layout
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer
from targets import Target

_SIZE = 1 << 30
_WRITE_MS = 3000
_WINDOW_S = 5
_TARGET_S, _LIMIT_S = 30, 120


def _rate(writer: Writer, seconds: float) -> float:
    before, began = writer.stats.acknowledged, time.monotonic()
    time.sleep(seconds)
    writer.check()
    return (writer.stats.acknowledged - before) / (time.monotonic() - began)


def measure_slow_disk(folder: Path) -> list[Target]:
    """The time until the first of five seconds in each of which a client has half its rate."""
    slow = folder / "disk.slow"
    options = ("--backend", "epoll")  # io_uring does not pass the shim
    with Stack(folder / "slow-disk", replicas=2, chunkserver_options=options) as stack:
        disk, trigger = stack.chunkserver, {"COPYGATE_TEST_EIO": str(slow.with_suffix(""))}
        disk.stop()
        disk.environment |= Shims(folder).environment("", trigger)
        disk.start()
        stack.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")
        stack.create_volume("v", str(_SIZE))
        wait_until(lambda: stack.copygate_json("status")["ready"], "a ready cluster")
        writer = Writer(stack.gateway("v").uri, default_layout(_SIZE), seed=3, depth=8).start()
        writer.advance(1000)
        normal = _rate(writer, _WINDOW_S)
        slow.write_text(str(_WRITE_MS))
        began = recovered = time.monotonic()
        try:
            while time.monotonic() - recovered < _WINDOW_S and recovered - began < _LIMIT_S:
                if _rate(writer, 1) < normal / 2:
                    recovered = time.monotonic()
        finally:
            slow.unlink()
        writer.stop()
    what = "two machines, until a client has half its rate again when a disk needs 3 s for a write"
    return [Target(what, _TARGET_S, recovered - began, False, "s", f"{normal:.0f} writes/s before")]
