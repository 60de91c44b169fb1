# SPDX-License-Identifier: BSD-3-Clause
"""The zones, capacity and replica count of each pool, from the table in memory."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from gateway.mds.copysets import changes, pool
from gateway.mds.copysets.liveness import Liveness, State
from gateway.mds.copysets.table import CopysetTable
from gateway.proto import pools_pb2
from gateway.proto import store_pb2 as st
from gateway.redundancy import usable_bytes


def reports(
    table: CopysetTable, liveness: Liveness, now_ms: int
) -> dict[int, pools_pb2.PoolReport]:
    """The reports by pool ID, without the state of copysets and without volumes."""
    found = {
        pool_id: pools_pb2.PoolReport(
            name=pool.name_of(record),
            id=pool_id,
            replicas=record.replicas,
            copysets=len(table.voters[pool_id]),
        )
        for pool_id, record in sorted(table.pools.items())
    }
    for key, copyset in table.doubtful((), ()):
        report = found[pool_of_key(key)]
        report.missing_replicas += max(0, report.replicas - len(copyset.voters))
        report.surplus_replicas += max(0, len(copyset.voters) - report.replicas)
    staying = defaultdict(list)
    for record in table.servers.values():
        if stays(record, liveness, now_ms):
            staying[changes.pool_of(record)].append(record)
    for pool_id, report in found.items():
        _add_space(report, staying[pool_id], liveness)
    return found


def pool_of_key(key: bytes) -> int:
    """The pool of the copyset with this key."""
    return int.from_bytes(key[:4], "big")


def stays(record: st.ChunkserverRecord, liveness: Liveness, now_ms: int) -> bool:
    """Whether the pool can count on a chunkserver. One that is only unstable may be back soon."""
    gone = record.forgotten or record.retiring or record.disk_error
    replaced = record.port == changes.NO_PORT
    return not (gone or replaced) and liveness.state(record.id, now_ms) is not State.OFFLINE


def _add_space(
    report: pools_pb2.PoolReport, servers: Iterable[st.ChunkserverRecord], liveness: Liveness
) -> None:
    capacity: Counter[str] = Counter()
    room: Counter[str] = Counter()
    for record in servers:
        zone, presence = changes.zone_of(record), liveness.seen.get(record.id)
        report.chunkservers += 1
        capacity[zone] += presence.capacity_bytes if presence else record.capacity_bytes
        report.raw_used_bytes += presence.used_bytes if presence else record.used_bytes
        if presence is not None and presence.space is None:
            room[zone] += max(0, presence.capacity_bytes - presence.used_bytes)
        elif presence is not None and presence.space is not None and presence.has_room:
            room[zone] += presence.space.room_bytes
    report.zones = len(capacity)
    report.raw_bytes = capacity.total()
    report.usable_bytes = usable_bytes(capacity.values(), report.replicas)
    report.free_bytes = usable_bytes(room.values(), report.replicas)
    placed = report.copysets * report.replicas - report.missing_replicas + report.surplus_replicas
    report.used_bytes = report.raw_used_bytes * report.copysets // max(1, placed)
