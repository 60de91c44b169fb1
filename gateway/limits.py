# SPDX-License-Identifier: BSD-3-Clause
"""The kinds of IO limits and their valid ranges, for the library and the MDS."""

from gateway.units import format_size

KINDS = ("iops", "read_iops", "write_iops", "bandwidth", "read_bandwidth", "write_bandwidth")
"""In the order of ThrottleType, which counts from 1."""
IOPS_RANGE = range(10, 10_000_000 + 1)
BANDWIDTH_RANGE = range(64 << 10, (1 << 40) + 1)
BURST_SECONDS_RANGE = range(1, 3600 + 1)
BURST_SECONDS_DEFAULT = 10


def title(kind: str) -> str:
    """The name of a kind in a sentence."""
    return kind.replace("_", " ").replace("iops", "IOPS")


def format_limit(kind: str, rate: int) -> str:
    """A rate with its unit."""
    return f"{rate} IOPS" if kind.endswith("iops") else f"{format_size(rate)}/s"


def problem(kind: str, rate: int, burst: int | None, burst_seconds: int | None) -> str | None:
    """Why a limit is not valid; None if it is."""
    valid = IOPS_RANGE if kind.endswith("iops") else BANDWIDTH_RANGE
    for what, value in (("limit", rate), ("burst", burst)):
        if value is not None and value not in valid:
            low, high = format_limit(kind, valid[0]), format_limit(kind, valid[-1])
            given = format_limit(kind, value)
            return f"the {title(kind)} {what} must be between {low} and {high}, not {given}"
    if burst is None:
        return None if burst_seconds is None else "a burst length requires a burst"
    if burst <= rate:
        return (
            f"the {title(kind)} burst of {format_limit(kind, burst)} must be above the limit of "
            f"{format_limit(kind, rate)}"
        )
    if burst_seconds not in BURST_SECONDS_RANGE:
        return f"a burst must last 1 to {BURST_SECONDS_RANGE[-1]} seconds, not {burst_seconds}"
    return None
