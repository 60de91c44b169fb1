# SPDX-License-Identifier: BSD-3-Clause
"""Deletes old backups and the objects that no backup needs."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial

from gateway.backup.fs_format import FsRepository
from gateway.backup.groups import complete_sets
from gateway.backup.operations import fs_prune, scope
from gateway.backup.operations.find import refuse_ambiguous, select
from gateway.backup.operations.results import Pruned, backup_info
from gateway.backup.records import Backup
from gateway.backup.repository import Orphans, Repository
from gateway.backup.store import Found
from gateway.errors import (
    AccessError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    StorageError,
    UnavailableError,
)
from gateway.mds.volumes.schedule import expired
from gateway.proto.nameserver2_pb2 import SnapshotSchedule
from gateway.volumes.names import volume_path

_DAY = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class Policy:
    """Which backups to keep, and which volumes that applies to. The default keeps all."""

    rules: Sequence[SnapshotSchedule.Keep] = ()
    last: int = 0
    volumes: Sequence[str] | None = None
    cluster: str | None = None

    def kept(self, backups: Sequence[Backup]) -> set[str]:
        """The IDs to keep of one volume's backups, which are given oldest first."""
        if not self.rules and not self.last:
            return {backup.id for backup in backups}
        old = expired([backup.created_us for backup in backups], self.rules)
        first = len(backups) - self.last
        return {b.id for place, b in enumerate(backups) if place not in old or place >= first}

    def retained(self, backups: Sequence[Backup]) -> set[str]:
        """The IDs to keep of the backups of any volumes, which are given oldest first.

        The rules apply to each volume, and also to the complete sets of each group. Apart from the
        last one, a set goes when it is older than all that its volumes keep by themselves. So a
        group that is no longer backed up together does not keep its history forever.
        """
        volumes: dict[str, list[Backup]] = defaultdict(list)
        for backup in backups:
            volumes[backup.volume_uuid].append(backup)
        kept: set[str] = set()
        recent: set[str] = set()
        for those in volumes.values():
            ids = [backup.id for backup in those]
            kept |= self.kept(those)
            recent.update(ids[min(i for i, name in enumerate(ids) if name in kept) :])
        for sets in complete_sets(backups):
            chosen = self.kept([members[0] for members in sets])
            for members in sets:
                ids = [backup.id for backup in members]
                if ids[0] in chosen and (members is sets[-1] or not recent.isdisjoint(ids)):
                    kept.update(ids)
        return kept


def prune(
    repository: Repository,
    ids: Sequence[str],
    policy: Policy,
    give_up_s: int,
    *,
    restores: bool,
    dry_run: bool,
    own: Callable[[], str | None],
    mixed: Callable[[], set[str]],
) -> Pruned:
    """Deletes the backups `ids`, and those of one cluster that the policy does not keep.

    `own` returns the UUID of the caller's cluster, if it has one. `mixed` returns the UUIDs of the
    volumes whose backups the policy must spare.
    """
    files = fs_prune.Pruning(FsRepository(repository.target, repository.seal))
    named = {files.backups[name] for name in ids if name in files.backups}
    ids = [name for name in ids if name not in files.backups]
    paths = files.paths
    if policy.volumes is not None:
        paths = paths.intersection(map(volume_path, policy.volumes))
        policy = replace(policy, volumes=[v for v in policy.volumes if volume_path(v) not in paths])
    unknown = sorted(set(ids) - set(repository.ids()))
    if unknown:
        raise NotFoundError(
            f"there is no backup {unknown[0]}", context={"target": repository.target.url}
        )
    backups = repository.backups()
    candidates = _may_be_given_up(repository, policy.volumes)  # work that begins later stays
    work = scope.clusters_of_work(repository, backups)
    clusters = {backup.origin.cluster for backup in backups} | set(work.values())
    clusters |= files.clusters() if paths else set()
    cluster = None
    if policy.cluster is not None:
        cluster = scope.named(clusters, policy.cluster)
    elif policy.rules or policy.last or policy.volumes:
        cluster = scope.default(clusters, own())
    elif work:  # IDs and unreferenced objects are deleted even if no cluster can be chosen
        with suppress(InvalidArgumentError, NotFoundError, UnavailableError, AccessError):
            cluster = scope.default(clusters, own())
    of_cluster = [backup for backup in backups if backup.origin.cluster == cluster]
    selected = _selected(of_cluster, policy.volumes)
    outside = sorted(set(ids) & {backup.id for backup in backups} - selected)
    if outside and (policy.volumes is not None or policy.cluster is not None):
        raise InvalidArgumentError(f"backup {outside[0]} is not of the given volumes or cluster")
    # A backup that is deleted by its ID must not take the place of one that the policy keeps.
    others = [backup for backup in of_cluster if backup.id not in ids]
    old = selected & _expired(repository, others, policy)
    spared = _spared(others, old, mixed()) if old else set()
    deleted = sorted({*ids, *(old - spared)})
    only = {name for name in candidates if work.get(name, cluster) == cluster}
    sweep = partial(repository.sweep, timedelta(seconds=give_up_s), restores=restores, only=only)
    has_rules = paths and (policy.rules or policy.last)
    doomed = files.expired(cluster, paths, policy.rules, policy.last, named) if has_rules else {}
    for address in named:
        doomed[address] = {address}
    freed = files.delete(doomed, dry_run=dry_run)  # first, because it needs no free space
    found = sweep(look=True, deleting=deleted) if dry_run else _delete(repository, deleted, sweep)
    objects = found.objects + freed
    of_files = {a.id: a.file_system for some in doomed.values() for a in sorted(some)}
    return Pruned(
        deleted=(*deleted, *of_files),
        file_systems=of_files,
        orphans=tuple(orphan.name for orphan in objects),
        size=sum(orphan.size for orphan in objects),
        unfinished=tuple(found.unfinished),
        needed=tuple(found.needed),
        backups=tuple(backup_info(backup) for backup in backups if backup.id in deleted),
        spared=tuple(sorted(spared)),
        other_clusters=scope.shown(set(work.values()) if cluster is None else clusters - {cluster}),
    )


