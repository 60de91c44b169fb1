# SPDX-License-Identifier: BSD-3-Clause
"""The cluster's status counts copysets without looking at each; the list of copysets looks."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as s
from support.memory_store import MemoryStore

from gateway.mds import status
from gateway.mds.copysets import copysets, identity, pool
from gateway.mds.copysets.liveness import Liveness, Presence
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.store import Space, put_record, u32
from gateway.mds.volumes.provisioned import UsedPools
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

NOW = 100_000
SILENT = 50_000  # too long
SERVERS = range(1, 6)
State = cl.CopysetStatus

servers = s.fixed_dictionaries(
    {"seen": s.sampled_from([NOW, NOW - 3000, NOW - SILENT, None]), "broken": s.booleans()}
)
groups = s.lists(
    s.tuples(
        s.permutations(SERVERS),
        s.integers(1, 3),  # members
        s.booleans(),  # the last one is a learner
        s.lists(s.integers(0, 3), max_size=2),  # who says to lead, by its place
        s.sampled_from(["well", "behind", "copying", "unheard"]),
    ),
    max_size=8,
)


def report(key: int, group: list[int], leader: int, term: int, how: str) -> cl.CopysetReport:
    """What a leader says; the member behind it is how it is."""
    found = cl.CopysetReport(
        logical_pool_id=1, copyset_id=key, leader=True, applied_index=9, member_id=leader,
        term=term, last_index=5000,
    )  # fmt: skip
    for member in group:
        if member != leader:
            match = 10 if how == "behind" else 5000
            progress = found.progress.add(
                member_id=member, match_index=match, copying=how == "copying"
            )
            if how != "unheard":
                progress.heard_ms_ago = 5
    return found


@given(s.tuples(*(servers for _ in SERVERS)), groups)
def test_counted_as_listed(states, copyset_groups) -> None:
    store = MemoryStore()
    liveness = Liveness(timeout_ms=10_000, offline_ms=1 << 40, leader_timeout_ms=2000, started_ms=0)
    said: dict[int, list[cl.CopysetReport]] = {i: [] for i in SERVERS}

    def fill(txn) -> None:
        pool.settle(txn, 3)
        identity.settle(txn)
        for i, state in zip(SERVERS, states, strict=True):
            record = st.ChunkserverRecord(
                id=i, uuid=f"d{i}", ip="127.0.0.1", port=i, data_directory="/", capacity_bytes=1,
                used_bytes=0, registered_us=1, disk_error="broken" if state["broken"] else "",
            )  # fmt: skip
            put_record(txn, Space.CHUNKSERVERS, u32(i), record)
        for key, (order, size, learner, leaders, how) in enumerate(copyset_groups, 1):
            group = list(order[:size])
            members = [
                st.MemberRecord(
                    member_id=m, learner=learner and size > 1 and m == group[-1], revision=1
                )
                for m in group
            ]
            copysets.put(
                txn,
                st.CopysetRecord(
                    logical_pool_id=1, copyset_id=key, configuration_epoch=1, members=members
                ),
            )
            for term, place in enumerate(dict.fromkeys(p for p in leaders if p < size), 1):
                said[group[place]].append(report(key, group, group[place], term, how))

    store.run(fill)
    for i, state in zip(SERVERS, states, strict=True):
        if state["seen"] is not None:
            liveness.heard(i, Presence(seen_ms=state["seen"], reports=said[i]))
    table = CopysetTable()
    store.run(table.load)
    counted = store.run(lambda txn: status.status(txn, liveness, NOW, table, UsedPools()))
    listed = store.run(lambda txn: status.describe(txn, cl.ListCopysetsRequest(), liveness, NOW))
    by_state = Counter(copyset.state for copyset in listed.copysets)
    summary = counted.copysets
    assert summary.copysets == len(copyset_groups)
    assert summary.without_majority == by_state[State.NO_MAJORITY]
    assert summary.leaderless == by_state[State.NO_MAJORITY] + by_state[State.LEADERLESS]
    assert summary.degraded == by_state[State.DEGRADED]
    lagging = Counter(m.chunkserver_id for c in listed.copysets for m in c.members if m.lagging)
    assert {c.id: c.lagging for c in counted.chunkservers if c.lagging} == dict(lagging)
    leading = Counter(m.chunkserver_id for c in listed.copysets for m in c.members if m.leader)
    assert {c.id: c.leaders for c in counted.chunkservers if c.leaders} == dict(leading)
