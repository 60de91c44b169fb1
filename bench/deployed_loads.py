# SPDX-License-Identifier: BSD-3-Clause
"""CrystalDiskMark's loads on the configuration that `copygate setup` makes, and their targets."""

from block_loads import OURS, TGTD, Load, Results, median
from targets import Target

PLAIN = "without TLS"
RELEASE = "de8bc43a"
COMMAND_KIB = 256
"""The longest command of Microsoft's initiator: MaxTransferLength in the registry."""

DISK, TMPFS = "deployed-disk", "deployed-tmpfs"
TABLES = {DISK: "As from `setup`", TMPFS: "As from `setup`, on tmpfs"}
AGAINST_RELEASE = "deployed-release"
PARTS = ("deployed", *TABLES, AGAINST_RELEASE)

_SHAPES = {"1m-8": (1024, 8), "1m-1": (1024, 1), "4k-32": (4, 32), "4k-1": (4, 1)}


def _loads(part: str, against: tuple[str, ...]) -> dict[str, Load]:
    return {
        f"{part}-{rw}-{shape}": Load(
            part, rw if kib > 4 else f"rand{rw}", kib, depth, seconds, against, (part,)
        )
        for rw, seconds in (("read", 1), ("write", 2))
        for shape, (kib, depth) in _SHAPES.items()
    }


LOADS = _loads(DISK, (PLAIN, TGTD)) | _loads(TMPFS, (PLAIN, TGTD))
"""The published loads."""
ALL_LOADS = LOADS | _loads(AGAINST_RELEASE, (RELEASE,))

_LOWEST = {
    (f"{AGAINST_RELEASE}-read-4k-32", RELEASE): 1.25,
    (f"{AGAINST_RELEASE}-read-4k-1", RELEASE): 1.1,
    (f"{DISK}-read-1m-8", TGTD): 0.5,
}


def select(only: set[str]) -> list[str]:
    """The parts to measure. No parts means all, and `block` means the published ones."""
    chosen = only | set(TABLES if "block" in only else ())
    return [part for part in PARTS[1:] if not only or chosen & {part, "deployed"}]


def judge_deployed(results: Results) -> list[Target]:
    """One line for each load that was measured, and each contender."""
    targets = []
    for key, runs in results.items():
        load = ALL_LOADS[key]
        for name in load.against:
            ours, other = median(runs[OURS]), median(runs[name])
            cpu = (median(runs[side], "gateway_us") for side in (OURS, name))
            measured = "{:,.0f} to {:,.0f}/s; tgtd {:,.0f} to {:,.0f} µs".format(ours, other, *cpu)
            what = f"{TABLES.get(load.table, TABLES[DISK])}, {load.title} / {name}"
            targets.append(
                Target(what, _LOWEST.get((key, name)), ours / other, True, "x", measured)
            )
    return targets
