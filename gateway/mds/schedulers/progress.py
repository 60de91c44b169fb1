# SPDX-License-Identifier: BSD-3-Clause
"""How far each change of members has come, how fast it copies, and why it stands still.

Nothing of it is stored: after a start, rates and waiting times begin again. To be used where
transactions run.
"""

from collections import deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field

from gateway.mds.copysets import changes, copysets, survey
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st
from gateway.units import format_period

STALL_MS = 60_000
"""A change that makes no progress for this long is stalled, even without a known cause."""
RATE_WINDOW_MS = 30_000
SAMPLE_MS = 1000


@dataclass(slots=True)
class _Track:
    members: tuple[int, int]
    """Which change it is: the member that comes and the one that goes."""
    mark: Hashable = None
    moved_ms: int = 0
    samples: deque[tuple[int, int]] = field(default_factory=deque)
    """Times, and the bytes that the new replica had."""

    def sample(self, now_ms: int, copied: int) -> None:
        if not self.samples or now_ms - self.samples[-1][0] >= SAMPLE_MS:
            self.samples.append((now_ms, copied))
        while len(self.samples) > 2 and now_ms - self.samples[0][0] > RATE_WINDOW_MS:
            self.samples.popleft()

    def rate(self) -> int | None:
        """Bytes per second."""
        if len(self.samples) < 2:
            return None
        (began_ms, first), (now_ms, last) = self.samples[0], self.samples[-1]
        return max(0, last - first) * 1000 // (now_ms - began_ms)


class Progress:
    """Follows the changes in the table. Call ``observe`` regularly, and before a report."""

    def __init__(self, table: CopysetTable, liveness: Liveness) -> None:
        self._table = table
        self._liveness = liveness
        self._tracks: dict[bytes, _Track] = {}
        self._busy_ms: dict[int, int] = {}
        """By chunkserver: when a copy to it last advanced. Its other copies wait their turn."""

    def observe(self, now_ms: int) -> None:
        """Takes in the latest reports."""
        before, self._tracks = self._tracks, {}
        for key, change in self._table.pending.changes.items():
            track = before.get(key)
            if track is None or track.members != (change.add, change.remove):
                track = _Track((change.add, change.remove), moved_ms=now_ms)
            self._tracks[key] = track
            target = changes.ends(change)[0]
            copied = survey.stored_on(self._liveness, target, key)
            if copied is not None:
                track.sample(now_ms, copied)
            mark = _mark(change, self._liveness.led.get(copysets.place(key)), copied, now_ms)
            if mark != track.mark:
                if target and track.mark is not None:
                    self._busy_ms[target] = now_ms
                track.mark, track.moved_ms = mark, now_ms

    def describe(self, key: bytes, status: cl.ChangeStatus, now_ms: int) -> None:
        """Adds bytes, rate, time left and the reason for a stall to the status of a change."""
        track = self._tracks.get(key)
        if track is None:
            return
        if stall := self._stall(key, now_ms):
            status.stall = stall
        report = self._liveness.led.get(copysets.place(key))
        if not status.add or report is None or not report.HasField("stored_bytes"):
            return
        status.size_bytes = report.stored_bytes
        copied = survey.stored_on(self._liveness, status.add, key)
        if copied is None:
            return
        status.copied_bytes = min(copied, status.size_bytes)
        rate = track.rate()
        if rate and not stall and status.copied_bytes < status.size_bytes:
            status.bytes_per_s = rate
            status.left_s = -((status.copied_bytes - status.size_bytes) // rate)

    def stalled(self, now_ms: int) -> Iterator[tuple[bytes, str]]:
        """The changes that stand still, each with the reason."""
        for key in sorted(self._tracks):
            if stall := self._stall(key, now_ms):
                yield key, stall

    def _stall(self, key: bytes, now_ms: int) -> str | None:
        target = changes.ends(self._table.pending.changes[key])[0]
        if cause := self._cause(key, now_ms):
            return cause
        lags = self._liveness.lags.of(copysets.place(key))
        if any(lag.chunkserver == target and lag.rounds.is_endless for lag in lags):
            return f"chunkserver {target} is not catching up: its copy keeps starting again"
        busy_ms = max(self._busy_ms.get(target, 0), self._liveness.lags.copied_ms(target))
        idle_ms = now_ms - max(self._tracks[key].moved_ms, busy_ms)
        if idle_ms < STALL_MS:
            return None
        since = f"no progress for {format_period(idle_ms // 60_000 * 60)}"
        report = self._liveness.led.get(copysets.place(key))
        leader = copysets.chunkserver_of(report.member_id) if report is not None else 0
        if report is None or copysets.place(key) not in self._liveness.leads(now_ms).get(
            leader, ()
        ):
            return f"{since}: the copyset has no leader"
        for progress in report.progress:
            if copysets.chunkserver_of(progress.member_id) == target and (
                not progress.HasField("heard_ms_ago") or progress.heard_ms_ago >= STALL_MS // 2
            ):
                return (
                    f"{since}: the leader, chunkserver {leader}, cannot reach chunkserver {target}"
                )
        return f"{since}; see the log of chunkserver {target or leader}"

    def _cause(self, key: bytes, now_ms: int) -> str | None:
        """What is known to stop a change, however long it has waited."""
        change, liveness = self._table.pending.changes[key], self._liveness
        target = changes.ends(change)[0]
        voters = self._table.voters[copysets.place(key)[0]].get(key, ())
        away = [i for i in voters if not liveness.is_online(i, now_ms)]
        if not change.survivor and away and len(voters) - len(away) < copysets.majority(voters):
            listed = ", ".join(map(str, away))
            return f"the copyset has no majority (offline chunkservers: {listed})"
        record = self._table.servers.get(target)
        if record is None or target in voters:
            return None
        if record.disk_error:
            return f"chunkserver {target} has a disk error: {record.disk_error}"
        if not liveness.is_online(target, now_ms):
            return f"chunkserver {target} is offline"
        presence = liveness.seen.get(target)
        full = presence is not None and not presence.has_room
        return f"the disk of chunkserver {target} is full" if full else None


def _mark(
    change: st.ChangeRecord, report: cl.CopysetReport | None, copied: int | None, now_ms: int
) -> Hashable:
    """A value that changes whenever the change advances."""
    if report is None:
        return (copied,)
    learner = any(m.member_id == change.add and m.learner for m in report.members)
    new = next((p for p in report.progress if p.member_id == change.add), None)
    if new is None or not learner:
        return (report.members_index, copied is None)
    if copied is None and new.copying and new.heard_ms_ago < STALL_MS // 2:
        return now_ms  # a chunkserver of an earlier release, which reports no bytes
    return (report.members_index, copied, new.match_index)
