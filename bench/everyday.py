# SPDX-License-Identifier: BSD-3-Clause
"""What the parts for everyday operations share. Each compares two operations in paired turns."""

import dataclasses
import time
from collections.abc import Callable
from pathlib import Path

import pairs
from block_loads import OURS
from targets import Target

MIB = 1 << 20


@dataclasses.dataclass(frozen=True)
class Setting:
    """`quick` takes sizes that only show that a part works."""

    folder: Path
    build: Path
    rounds: int
    quick: bool

    def compare(
        self,
        what: str,
        limit: float | None,
        unit: str,
        ours: Callable[[], float],
        baseline: Callable[[], float],
    ) -> Target:
        """Both functions return a rate in `unit`."""
        turns = {OURS: lambda: {"iops": ours()}, "baseline": lambda: {"iops": baseline()}}
        runs = pairs.take_turns(what, turns, self.rounds, extends=not self.quick)
        ratio, (mine, other) = pairs.ratio(*runs.values()), map(pairs.rate, runs.values())
        measured = f"{mine:,.0f} to {other:,.0f} {unit}; " + "{:.2f} to {:.2f}".format(
            *ratio.interval
        )
        return Target(what, limit, ratio.value, True, "x", measured)


def per_second(amount: float, action: Callable[..., object], *arguments: object) -> float:
    """The rate at which one call handles `amount`."""
    began = time.monotonic()
    action(*arguments)
    return amount / (time.monotonic() - began)
