# SPDX-License-Identifier: BSD-3-Clause
"""The oldest release whose programs work with this one, and the refusal of older ones.

Only what a running peer says of itself counts. The stored records of every release are valid.
"""

import re

OLDEST = "0.7.0"
REMEDY = (
    f"upgrade to {OLDEST} first and restart mounts and clients, or stop everything and upgrade "
    "directly"
)
"""It is short, because the IO core shows only 159 characters of a refusal."""
_PRODUCT = "copygate "


def is_older(version: str, other: str) -> bool:
    return _numbers(version) < _numbers(other)


def is_too_old(version: str) -> bool:
    """False for a text without a number, such as "unknown"."""
    return () < _numbers(version) < _numbers(OLDEST)


def names_too_old(product: str) -> bool:
    """For a text such as "copygate 0.6.0". libcurve and CurveBS have numbers of their own."""
    return product.startswith(_PRODUCT) and is_too_old(product)


def too_old(peer: str) -> str:
    """The message of an error whose hint is REMEDY."""
    return f"{peer} is older than Copygate {OLDEST}"


def refusal(peer: str) -> str:
    return f"{too_old(peer)}; {REMEDY}"


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d{1,9}", version)))
