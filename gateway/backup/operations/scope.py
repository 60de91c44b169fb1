# SPDX-License-Identifier: BSD-3-Clause
"""Decides which cluster's backups and interrupted work a prune may delete."""

from collections.abc import Iterable, Sequence

from gateway.backup.operations.find import UNKNOWN, match_cluster
from gateway.backup.records import Backup
from gateway.backup.repository import Repository
from gateway.errors import InvalidArgumentError, NotFoundError


def clusters_of_work(repository: Repository, backups: Sequence[Backup]) -> dict[str, str]:
    """The cluster of each unfinished backup and restore, if it is known."""
    plans, claims = repository.unfinished(), repository.claims()
    known = {key: b.origin.cluster for b in backups for key in (b.id, b.volume_uuid)}
    found = {
        name: claims.get(name) or known.get(plan.base or plan.volume_uuid)
        for name, (plan, _) in plans.items()
    }
    return {name: cluster for name, cluster in found.items() if cluster}


def named(clusters: set[str], given: str) -> str:
    """The UUID of the cluster that the user has named."""
    if (found := match_cluster(clusters, given)) is None:
        raise NotFoundError(
            f"there is no backup from cluster {given}", hint="see `copygate backup list`"
        )
    return found


def default(clusters: set[str], own: str | None) -> str:
    """The caller's `own` cluster. Without one, the only cluster that uses the target."""
    hint = f"name one with --cluster: {', '.join(name[:8] for name in shown(clusters))}"
    if own is None and len(clusters) > 1:
        raise InvalidArgumentError("the target has backups of several clusters", hint=hint)
    if own is not None and clusters and own not in clusters:
        raise NotFoundError("the target has only backups of other clusters", hint=hint)
    return own or min(clusters, default="")


def shown(clusters: Iterable[str]) -> tuple[str, ...]:
    """The values that name these clusters."""
    return tuple(sorted(cluster or UNKNOWN for cluster in clusters))
