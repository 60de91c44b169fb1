# SPDX-License-Identifier: BSD-3-Clause
"""Recovers pools. Copysets carry only a pool's ID, so its name comes from the --pool option of the
chunkservers that register during the recovery."""

from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import multimode

from gateway.mds.copysets import chunkservers, pool
from gateway.mds.store import (
    Space,
    Transaction,
    get_record,
    get_u64,
    next_ids,
    put_record,
    u32,
    u64,
)
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

WANTED = b"wanted-pool/"
"""In Space.CLUSTER, followed by a chunkserver's ID: its --pool, until the recovery has used it."""
COUNTER = "pool_id"


def readmit(txn: Transaction, request: cl.RegisterChunkserverRequest, now_us: int) -> int:
    """As chunkservers.readmit, also if the metadata lacks the chunkserver's pool."""
    admitted = cl.RegisterChunkserverRequest()
    admitted.CopyFrom(request)
    if pool.find(txn, request.pool) is None:
        admitted.ClearField("pool")
    chunkserver_id = chunkservers.readmit(txn, admitted, now_us)
    if request.pool:
        txn.put(Space.CLUSTER, WANTED + u32(chunkserver_id), request.pool.encode())
    return chunkserver_id


def bring_up_to_date(
    txn: Transaction,
    voters: Mapping[int, Sequence[int]],
    members: Mapping[int, int],
    *,
    was_empty: bool,
) -> tuple[list[str], list[str]]:
    """Restores the pools and each chunkserver's pool. Returns what was done and what is unknown.

    ``voters`` has the number of voters of each copyset by pool. ``members`` has the pool of each
    chunkserver that holds a replica. ``was_empty``: the metadata had no copysets, so any pool in it
    was declared after the loss and its ID means nothing.
    """
    wanted = _take_wanted(txn)
    was_empty = was_empty and bool(voters)
    before = {record.logical_pool_id: record for record in pool.scan(txn)}
    declared = {pool.name_of(record): record for record in before.values()}
    placed = {
        server.id: pool.name_of(before[server.pool])
        for server in chunkservers.scan(txn)
        if server.pool in before
    }
    next_id = max(get_u64(txn, Space.COUNTERS, COUNTER.encode()), max([*before, *voters]) + 1)
    txn.put(Space.COUNTERS, COUNTER.encode(), u64(next_id))
    if was_empty:
        for pool_id in before.keys() - {pool.POOL_ID}:
            txn.delete(Space.POOLS, u32(pool_id))
    done, unknown = [], []
    for pool_id, counts in sorted(voters.items()):
        # Not the maximum: a copyset of which a replica is being moved has one more.
        replicas = max(multimode(filter(None, counts)), default=1)
        record = get_record(txn, Space.POOLS, u32(pool_id), st.PoolRecord)
        if record is None and pool_id == pool.POOL_ID:
            record = st.PoolRecord(logical_pool_id=pool_id, replicas=replicas)
        elif record is None or record.name == _placeholder(pool_id):
            names = Counter(name for i, name in wanted.items() if members.get(i) == pool_id)
            name = next((n for n, _ in names.most_common() if pool.find(txn, n) is None), None)
            if name is not None:
                done.append(f"add pool {name}")
            elif record is None:
                unknown.append(f"the name of pool {_placeholder(pool_id)}")
            known = record or declared.get(name or "") or st.PoolRecord(replicas=replicas)
            record = _renamed(known, pool_id, name)
        if was_empty:
            record.replicas = replicas
        pool.put(txn, record)
        if replicas > record.replicas:  # else the scheduler would delete the additional replicas
            text = f"pool {pool.name_of(record)}: raise the number of replicas to {replicas}"
            done.append(text)
            pool.set_replicas(txn, record, replicas)
    idle = {name for i, name in wanted.items() if i not in members}
    for name in sorted({*declared, *idle}):
        if pool.find(txn, name) is None and (was_empty or name not in declared):
            record = declared.get(name) or st.PoolRecord(replicas=pool.replicas(txn))
            pool.put(txn, _renamed(record, next_ids(txn, COUNTER)[0], name))
            if name not in declared:
                unknown.append(f"the number of replicas of pool {name}, which has no copysets")
    _place_chunkservers(txn, members, wanted | placed)
    return done, unknown


def _take_wanted(txn: Transaction) -> dict[int, str]:
    records = list(txn.scan(Space.CLUSTER, WANTED))
    for key, _ in records:
        txn.delete(Space.CLUSTER, key)
    return {int.from_bytes(key[len(WANTED) :], "big"): name.decode() for key, name in records}


def _placeholder(pool_id: int) -> str:
    return f"recovered-{pool_id}"


def _renamed(record: st.PoolRecord, pool_id: int, name: str | None) -> st.PoolRecord:
    renamed = st.PoolRecord()
    renamed.CopyFrom(record)
    renamed.logical_pool_id, renamed.name = pool_id, name or _placeholder(pool_id)
    return renamed


def _place_chunkservers(
    txn: Transaction, members: Mapping[int, int], names: Mapping[int, str]
) -> None:
    """A chunkserver belongs to the pool of its replicas, or else to the pool with that name."""
    for server in chunkservers.scan(txn):
        named = pool.find(txn, names[server.id]) if server.id in names else None
        pool_id = members.get(server.id) or (named.logical_pool_id if named else None)
        if pool_id is not None and pool_id != (server.pool or pool.POOL_ID):
            server.pool = pool_id
            put_record(txn, Space.CHUNKSERVERS, u32(server.id), server)
