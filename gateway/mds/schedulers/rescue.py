# SPDX-License-Identifier: BSD-3-Clause
"""Frees copysets that have a voter too many and wait for a chunkserver that is down.

Both cases remove the unreachable voter, which loses no acknowledged write.
"""

import logging

from gateway.mds.copysets import changes, chunkservers, copysets, pool, recovery
from gateway.mds.copysets.liveness import Liveness
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store import Transaction
from gateway.proto import store_pb2 as st

log = logging.getLogger(__name__)

STEP = 24
"""Copysets that one transaction changes."""


def rescue(
    txn: Transaction, table: CopysetTable, liveness: Liveness, now_ms: int, now_us: int
) -> None:
    """Changes up to STEP copysets."""
    changed = 0
    for key in sorted({*table.miscounted, *table.pending.changes}):
        pool_id = copysets.place(key)[0]
        voters = table.voters[pool_id].get(key, ())
        if len(voters) <= table.pools[pool_id].replicas:
            continue
        down = [
            i
            for i in voters
            if not liveness.is_online(i, now_ms) or i not in table.servers
            or table.servers[i].disk_error
        ]  # fmt: skip
        record = copysets.get(txn, *copysets.place(key)) if down else None
        if record is None:
            continue
        if len(voters) == len(down) + 1 == 2:
            if not pool.may_force(table.pools[pool_id], len(voters)):
                continue
            servers = chunkservers.servers(txn, liveness.reporting(now_ms))
            changed += _keep_survivor(txn, servers, liveness, record, now_us)
        else:
            changed += _redirect_move(txn, record, down)
        if changed == STEP:
            return


def _redirect_move(txn: Transaction, record: st.CopysetRecord, down: list[int]) -> bool:
    """The leader postpones the last step of a move while the new replica is down, or if the voters
    that stay have no majority. Such a move ends by removing a voter that is down."""
    change, voters = changes.get(txn, record), copysets.voters_of(record)
    if change is None:
        return False
    target, source = changes.ends(change)
    if target not in voters or source not in voters:
        return False
    staying = set(voters) - {source}
    if target not in down and len(staying - set(down)) >= copysets.majority(staying):
        return False
    lost = copysets.member_at(record, target if target in down else down[0])
    assert lost is not None  # noqa: S101 - it is a voter
    change.add, change.remove, change.reason = 0, lost.member_id, st.ChangeRecord.COUNT
    changes.put(txn, change)
    log.warning("copyset %s: gave up the move; %s", copysets.name(record), changes.tell(change))
    return True


def _keep_survivor(
    txn: Transaction,
    servers: changes.Servers,
    liveness: Liveness,
    record: st.CopysetRecord,
    now_us: int,
) -> bool:
    """One of two voters cannot elect a leader, but it has every committed entry, unless the other
    voter has removed it and continued alone. That takes an order from this server."""
    key = (record.logical_pool_id, record.copyset_id)
    found, last = recovery.survivor(servers, liveness, record), liveness.led.get(key)
    if found is None or last is None or not last.members_committed:
        return False
    change = changes.get(txn, record)
    if change is not None and (change.survivor or set(change.removers) - {found.member_id}):
        return False
    survivor = copysets.chunkserver_of(found.member_id)
    voters = {m.member_id for m in record.members if not m.learner}
    if last.members_index != record.members_index or found.member_id not in voters:
        return False
    if key in liveness.seen[survivor].silent:
        return False
    recovery.begin(txn, record, found, now_us)
    log.warning(
        "copyset %s: the surplus replica on chunkserver %d is down; continuing on chunkserver %d",
        copysets.name(record),
        found.lost[0],
        survivor,
    )
    return True
