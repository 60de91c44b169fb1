# SPDX-License-Identifier: BSD-3-Clause
"""How closely a volume keeps its limits, and what a limit gains for the volume's neighbour."""

import json
import statistics
import subprocess
from pathlib import Path
from typing import Any

from loads import say
from measure import command_for
from support.stack import Stack
from targets import Target

_ACCURACY_S = 10.0
_NEIGHBOUR_S = 3.0
_ROUNDS = 3
_NOISY_IOPS = 500
# Comparison: title, option, limit, pattern, block size, the figure that is limited.
_LIMITS = {
    "iops": ("4K reads", "--iops", 2000, "randread", "4K", "iops"),
    "bandwidth": ("1M writes", "--bandwidth", 20 << 20, "write", "1M", "bytes_per_second"),
}


def _load(stack: Stack, volume: str, io: tuple[str, str], depth: int, seconds: float) -> list[str]:
    rw, block = io
    argv = [*command_for(stack), "bench", volume, "--rw", rw, "--bs", block]
    argv += ["--iodepth", str(depth), "--runtime", str(seconds), "--size", "128M", "--json"]
    return argv + (["--destroy-data"] if "write" in rw else [])


def _run(argv: list[str]) -> dict[str, Any]:
    return dict(json.loads(subprocess.run(argv, stdout=subprocess.PIPE, check=True).stdout))


def _neighbour_iops(stack: Stack) -> float:
    """4 KiB writes at depth 1, while the other volume takes 64 KiB writes at depth 32."""
    noise = _load(stack, "noisy", ("randwrite", "64K"), 32, _NEIGHBOUR_S + 1)
    with subprocess.Popen(noise, stdout=subprocess.DEVNULL) as noisy:
        done = _run(_load(stack, "neighbour", ("randwrite", "4K"), 1, _NEIGHBOUR_S))
    if noisy.returncode != 0:
        raise RuntimeError(f"the noisy load failed with status {noisy.returncode}")
    return float(done["iops"])


def measure_limits(folder: Path) -> dict[str, Any]:
    """Measures each kind of limit once, and the neighbour with and without a limit in turns."""
    found: dict[str, Any] = {}
    with Stack(folder / "limits") as stack:
        for volume in ("noisy", "neighbour"):
            stack.create_volume(volume, "1G")
            _run(_load(stack, volume, ("write", "1M"), 8, 1.5))
        for name, (title, option, limit, rw, block, figure) in _LIMITS.items():
            stack.copygate("volume", "limit", "noisy", "--clear", option, str(limit))
            found[name] = _run(_load(stack, "noisy", (rw, block), 8, _ACCURACY_S))[figure]
            say(f"  {title} with {option} {limit}: {found[name]:,.0f}/s")
        turns: dict[str, list[float]] = {"unlimited": [], str(_NOISY_IOPS): []}
        for _ in range(_ROUNDS):
            for value, rates in turns.items():
                stack.copygate("volume", "limit", "noisy", "--clear", "--iops", value)
                rates.append(_neighbour_iops(stack))
                say(f"  neighbour of a volume with --iops {value}: {rates[-1]:,.0f}/s")
    found["beside_unlimited"], found["beside_limited"] = map(statistics.median, turns.values())
    return found


def judge_limits(found: dict[str, Any]) -> list[Target]:
    """The targets, if the part was measured."""
    if not found:
        return []
    targets = []
    for name, (title, option, limit, *_) in _LIMITS.items():
        what, deviation = f"{title}: deviation from {option}", 100 * abs(found[name] / limit - 1)
        targets.append(Target(what, 5, deviation, False, "%", f"{found[name]:,.0f} of {limit:,}/s"))
    limited, unlimited = found["beside_limited"], found["beside_unlimited"]
    what = "4K write, depth 1: beside a limited / an unlimited volume"
    gain, measured = limited / max(unlimited, 1e-9), f"{limited:,.0f} to {unlimited:,.0f}/s"
    return [*targets, Target(what, 1.0, gain, True, "x", measured)]
