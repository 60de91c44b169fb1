# SPDX-License-Identifier: BSD-3-Clause
"""Checks and stores a pool's new number of replicas, and its minimum.

Only the pool's record changes here. The scheduler compares each copyset with that record and adds
or removes members, so the change continues after a restart of any process.
"""

from collections import Counter
from collections.abc import Sequence

from gateway.mds.copysets import changes, pool, pool_report
from gateway.mds.copysets.disks import HEADROOM
from gateway.mds.copysets.liveness import Liveness, State
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import pools_pb2
from gateway.proto import store_pb2 as st
from gateway.redundancy import usable_bytes
from gateway.rpc.endpoint import Endpoint, written
from gateway.units import format_size


def change(
    txn: Transaction,
    request: pools_pb2.SetPoolReplicasRequest,
    table: CopysetTable,
    liveness: Liveness,
    now_ms: int,
) -> int:
    """Returns the previous number. Refuses NOT_FOUND, INVALID_ARGUMENT and FAILED_PRECONDITION."""
    record = pool.find(txn, request.pool)
    if record is None:
        raise pool.not_found(txn, request.pool)
    previous, wanted = record.replicas, request.replicas
    if not 1 <= wanted <= pool.REPLICAS_MAX:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"the number of replicas must be between 1 and {pool.REPLICAS_MAX}, not {wanted}",
        )
    if wanted == previous:
        return previous
    if request.HasField("if_replicas") and request.if_replicas != previous:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"pool {pool.name_of(record)} now has {previous} replicas, not {request.if_replicas}; "
            "run the command again",
        )
    if wanted < previous and not request.reduce:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"pool {pool.name_of(record)} has {previous} replicas; going down to {wanted} deletes "
            "copies of its data and must be confirmed",
        )
    pool_id = record.logical_pool_id
    servers = [s for s in table.servers.values() if changes.pool_of(s) == pool_id]
    if wanted < previous:
        holders = table.holders(pool_id)
        problem = _unsafe_to_remove([s for s in servers if s.id in holders], liveness, now_ms)
        problem = problem or _sole_copy_offline(table, pool_id, liveness, now_ms)
    elif table.voters[pool_id] and not (request.ahead or _is_undo(table, pool_id, wanted)):
        staying = [s for s in servers if pool_report.stays(s, liveness, now_ms)]
        problem = (
            _too_few_zones(staying, wanted)
            or _unreachable(staying)
            or _too_little_space(staying, wanted, pool_id, liveness)
        )
    else:
        problem = None  # the scheduler waits for the zones and the space that are missing
    if problem is not None:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"cannot change pool {pool.name_of(record)} from {previous} to {wanted} replicas: "
            f"{problem}",
        )
    pool.set_replicas(txn, record, wanted)
    return previous


