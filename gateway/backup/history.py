# SPDX-License-Identifier: BSD-3-Clause
"""Which cluster a backup comes from, and which of a volume's backups is newer.

The order of a volume's backups does not depend on clocks. These functions are pure.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime

from gateway.backup.names import owner
from gateway.backup.records import Backup, Origin, Plan


def object_name(backup: str, origin: Origin) -> str:
    """The empty object that stores an origin. One listing returns those of all backups."""
    return f"history/{backup}_{origin.cluster}_{origin.generation}_{origin.serial}"


def with_origins(backups: Sequence[Backup], objects: Iterable[str]) -> list[Backup]:
    """Adds the origins from these object names, and infers those of earlier releases."""
    origins: dict[str, Origin] = {}
    for name in objects:
        _, cluster, generation, serial = name.split("_")
        origin = Origin(int(generation), int(serial), cluster)
        origins[owner(name)] = max(origin, origins.get(owner(name), origin))
    by_id = {backup.id: backup for backup in backups}
    clusters = {by_id[i].volume_uuid: o.cluster for i, o in origins.items() if i in by_id}
    for backup in backups:
        chain: dict[str, Backup] = {}
        link: Backup | None = backup
        while link is not None and link.id not in origins and link.id not in chain:
            chain[link.id] = link
            link = by_id.get(link.base)
        for link in reversed(chain.values()):
            base, before = by_id.get(link.base), origins.get(link.base, Origin())
            set_back = base is not None and link.taken and _reuses_numbers(link, base)
            origins[link.id] = Origin(
                before.generation + set_back, before.serial + 1, clusters.get(link.volume_uuid, "")
            )
    return [replace(backup, origin=origins[backup.id]) for backup in backups]


def next_origin(backups: Sequence[Backup], plan: Plan, cluster: str) -> Origin:
    """The origin of a new backup, given the existing ones."""
    own = [b for b in backups if b.volume_uuid == plan.volume_uuid]
    namesakes = [b for b in backups if (b.origin.cluster, b.volume) == (cluster, plan.volume)]
    if not own and not namesakes:
        return Origin(0, 1, cluster)
    serial = 1 + max(b.origin.serial for b in own + namesakes)
    last = max(own + namesakes, key=position)
    if own and not plan.taken:
        newest = max(own, key=position)
        # An old snapshot that is backed up late stays old. Only a snapshot with both a lower
        # number and a later time shows that the cluster was set back.
        if plan.snapshot_number <= newest.snapshot_number and plan.created_us <= newest.created_us:
            later = (b for b in own if b.snapshot_number >= plan.snapshot_number)
            return Origin(min(b.origin.generation for b in later), serial, cluster)
    begins = last.volume_uuid != plan.volume_uuid or _reuses_numbers(plan, last)
    return Origin(last.origin.generation + begins, serial, cluster)


def _reuses_numbers(new: Plan, old: Plan) -> bool:
    return new.snapshot_number <= old.snapshot_number and new.snapshot_uuid != old.snapshot_uuid


def position(backup: Backup) -> tuple[int, int, int]:
    """Orders the backups of one volume, or of the volumes that had one name in one cluster."""
    return backup.origin.generation, backup.snapshot_number, backup.origin.serial


def in_order(backups: Sequence[Backup], now: datetime) -> list[Backup]:
    """Oldest first. Times only decide between unrelated volumes, and none counts as after `now`."""
    now_us = int(now.timestamp() * 1e6)
    times: dict[str, int] = {}
    later: dict[object, int] = {}
    for backup in sorted(backups, key=position, reverse=True):
        cluster = backup.origin.cluster
        lines = [backup.volume_uuid, *([(cluster, backup.volume)] if cluster else [])]
        times[backup.id] = min(backup.created_us, *(later.get(line, now_us) for line in lines))
        later |= dict.fromkeys(lines, times[backup.id])
    return sorted(backups, key=lambda b: (times[b.id], position(b), b.volume))
