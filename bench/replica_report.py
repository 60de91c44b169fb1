# SPDX-License-Identifier: BSD-3-Clause
"""What replication has to reach, against what was measured; the table of its loads."""

import statistics
from typing import Any

from rich.table import Table
from targets import Target, console

EVENTS = {"pauses", "failover", "rejoin", "idle", "start"}
"""What is measured beside loads."""


def judge_replicas(found: dict[str, Any]) -> list[Target]:
    """The targets whose figures are there."""
    targets: list[Target] = []
    if "pauses" in found:
        targets += _judge_pauses(found["pauses"])
    if "failover" in found:
        calm, kills = (max(found["failover"][key]) for key in ("calm", "kills"))
        measured = f"{kills * 1000:.0f} ms; {calm * 1000:.0f} ms when nothing happens"
        what = "leading metadata server killed: longest write is longer by"
        targets.append(Target(what, 0.1, kills - calm, False, "s", measured))
    if "rejoin" in found:
        before, rates = found["rejoin"]["before"], found["rejoin"]["rates"]
        measured = f"{before:,.0f}/s before, {min(rates):,.0f}/s while it catches up"
        what = "4K durable writes while a wiped chunkserver catches up / before"
        targets.append(Target(what, 0.8, min(rates) / before, True, "x", measured))
    if "idle" in found:
        worst = max(found["idle"]["cores"]) * 100
        what = f"idle CPU, {found['idle']['copysets']} copysets, each chunkserver"
        targets.append(Target(what, 2.0, worst, False, "% of a core", "the worst of three"))
    if "start" in found:
        start = found["start"]
        what = f"start of {start['copysets']} copysets"
        measured = f"ports open after {start['serving_s']:.2f} s"
        targets.append(Target(what, 5.0, start["leaders_s"], False, "s", measured))
    return targets


def _judge_pauses(pauses: dict[str, Any]) -> list[Target]:
    targets = []
    calm = f"{pauses['calm'] * 1000:.0f} ms when nothing happens"
    for what, key, limit in (
        ("leader killed", "kills", 1.5),
        ("planned transfer", "transfers", 0.05),
    ):
        times = pauses[key]
        if times:
            median = statistics.median(times) * 1000
            measured = f"{len(times)} times, median {median:.0f} ms; {calm}"
            text = f"{what}, depth 32: longest pause"
            targets.append(Target(text, limit, max(times), False, "s", measured))
    return targets


def print_replicas(found: dict[str, Any]) -> None:
    """Rates, latencies, and what the machine did for each IO."""
    for comparison, rows in found.items():
        if comparison in EVENTS:
            continue
        table = Table(title=f"replicas: {comparison} (medians)", title_justify="left")
        names = ("contender", "IO/s", "MiB/s", "p50 us", "p99 us", "busy us an IO")
        names += ("system calls", "switches", "device writes", "device KiB", "flushes")
        names += ("% stolen by the host",)
        for name in names:
            table.add_column(name, justify="left" if name == "contender" else "right")
        for name, row in rows.items():
            table.add_row(
                name,
                f"{row['iops']:,.0f}",
                f"{row['bytes_per_second'] / (1 << 20):,.1f}",
                f"{row['latency_us'].get('p50', 0):,.0f}",
                f"{row['latency_us'].get('p99', 0):,.0f}",
                f"{row['busy_us']:.1f}",
                *(_each(row, key) for key in ("system_calls", "switches", "device_writes")),
                _each(row, "device_bytes", 1024),
                _each(row, "device_flushes"),
                _each(row, "stolen", 0.01),
            )
        console().print(table)


def _each(row: dict[str, Any], key: str, unit: float = 1) -> str:
    return "" if row[key] is None else f"{row[key] / unit:.2f}"
