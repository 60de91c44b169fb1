# SPDX-License-Identifier: BSD-3-Clause
"""Selects backups by ID, volume, cluster or age."""

lazy from collections.abc import Iterable, Sequence
lazy from datetime import datetime

from gateway.errors import InvalidArgumentError, NotFoundError, StorageError
from gateway.health.condition import is_late
from gateway.volumes.names import volume_path
lazy from gateway.backup.records import Backup
lazy from gateway.backup.repository import Repository

UNKNOWN = "unknown"
"""Stands for the cluster of the backups that do not record one."""


def find(repository: Repository, name: str) -> Backup:
    """A backup by its own name, or the last one of a volume."""
    ids, backups = set(repository.ids()), repository.backups()
    found = [b for b in backups if name == b.id or volume_path(name) == b.volume]
    if not found:
        raise NotFoundError(
            f"no backup has the ID or volume name {name}",
            context={"target": repository.target.url},
            hint="see `copygate backup list`, or for file systems `copygate fs backups`",
        )
    refuse_ambiguous(found, name, "specify a backup ID")
    unreadable = (one for one in sorted(ids - {b.id for b in backups}) if repository.is_kept(one))
    began = found[-1].id.partition("-")[0]
    if name != found[-1].id and (newer := next((i for i in unreadable if i > began), None)):
        raise StorageError(
            f"the record of backup {newer} is damaged, and it may be the latest one of {name}",
            hint=f"to use the latest readable backup, give its ID: {found[-1].id}",
        )
    return found[-1]


def refuse_ambiguous(backups: Sequence[Backup], name: str, advice: str) -> None:
    """Raises InvalidArgumentError unless the backups are of one volume or from one cluster."""
    last = {_source(backup): backup for backup in backups}
    if len(last) > 1:
        choices = (
            f"{b.id} from {b.host} (cluster {b.origin.cluster[:8] or UNKNOWN})"
            for b in last.values()
        )
        raise InvalidArgumentError(
            f"{len(last)} different volumes were backed up as {volume_path(name)}",
            hint=f"{advice}; the latest of each volume: {', '.join(choices)}",
        )


def select(backups: Sequence[Backup], volume: str | None, cluster: str | None) -> list[Backup]:
    """The backups of a volume, also under its former names, and of a cluster. None selects all.

    `cluster` is a UUID or its beginning.
    """
    if cluster is not None:
        uuid = match_cluster((backup.origin.cluster for backup in backups), cluster)
        backups = [backup for backup in backups if backup.origin.cluster == uuid]
    if volume is None:
        return list(backups)
    names = {backup.volume_uuid: backup.volume for backup in backups}
    return [b for b in backups if volume_path(volume) in (b.volume, names[b.volume_uuid])]


def match_cluster(clusters: Iterable[str], given: str) -> str | None:
    """The one of these UUIDs that begins with `given`."""
    found = {uuid for uuid in clusters if given and (uuid or UNKNOWN).startswith(given)}
    if len(found) > 1:
        raise InvalidArgumentError(f"the IDs of several clusters begin with '{given}'")
    return min(found, default=None)


def overdue(backups: Sequence[Backup], max_age_s: int, now: datetime) -> list[Backup]:
    """The latest backup of each volume, if it is too old or dated in the future."""
    names = {backup.volume_uuid: backup.volume for backup in backups}
    last = {(_source(backup), names[backup.volume_uuid]): backup for backup in backups}
    return [
        backup
        for backup in last.values()
        if is_late((now - backup.created).total_seconds(), max_age_s)
    ]


def _source(backup: Backup) -> str:
    """Within a known cluster, a new volume succeeds the one whose name it takes."""
    return backup.origin.cluster or backup.volume_uuid
