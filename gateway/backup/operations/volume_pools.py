# SPDX-License-Identifier: BSD-3-Clause
"""Which pool a volume gets that is created from a backup or from another cluster's volume."""

import logging
from collections.abc import Mapping

from gateway.backup.records import Placement
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.volumes import space
from gateway.volumes.space import DEFAULT_POOL
lazy from gateway.base.progress import NoticeCallback
lazy from gateway.base.session import Session
lazy from gateway.records import Volume

log = logging.getLogger(__name__)


def placement_of(session: Session, volume: Volume) -> Placement | None:
    """The pool of a volume and its number of replicas. None: the MDS does not report them."""
    name = volume.pool or DEFAULT_POOL
    replicas = space.pool_replicas(session).get(name)
    return Placement(name, replicas) if replicas else None


def closest(pools: Mapping[str, int], source: Placement) -> str:
    """The pool that best keeps the placement of a source, given the replicas of each pool.

    Redundancy comes first, then the source's pool name, then the default pool, and then the fewest
    replicas that are enough.
    """

    def rank(name: str) -> tuple[int, bool, bool, int, str]:
        missing = max(0, source.replicas - pools[name])
        return missing, name != source.pool, name != DEFAULT_POOL, pools[name], name

    return min(pools, key=rank)


def choose(
    session: Session,
    path: str,
    wanted: str | None,
    source: Placement | None,
    notice: NoticeCallback | None,
) -> str | None:
    """The pool for the new volume `path`: `wanted`, or the closest to that of its source.

    None stands for the default pool. If the volume may get fewer replicas than its source without
    the caller asking for that, a warning goes to `notice`, or else to the log.
    """
    if wanted is not None:
        check_exists(session, wanted)
        return wanted
    pools, warn = space.pool_replicas(session), notice or log.warning
    if not pools:
        return None
    staffed = space.pools_with_chunkservers(session)
    pools = {name: count for name, count in pools.items() if name in staffed} or pools
    if source is None:
        chosen = DEFAULT_POOL if DEFAULT_POOL in pools else max(pools, key=pools.__getitem__)
        if pools[chosen] < max(pools.values()):
            warn(
                f"the redundancy of the original of {path} is not known; the volume gets "
                f"{_replicas(pools[chosen])} in pool {chosen}. Use --pool to choose another pool"
            )
        return chosen
    chosen = closest(pools, source)
    if pools[chosen] < source.replicas:
        warn(
            f"{path} gets only {_replicas(pools[chosen])} in pool {chosen}: its original has "
            f"{source.replicas}, but no pool of this cluster has that many"
        )
    return chosen


def _replicas(count: int) -> str:
    return "1 replica" if count == 1 else f"{count} replicas"


def check_exists(session: Session, pool: str) -> None:
    """Raises NotFoundError unless the cluster has this pool, or does not report its pools."""
    pools = space.pool_replicas(session)
    if pools and pool not in pools:
        raise NotFoundError(f"there is no pool {pool!r}; available pools: {', '.join(pools)}")


def check_unchanged(volume: Volume, path: str, wanted: str | None, *, hint: str = "") -> None:
    """Raises InvalidArgumentError if a volume that exists is not in the `wanted` pool."""
    present = volume.pool or DEFAULT_POOL
    if wanted is not None and wanted != present:
        raise InvalidArgumentError(
            f"{path} already exists in pool {present}, not in {wanted!r}",
            hint=hint or f"omit --pool, or first run: copygate volume move {path} --pool {wanted}",
        )
