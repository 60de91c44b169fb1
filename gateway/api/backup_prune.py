# SPDX-License-Identifier: BSD-3-Clause
"""Deletes old backups and the objects that no backup needs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import timedelta

from gateway.api.backup_results import Pruned
from gateway.backup.repository import Backup, Orphans, Repository
from gateway.errors import NotFoundError
from gateway.mds.volumes.schedule import expired
from gateway.proto.nameserver2_pb2 import SnapshotSchedule


def prune(
    repository: Repository,
    ids: Sequence[str],
    rules: Sequence[SnapshotSchedule.Keep],
    give_up_s: int,
) -> Pruned:
    """Deletes the backups `ids` and, if there are `rules`, those that the rules do not keep."""
    unknown = sorted(set(ids) - set(repository.ids()))
    if unknown:
        raise NotFoundError(
            f"there is no backup {unknown[0]}", context={"target": repository.target.url}
        )
    old = _expired(repository.backups(), rules) if rules else []
    deleted = sorted({*ids, *old})
    repository.mark_deleted(deleted)
    return _result(deleted, repository.sweep(timedelta(seconds=give_up_s)))


def check(repository: Repository, give_up_s: int) -> Pruned:
    """Finds what `prune` would delete without IDs and rules."""
    return _result([], repository.sweep(timedelta(seconds=give_up_s), look=True))


def _expired(backups: list[Backup], rules: Sequence[SnapshotSchedule.Keep]) -> Iterator[str]:
    """Which are not kept, of each volume by itself."""
    volumes: dict[str, list[Backup]] = defaultdict(list)
    for found in backups:
        volumes[found.volume_uuid].append(found)
    for those in volumes.values():
        for place in expired([backup.created_us for backup in those], rules):
            yield those[place].id


def _result(deleted: Sequence[str], found: Orphans) -> Pruned:
    return Pruned(
        deleted=tuple(deleted),
        orphans=tuple(orphan.name for orphan in found.objects),
        size=sum(orphan.size for orphan in found.objects),
        unfinished=tuple(found.unfinished),
        needed=tuple(found.needed),
    )