def _selected(backups: Sequence[Backup], volumes: Sequence[str] | None) -> set[str]:
    if volumes is None:
        return {backup.id for backup in backups}
    selected = set()
    for volume in volumes:
        found = select(backups, volume, None)
        if not found:
            raise NotFoundError(
                f"there is no backup of {volume_path(volume)} from this cluster",
                hint="see `copygate backup list`; name another cluster with --cluster",
            )
        refuse_ambiguous(found, volume, "specify backup IDs")
        selected |= {backup.id for backup in found}
    return selected


def _spared(backups: Sequence[Backup], old: set[str], uuids: set[str]) -> set[str]:
    """Those of the `old` backups that these volumes need. A group is restored as a whole."""
    needed = {backup.id for backup in backups if backup.volume_uuid in uuids}
    spared = old & needed
    for sets in complete_sets(backups) if spared else ():
        for members in sets:
            if any(member.id in needed for member in members):
                spared.update(old.intersection(member.id for member in members))
    return spared


def _may_be_given_up(repository: Repository, volumes: Sequence[str] | None) -> set[str]:
    """Backups of volumes that were not named still go after a day, or those of deleted volumes
    would stay forever. Their restores stay."""
    paths, now = {volume_path(volume) for volume in volumes or ()}, datetime.now(UTC)
    return {
        name
        for name, (plan, last) in repository.unfinished().items()
        if volumes is None or plan.volume in paths or (now - last > _DAY and not plan.is_restore)
    }


def _expired(repository: Repository, backups: Sequence[Backup], policy: Policy) -> set[str]:
    """Which are not kept. Damaged backups do not displace intact ones."""
    old = {backup.id for backup in backups} - policy.retained(backups)
    if damaged := repository.damage.pieces():
        old -= policy.retained([b for b in backups if _is_intact(repository, b, damaged)])
    return old


def _is_intact(repository: Repository, backup: Backup, damaged: set[str]) -> bool:
    try:
        return damaged.isdisjoint(piece.name for piece in repository.pieces(backup.id))
    except NotFoundError, StorageError:
        return False


def _delete(repository: Repository, ids: Sequence[str], sweep: Callable[[], Orphans]) -> Orphans:
    """Marks the backups and sweeps. If there is no space for the marks, frees some first."""
    freed: list[Found] = []
    while True:
        try:
            repository.mark_deleted(ids)
            break
        except NoSpaceError as error:
            more = repository.delete_records(ids) + sweep().objects
            ids = sorted(set(ids) & set(repository.ids()))
            if ids and not more:
                raise NoSpaceError(
                    f"the target is full, and an unfinished backup or restore uses {ids[0]}",
                    context={"target": repository.target.url},
                    hint="delete another backup, or discard interrupted work with "
                    "--give-up 1s --give-up-restores",
                ) from error
            freed += more
    found = sweep()
    return replace(found, objects=freed + found.objects)
