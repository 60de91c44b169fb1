# SPDX-License-Identifier: BSD-3-Clause
"""The result of moving a volume, apart from the code that does it, which is slow to import."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class MoveResult:
    """The volume ``path`` is in ``pool``. If that is also ``previous_pool``, nothing was done."""

    path: str
    pool: str
    previous_pool: str
    snapshots: int
    """How many snapshots moved with the volume."""
    copied: int
    """Bytes, without those of an earlier, interrupted run."""
    resumed: bool
    seconds: float
