# SPDX-License-Identifier: BSD-3-Clause
"""The replicas and the space of pools."""

import contextlib

from gateway.base.session import Session
from gateway.errors import UnsupportedError

DEFAULT_POOL = "default"


def pool_replicas(session: Session) -> dict[str, int]:
    """The number of replicas of each pool. Empty for CurveBS, which does not tell."""
    with contextlib.suppress(UnsupportedError):
        return {pool.name: pool.replicas for pool in session.run(lambda mds: mds.topology()).pools}
    return {}


def pools_with_chunkservers(session: Session) -> set[str]:
    """The pools that have a chunkserver that is not being retired."""
    return {s.pool or DEFAULT_POOL for s in session.status().chunkservers if not s.retiring}


def _space(
    session: Session, pool: str | None, *, in_place: bool = False
) -> tuple[int | None, int | None]:
    """The capacity and the free space of a pool, as `capacity_bytes` and `free_bytes`."""
    name = pool or DEFAULT_POOL
    try:
        status = session.status()
    except UnsupportedError:
        return None, None
    report = next((report for report in status.pools if report.name == name), None)
    if report is None:  # the pool does not exist
        return 0, 0
    if report.full and in_place:
        return report.usable_bytes, 0
    return report.usable_bytes, report.free_bytes if report.free_known else None


def capacity_bytes(session: Session, pool: str | None = None) -> int | None:
    """How much of volumes the disks of a pool hold when they are empty; None: CurveBS does not
    tell."""
    return _space(session, pool)[0]


def free_bytes(session: Session, pool: str | None = None, *, in_place: bool = False) -> int | None:
    """How much more volume data a pool can take now. None: not known, as with CurveBS.

    A rewrite `in_place` cannot avoid the copysets that are full, so it has no space if one is.
    """
    return _space(session, pool, in_place=in_place)[1]
