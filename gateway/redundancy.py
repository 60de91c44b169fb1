# SPDX-License-Identifier: BSD-3-Clause
"""What a number of replicas costs and what it protects against. Pure."""

from collections.abc import Iterable

REPLICAS_MAX = 7
"""A Raft group has at most 9 members, and a change needs room for one more."""


def tolerated_failures(replicas: int, min_replicas: int = 0) -> int:
    """How many zones can fail while IO continues. By default a copyset needs a majority."""
    return 1 if (replicas, min_replicas) == (2, 1) else max(0, replicas - 1) // 2


def two_replicas_warning(pool: str, replicas: int, min_replicas: int = 0) -> str | None:
    """The warning for a pool that needs both of its two replicas; None for any other."""
    if replicas != 2 or min_replicas == 1:
        return None
    return (
        f"pool {pool} has two replicas and tolerates no failure: IO stops while either replica is "
        "down; use three replicas"
    )


def usable_bytes(zone_bytes: Iterable[int], replicas: int) -> int:
    """How much volume data fits into zones of these sizes.

    A zone holds at most one replica of a chunk, so the excess of a very large zone is unusable.
    """
    sizes = sorted(zone_bytes, reverse=True)
    return min(sum(sizes[large:]) // (replicas - large) for large in range(replicas))
