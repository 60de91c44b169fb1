# SPDX-License-Identifier: BSD-3-Clause
"""Notices changes of members that do not go on, or must not.

Nothing of it is stored: after a start the time of each change begins anew.
"""

from collections.abc import Collection, Hashable, Iterator

from gateway.mds.copysets import changes, copysets, survey
from gateway.mds.copysets.disks import HEADROOM, Disks, Obstacle, Replica
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

SILENT_MS = 10_000
"""A replica that was not heard for so long does not copy."""


def sign(change: st.ChangeRecord, report: cl.CopysetReport | None) -> Hashable:
    """What becomes another as long as the change goes on; None: a copy is under way, whose progress
    nobody reports. ``report`` is what the copyset's leader said last."""
    if report is None:
        return (change.add, change.remove)
    roles = {m.member_id: m.learner for m in report.members}
    for progress in report.progress:
        if progress.member_id == change.add:
            heard = progress.HasField("heard_ms_ago") and progress.heard_ms_ago < SILENT_MS
            if heard and (progress.copying or changes.behind_of(report, change.add)):
                return None
    return (change.add, change.remove, roles.get(change.add), change.remove in roles)


def forbidden(table: CopysetTable, liveness: Liveness, now_ms: int) -> Iterator[tuple[bytes, str]]:
    """The copysets whose new replica must not be completed, each with what is wrong with its disk:
    the disk has changed its place, is being retired, or has filled up since the move began."""
    if not table.pending.changes:
        return
    surveyed = survey.chunkservers(table, liveness, now_ms)
    disks, released = Disks(surveyed), dict.fromkeys(surveyed, 0)
    # The newest first: the oldest have probably copied the most.
    for key, change in sorted(table.pending.changes.items(), key=lambda item: -item[1].asked_us):
        (target, source), pool_id = changes.ends(change), copysets.place(key)[0]
        voters = table.voters[pool_id].get(key, ())
        if target not in surveyed or target in voters:
            continue
        disk, missing = surveyed[target], survey.still_to_copy(liveness, target, key)
        zones = {surveyed[i].zone for i in voters if i != source and i in surveyed}
        obstacle = disks.obstacle(target, Replica(pool_id, 0, zones))
        # Half of the headroom may be used up, so that a few writes do not cancel a long copy.
        short = missing and disk.room + released[target] < HEADROOM / 2 * disk.capacity
        if obstacle is Obstacle.POOL:
            yield key, "belongs to another pool"
        elif obstacle is Obstacle.ZONE:
            yield key, "shares its zone with another member"
        elif disk.leaving:
            yield key, "is being retired"
        elif obstacle is Obstacle.SPACE or (short and obstacle is None):
            released[target] += survey.size_of(liveness, key)
            yield key, "does not have enough free space"


class Watch:
    """``timeout_ms``: for so long a change may stand still."""

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._since: dict[bytes, tuple[Hashable, int]] = {}

    def is_stuck(self, copyset: bytes, seen: Hashable, now_ms: int) -> bool:
        """Notes the sign of a copyset's change."""
        before, since_ms = self._since.get(copyset, (None, now_ms))
        if seen is None or seen != before:
            self._since[copyset] = (seen, now_ms)
            return False
        return now_ms - since_ms >= self._timeout_ms

    def keep(self, copysets: Collection[bytes]) -> None:
        """Forgets all others: their changes have ended."""
        for copyset in self._since.keys() - set(copysets):
            del self._since[copyset]
