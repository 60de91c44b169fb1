# SPDX-License-Identifier: BSD-3-Clause
"""Sizes as people write them. Every unit is a power of two: 1K = 1 KiB = 1024 bytes."""

import math
import re
from fractions import Fraction

from gateway.errors import InvalidArgumentError

_UNITS = {"": 0, "B": 0, "K": 1, "M": 2, "G": 3, "T": 4, "P": 5, "E": 6}
_PATTERN = re.compile(r"(\d{1,20})(?:\.(\d{1,9}))?\s*([A-Za-z]*)", re.ASCII)
_MAX = (1 << 63) - 1
_BLOCK = 4096


def parse_size(text: str) -> int:
    """Returns the bytes that `text` means: ``4096``, ``10G``, ``10Gi``, ``1TiB``, ``1.1G``.

    A fraction that is not a whole number of bytes is rounded up, from M on to a multiple of 4 KiB.
    Raises InvalidArgumentError for anything else, among it ``10GB``, which some take for 10^10.
    """
    match = _PATTERN.fullmatch(text.strip())
    if match is None:
        raise InvalidArgumentError(
            f"'{text}' is not a size", hint="write it as 4096, 512M, 10G or 1TiB (powers of two)"
        )
    whole, fraction, unit = match.groups()
    prefix = re.sub(r"(?<=^[KMGTPE])IB?$", "", unit.upper())
    number = f"{whole}.{fraction}" if fraction else whole
    if prefix not in _UNITS:
        hint = "units are K, M, G, T, P and KiB, MiB, GiB, TiB, PiB, all powers of two"
        if len(prefix) == 2 and prefix.endswith("B") and prefix[0] in _UNITS:
            hint = f"write {number}{prefix[0]} or {number}{prefix[0]}iB, a power of two"
        raise InvalidArgumentError(f"'{text}' is not a size: unknown unit '{unit}'", hint=hint)
    exact = Fraction(number) * (1 << 10 * _UNITS[prefix])
    if exact.denominator != 1:
        if _UNITS[prefix] == 0:
            raise InvalidArgumentError(f"'{text}' is not a whole number of bytes")
        step = 1 if prefix == "K" else _BLOCK
        exact = Fraction(math.ceil(exact / step) * step)
    if exact > _MAX:
        raise InvalidArgumentError(
            f"'{text}' is too large", hint="the maximum is 8 EiB minus 1 byte"
        )
    return int(exact)


MONTH_S = 2_629_746
YEAR_S = 12 * MONTH_S
"""The mean Gregorian month and year. A retention rule with one of these periods follows the
calendar; a release that does not know this still applies nearly the same rule."""

_DAYS = {"d": 1, "w": 7, "mo": 30, "y": 365}
_SECONDS = {"s": 1, "m": 60, "min": 60, "h": 3600} | {u: n * 86400 for u, n in _DAYS.items()}
_PERIOD_MAX = 10 * 365 * 86400


def parse_period(text: str) -> int:
    """Returns the seconds that `text` means: ``30min`` or ``30m``, ``12h``, ``7d``, ``2w``.

    ``1mo`` is 30 days and ``1y`` is 365 days. Raises InvalidArgumentError for anything else, and
    for less than a second or more than ten years.
    """
    match = re.fullmatch(r"(\d{1,12})([a-z]+)", text.strip(), re.ASCII)
    seconds = int(match[1]) * _SECONDS.get(match[2], 0) if match else 0
    if not 1 <= seconds <= _PERIOD_MAX:
        raise InvalidArgumentError(
            f"'{text}' is not a period",
            hint="write it as 30min, 12h, 7d, 2w, 6mo or 1y; at most ten years",
        )
    return seconds


def format_period(seconds: int) -> str:
    """Returns whole seconds in the largest unit of which there are two: ``90 s``, ``12 min``, ``3
    days``."""
    for unit, length in (("days", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length} {unit}"
    return f"{seconds} s"


def format_size(count: int) -> str:
    """Returns `count` bytes with the largest unit that leaves at least 1: ``10 GiB``, ``1.5
    MiB``."""
    value = float(count)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if abs(value) < 1024:
            return f"{value:.0f} {unit}" if unit == "B" else f"{value:.4g} {unit}"
        value /= 1024
    return f"{value:.4g} EiB"


def format_rate(per_second: float) -> str:
    """Returns a count per second as ``812``, ``12.3k``, ``1.25M``."""
    for unit, scale in (("M", 1e6), ("k", 1e3)):
        if per_second >= scale:
            return f"{per_second / scale:.3g}{unit}" if per_second < 1000 * scale else "huge"
    return f"{per_second:.0f}"