def change_minimum(
    txn: Transaction, request: pools_pb2.SetPoolReplicasRequest, table: CopysetTable
) -> int:
    """Follows change(). Returns the minimum. Refuses INVALID_ARGUMENT and FAILED_PRECONDITION."""
    record = pool.find(txn, request.pool)
    assert record is not None  # noqa: S101 - change() has found it
    if not request.HasField("min_replicas"):
        return pool.min_replicas(record)
    name, wanted = pool.name_of(record), request.min_replicas
    allowed = (1, 2) if record.replicas == 2 else (record.replicas // 2 + 1,)
    if wanted not in allowed:
        raise ClusterRefusalError(
            "INVALID_ARGUMENT",
            f"with {record.replicas} replicas, the minimum of pool {name} can only be "
            f"{' or '.join(map(str, allowed))}, not {wanted}",
        )
    if wanted > 1 and record.continues_alone:
        for one in pool_report.sole_copies(table, record.logical_pool_id, ())[:1]:
            raise ClusterRefusalError(
                "FAILED_PRECONDITION",
                f"cannot raise the minimum of pool {name} to {wanted}: {one.machine} has the only "
                f"current copy of {one.copysets} copysets; try again when the other replicas have "
                "caught up",
            )
    alone = (record.replicas, wanted) == (2, 1)
    if alone != record.continues_alone:
        record.continues_alone, record.has_grants = alone, True
        pool.put(txn, record)
    return wanted


def end_minimum(txn: Transaction, table: CopysetTable) -> None:
    """A pool that leaves two replicas keeps its minimum of 1 until the change is complete."""
    for pool_id, known in table.pools.items():
        if not known.continues_alone or known.replicas == 2:
            continue
        record = pool.get(txn, pool_id)
        if record == known and table.miscounted.isdisjoint(table.voters[pool_id]):
            record.continues_alone = False
            pool.put(txn, record)


def _is_undo(table: CopysetTable, pool_id: int, wanted: int) -> bool:
    """Whether a copyset still has that many replicas, apart from one that is moving."""
    adding = {key for key, change in table.pending.changes.items() if change.add}
    return any(len(v) - (key in adding) >= wanted for key, v in table.voters[pool_id].items())


def _too_few_zones(servers: Sequence[st.ChunkserverRecord], wanted: int) -> str | None:
    zones = sorted({changes.zone_of(server) for server in servers})
    if len(zones) >= wanted:
        return None
    return (
        f"each replica needs its own zone, but the pool's chunkservers are in only {len(zones)} "
        f"({', '.join(zones) or 'none'}); start chunkservers on other machines or with another "
        "--zone first"
    )


def _too_little_space(
    servers: Sequence[st.ChunkserverRecord], wanted: int, pool_id: int, liveness: Liveness
) -> str | None:
    zones: Counter[str] = Counter()
    for server in servers:
        presence = liveness.seen.get(server.id)
        room = presence.room_bytes if presence is not None else server.capacity_bytes
        held = sum(report.stored_bytes for report in presence.reports) if presence else 0
        zones[changes.zone_of(server)] += held + max(
            0, room - int(HEADROOM * server.capacity_bytes)
        )
    data = liveness.stored.get(pool_id, 0)
    fits = usable_bytes(zones.values(), wanted)
    if data <= fits:
        return None
    return (
        f"the pool holds {format_size(data)}, but its disks have space for {wanted} replicas of "
        f"only {format_size(fits)}; first add chunkservers or delete volumes with --permanent"
    )


def _unreachable(servers: Sequence[st.ChunkserverRecord]) -> str | None:
    """Replicas connect to each other, so a local address cannot be mixed with remote ones."""
    local = [s for s in servers if s.ip.startswith("unix:") or Endpoint(host=s.ip).is_local]
    if len(local) in (0, len(servers)):
        return None
    return (
        f"chunkserver {local[0].id} listens at {written(local[0].ip, local[0].port)}, which other "
        "machines cannot reach; restart it with --allow-remote and its machine's address as "
        "--listen (--chunkserver-listen of copygate up)"
    )


def _sole_copy_offline(
    table: CopysetTable, pool_id: int, liveness: Liveness, now_ms: int
) -> str | None:
    """The replicas that are online would be the ones to go."""
    for one in pool_report.sole_copies(table, pool_id, liveness.responding(now_ms)):
        if one.outdated and not one.online:
            return (
                f"the only current copy of {one.copysets} copysets is offline, on {one.machine}; "
                "see: copygate status"
            )
    return None


def _unsafe_to_remove(
    holders: Sequence[st.ChunkserverRecord], liveness: Liveness, now_ms: int
) -> str | None:
    """Why the scheduler might remove a good replica and keep a bad one."""
    responding = liveness.reporting(now_ms, liveness.leader_timeout_ms)
    for server in holders:
        presence = liveness.seen.get(server.id)
        if server.id not in responding:
            if liveness.state(server.id, now_ms) is State.ONLINE:
                return (
                    f"chunkserver {server.id} has just stopped responding; start it, or try again "
                    f"in {liveness.timeout_ms // 1000} s"
                )
        elif presence is not None and presence.scrub is not None and presence.scrub.bad_blocks:
            return (
                f"chunkserver {server.id} has bad blocks, which need the other replicas for their "
                "repair; see: copygate status"
            )
        elif presence is not None and presence.scrub is not None and presence.scrub.differing:
            return f"chunkserver {server.id} differs from other replicas; see: copygate status"
    return None
