# SPDX-License-Identifier: BSD-3-Clause
"""Finds the sets of backups that hold several volumes as of one moment. These functions are pure.

A target does not record groups. The backups of a set have snapshots of the same name, and the
volumes of any set count as a group. A set is complete for each group whose volumes it has.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from gateway.backup.records import Backup


def complete_sets(backups: Sequence[Backup]) -> Iterator[list[list[Backup]]]:
    """For each group, its complete sets. Both the backups and the sets are oldest first."""
    sets: dict[tuple[str, int], dict[str, Backup]] = defaultdict(dict)
    by_volume: dict[str, list[Backup]] = defaultdict(list)
    for backup in backups:
        sets[_moment(backup)][backup.volume_uuid] = backup
        by_volume[backup.volume_uuid].append(backup)
    for group in {tuple(sorted(members)) for members in sets.values() if len(members) > 1}:
        found = (sets[moment] for moment in dict.fromkeys(map(_moment, by_volume[group[0]])))
        yield [[one[uuid] for uuid in group] for one in found if one.keys() >= set(group)]


def _moment(backup: Backup) -> tuple[str, int]:
    """A snapshot that a backup takes has a unique name. A name that a user gives can recur."""
    return backup.snapshot.rpartition("@")[2], 0 if backup.taken else backup.created_us
