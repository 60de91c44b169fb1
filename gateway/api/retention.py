# SPDX-License-Identifier: BSD-3-Clause
"""Retention rules of snapshots and backups."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gateway.errors import InvalidArgumentError
from gateway.units import parse_period

if TYPE_CHECKING:
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule

COUNT_MAX = 1000


def parse_keep(text: str) -> list[SnapshotSchedule.Keep]:
    """What "24h,7d" means."""
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule  # noqa: PLC0415

    found = []
    for part in text.split(","):
        count, unit = part[:-1], part[-1:]
        if not (count.isascii() and count.isdigit() and 1 <= int(count) <= COUNT_MAX):
            raise InvalidArgumentError(
                f"'{part}' is not a valid --keep rule",
                hint=f"use a count from 1 to {COUNT_MAX} and a unit, as in 24h,7d,4w",
            )
        found.append(SnapshotSchedule.Keep(count=int(count), periodS=parse_period(f"1{unit}")))
    return found
