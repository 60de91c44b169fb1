# SPDX-License-Identifier: BSD-3-Clause
"""Chooses which of two voters gets an open grant, and when a demoted replica may vote again.

Any choice is safe. These keep a volume's copysets usable from one machine when the link between
the machines is cut, and keep a failing or slow disk from stopping IO again and again. Nothing is
stored. To be used where transactions run.
"""

import math
from collections import Counter

from gateway.mds.copysets import changes, copysets
from gateway.mds.copysets.liveness import Liveness, place_of
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import cluster_pb2 as cl

HEAD_START_MS = 3000
"""The preferred zone has this long to ask."""
BOTH_SLOW_MS = 15_000
"""Two slow disks keep each other waiting. Only a wait this long means that one has failed."""
STALLED_MS = 3000
"""After one leader has demoted a follower, the others demote that disk's replicas for this long."""
EPISODE_MS = 10_000
"""Demotions of one disk that are closer together count as one."""
REMEMBERED_MS = 600_000
FREE_EPISODES = 2
DELAY_MS, DELAY_MAX_MS = 15_000, 120_000
"""Each further episode delays the disk's promotion by so much more."""


class Arbiter:
    def __init__(self, table: CopysetTable, liveness: Liveness) -> None:
        self._table = table
        self._liveness = liveness
        self._stalled_ms: dict[int, int] = {}
        self._episodes: dict[int, tuple[int, list[int]]] = {}
        """By chunkserver: its incarnation, and when that was demoted."""
        self.leads_until_ms = math.inf
        """Until then, this server does not ask to step down."""
        self.is_misplaced = False
        """This server should step down: it cannot reach the zone that holds the grants."""

    def allows(self, report: cl.CopysetReport, other: int, now_ms: int) -> bool:
        """Whether the asker may continue without the chunkserver `other` now."""
        asker, liveness = copysets.chunkserver_of(report.member_id), self._liveness
        responding = liveness.reporting(now_ms, liveness.leader_timeout_ms)
        are_slow = min(self._pace(asker), self._pace(other)) > cl.PACE_QUICK
        if are_slow and other in responding and report.asking_ms < BOTH_SLOW_MS:
            return False
        if report.leader:
            return True
        zone, other_zone = self._zone(asker), self._zone(other)
        held = self._held()
        is_preferred = (-held[zone], zone) <= (-held[other_zone], other_zone)
        if other in responding and (self.is_slower(asker, other) or self.is_slower(other, asker)):
            is_preferred = self.is_slower(other, asker)
        if is_preferred:
            return True
        if other in responding:
            rival = liveness.seen[other].report(place_of(report))
            is_contested = rival is not None and rival.HasField("asking_ms")
            return report.asking_ms >= HEAD_START_MS and not is_contested
        heard_ms = [liveness.seen[i].seen_ms for i in responding if self._zone(i) == other_zone]
        holds_more = held[other_zone] > held[zone]
        self.is_misplaced |= holds_more and not heard_ms and now_ms >= self.leads_until_ms
        # The disks of a zone that is cut off time out one after the other.
        is_in_doubt = holds_more and heard_ms and now_ms - max(heard_ms) > report.asking_ms
        return not (self.is_misplaced or is_in_doubt)

    def can_wait(self, report: cl.CopysetReport, other: int, now_ms: int) -> bool:
        """Whether nothing needs the grant yet, and the zone of `other` has missed no write."""
        presence = self._liveness.seen.get(other)
        still_runs = presence is not None and now_ms - presence.seen_ms < report.asking_ms
        if not report.idle or still_runs:
            return False
        return not self._held()[self._zone(copysets.chunkserver_of(report.member_id))]

    def _pace(self, chunkserver: int) -> int:
        presence = self._liveness.seen.get(chunkserver)
        return presence.disk_pace if presence is not None else 0

    def is_slower(self, chunkserver: int, other: int) -> bool:
        """Whether the disk is slow, and the other one is known to be quick (decision 113)."""
        return self._pace(chunkserver) == cl.PACE_SLOW and self._pace(other) == cl.PACE_QUICK

    def keeps_pace(self, chunkserver: int, leader: int) -> bool:
        """Whether nothing suggests that the disk would slow down that leader's writes."""
        return self._pace(chunkserver) <= max(self._pace(leader), cl.PACE_QUICK)

    def _zone(self, chunkserver: int) -> str:
        record = self._table.servers.get(chunkserver)
        return changes.zone_of(record) if record is not None else ""

    def _held(self) -> Counter[str]:
        """By zone: the copysets of which it has the only current copy."""
        held: Counter[str] = Counter()
        for (pool_id, chunkserver), count in self._table.grants.held.items():
            if count and self._table.pools[pool_id].replicas > 1:
                held[self._zone(chunkserver)] += count
        return held

    def note_demotion(self, report: cl.CopysetReport, demoted: int, now_ms: int) -> None:
        """A restart begins the count again, so that reboots delay nothing."""
        if report.leader and report.HasField("asking_ms"):
            self._stalled_ms[demoted] = now_ms
        times = self._times(demoted, now_ms)
        if not times or now_ms - times[-1] >= EPISODE_MS:
            self._episodes[demoted] = (self._incarnation(demoted), [*times, now_ms])

    def _incarnation(self, chunkserver: int) -> int:
        record = self._table.servers.get(chunkserver)
        return record.incarnation if record is not None else 0

    def _times(self, chunkserver: int, now_ms: int) -> list[int]:
        incarnation, times = self._episodes.get(chunkserver, (0, []))
        if incarnation != self._incarnation(chunkserver):
            return []
        return [when for when in times if now_ms - when < REMEMBERED_MS]

    def has_stalled_follower(self, report: cl.CopysetReport, now_ms: int) -> bool:
        """Otherwise each of a hung disk's copysets would wait for itself, one after the other."""
        return any(
            now_ms
            < self._stalled_ms.get(copysets.chunkserver_of(m.member_id), -math.inf) + STALLED_MS
            for m in report.members
            if not m.learner and m.member_id != report.member_id
        )

    def may_return(self, chunkserver: int, now_ms: int) -> bool:
        times = self._times(chunkserver, now_ms)
        delay_ms = min(DELAY_MAX_MS, DELAY_MS * (len(times) - FREE_EPISODES))
        return delay_ms <= 0 or now_ms - times[-1] >= delay_ms
