# SPDX-License-Identifier: BSD-3-Clause
"""Describes the disks for the placement rules, from the table and the latest heartbeats.

To be used where transactions run.
"""

from collections import Counter

from gateway.mds.copysets import changes, copysets
from gateway.mds.copysets.disks import Chunkserver
from gateway.mds.copysets.liveness import Liveness, Presence, State, place_of
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import store_pb2 as st


def is_lost(record: st.ChunkserverRecord, state: State) -> bool:
    """Whether what a chunkserver had is to be made anew. A disk that failed has lost it for good,
    and so has one whose place another disk has taken. One that is only silent probably still has
    it, the more so if its whole server is: that is waited for until it counts as offline."""
    if record.disk_error or state is State.OFFLINE:
        return True
    return record.port == changes.NO_PORT and state is not State.ONLINE


def returning(table: CopysetTable, liveness: Liveness, now_ms: int) -> set[int]:
    """The offline chunkservers of zones that have only just come back. A machine's disks start one
    after the other, and the first must not take over the replicas of the rest."""
    oldest: dict[str, int] = {}
    for i in liveness.reporting(now_ms) & table.servers.keys():
        zone = changes.zone_of(table.servers[i])
        oldest[zone] = min(oldest.get(zone, now_ms), liveness.seen[i].since_ms)
    zones = {zone for zone, since_ms in oldest.items() if now_ms - since_ms < liveness.offline_ms}
    return {
        i
        for i, record in table.servers.items()
        if changes.zone_of(record) in zones and not is_lost(record, State.UNSTABLE)
    }


def is_tight(presence: Presence) -> bool:
    """Whether a disk is full or nearly so. What is left on it is for the chunks that it has."""
    return not presence.has_room or (presence.space is not None and presence.space.tight)


def tight(liveness: Liveness) -> frozenset[int]:
    """The chunkservers whose disks were tight when they last reported."""
    return frozenset(i for i, presence in list(liveness.seen.items()) if is_tight(presence))


def size_of(liveness: Liveness, key: bytes) -> int:
    """The bytes of one replica of a copyset, as its last leader reported; 0 if none did."""
    report = liveness.led.get(copysets.place(key))
    return report.stored_bytes if report is not None else 0


def stored_on(liveness: Liveness, chunkserver_id: int, key: bytes) -> int | None:
    """The bytes that a chunkserver has of a copyset; None if it does not report them."""
    presence = liveness.seen.get(chunkserver_id)
    report = presence.report(copysets.place(key)) if presence is not None else None
    return report.stored_bytes if report is not None and report.HasField("stored_bytes") else None


def still_to_copy(liveness: Liveness, target: int, key: bytes) -> int:
    """The bytes that the new replica on `target` lacks."""
    return max(0, size_of(liveness, key) - (stored_on(liveness, target, key) or 0))


def chunkservers(
    table: CopysetTable, liveness: Liveness, now_ms: int, pool_id: int | None = None
) -> dict[int, Chunkserver]:
    """The disks, with their space as it will be when the moves in progress are complete. With
    `pool_id`, the disks that have nothing to do with that pool are left out."""
    arriving: Counter[int] = Counter()
    departing: Counter[int] = Counter()
    for key, change in table.pending.changes.items():
        target, source = changes.ends(change)
        if target:
            arriving[target] += still_to_copy(liveness, target, key)
        if source and key in table.held().get(source, ()):
            departing[source] += stored_on(liveness, source, key) or 0
    found, strays = {}, table.strays()
    for i, record in table.servers.items():
        if pool_id not in (None, changes.pool_of(record)) and i not in strays:
            continue
        state, presence = liveness.state(i, now_ms), liveness.seen.get(i)
        capacity, used, room = record.capacity_bytes, 0, 0
        if presence is not None:
            capacity, room = presence.capacity_bytes, presence.room_bytes
            used = presence.used_bytes - _abandoned(table, liveness, i)
        found[i] = Chunkserver(
            zone=changes.zone_of(record),
            capacity=max(1, capacity),
            online=state is State.ONLINE
            and presence is not None
            and not record.disk_error
            and record.port != changes.NO_PORT,
            lost=is_lost(record, state),
            leaving=record.retiring,
            has_room=presence is None or presence.has_room,
            pool=changes.pool_of(record),
            used=used + arriving.get(i, 0) - departing.get(i, 0),
            room=room - arriving.get(i, 0),
        )
    return found


def _abandoned(table: CopysetTable, liveness: Liveness, chunkserver_id: int) -> int:
    """The bytes of replicas that have moved away and that the chunkserver is about to delete."""
    held, reports = table.held().get(chunkserver_id, ()), liveness.seen[chunkserver_id].reports
    if len(reports) == len(held) and not table.pending.coming.get(chunkserver_id):
        return 0
    return sum(r.stored_bytes for r in reports if copysets.key(*place_of(r)) not in held)
