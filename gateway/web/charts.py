# SPDX-License-Identifier: BSD-3-Clause
"""Lays out the charts of the overview in a box of 300 by 100."""

import math
from collections.abc import Callable
from dataclasses import dataclass

from gateway.health.activity import Activity, format_latency
from gateway.units import format_size

SPAN_S = 600


@dataclass(frozen=True)
class Chart:
    title: str
    top: str
    lines: dict[str, str]
    """The SVG paths of "read" and "write"."""
    latest: dict[str, str]


def of(activity: Activity) -> list[Chart]:
    return [
        _chart(activity, "IOPS", "iops", "{:,.0f}".format),
        _chart(activity, "Bandwidth", "bandwidth", lambda value: f"{format_size(int(value))}/s"),
        _chart(activity, "Latency", "latency_us", format_latency),
    ]


def _chart(activity: Activity, title: str, key: str, show: Callable[[float], str]) -> Chart:
    samples = activity.samples[-(SPAN_S // activity.step_s) :]
    series = {way: [getattr(s, f"{way}_{key}") for s in samples] for way in ("read", "write")}
    peak = max([100, *(value or 0 for values in series.values() for value in values)])
    if key == "bandwidth":
        top = 2 ** max(20, math.ceil(math.log2(peak)))
    else:
        unit = 10 ** math.floor(math.log10(peak))
        top = math.ceil(peak / unit) * unit
    step = 300 * activity.step_s / SPAN_S
    return Chart(
        title,
        show(top),
        {way: _path(values, step, top) for way, values in series.items()},
        {
            way: show(v[-1]) if v and v[-1] is not None else "idle" if v else "no data"
            for way, v in series.items()
        },
    )


def _path(values: list[float | None], step: float, top: float) -> str:
    """A missing value leaves a gap. The "h0" makes a lone point visible."""
    parts, is_drawing = [], False
    for age, value in enumerate(reversed(values)):
        if value is not None:
            point = f"{300 - age * step:g} {100 - 100 * value / top:.0f}"
            parts.append(f"L{point}" if is_drawing else f"M{point}h0")
        is_drawing = value is not None
    return "".join(parts)
