# SPDX-License-Identifier: BSD-3-Clause
"""Chunks that are to be deleted: who is told, until when."""

from collections.abc import Iterable

import pytest
from support.memory_store import MemoryStore

from gateway.mds.store import Space
from gateway.mds.volumes import layout, reclaim
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

GIB = 1 << 30
COPYSETS = 4


def give_up(store: MemoryStore, count: int, *, spread: int = COPYSETS, file_id: int = 3) -> None:
    for number in range(count):
        first = 1 + 64 * number
        chunks = layout.derive(spread << layout.SPREAD_SHIFT | first, 0, 64)
        chunks = chunks or [(first + i, 1 + i % COPYSETS) for i in range(64)]
        record = st.ReclaimRecord(
            segment=layout.pack(1, chunks), file_id=file_id, volume_offset=number * GIB
        )
        store.run(lambda txn, record=record: reclaim.add(txn, record))


def told(
    store: MemoryStore, state: reclaim.Reclaim, *led: int, server: int = 1
) -> list[cl.ChunkId]:
    request = cl.HeartbeatRequest(chunkserver_id=server, uuid="", capacity_bytes=0, used_bytes=0)
    for copyset_id in led:
        request.copysets.add(logical_pool_id=1, copyset_id=copyset_id, leader=True, applied_index=1)
    return store.run(lambda txn: state.wanted(txn, request))


def done(store: MemoryStore, state: reclaim.Reclaim, chunks: Iterable[cl.ChunkId]) -> None:
    request = cl.ReclaimDoneRequest(chunkserver_id=1, chunks=chunks)
    store.run(lambda txn: state.done(txn, request))


def left(store: MemoryStore) -> int:
    return store.run(lambda txn: txn.count(Space.RECLAIM))


@pytest.mark.parametrize("spread", [COPYSETS, 0])
def test_record_goes_with_its_last_chunk(store, spread):
    give_up(store, 1, spread=spread)
    state = reclaim.Reclaim()
    for copyset_id in range(1, COPYSETS + 1):
        assert left(store) == 1
        chunks = told(store, state, copyset_id)
        assert len(chunks) == 64 // COPYSETS
        done(store, state, chunks)
        assert not told(store, state, copyset_id)
    assert left(store) == 0


@pytest.mark.parametrize("led", [(), (1, 2)])
def test_record_goes_without_the_chunks_of_given_up_copysets(store, led):
    give_up(store, 1)
    state = reclaim.Reclaim()
    lost = {(1, number) for number in range(1, COPYSETS + 1) if number not in led}
    store.run(lambda txn: state.skip(txn, 1, lost))
    assert left(store) == bool(led)
    done(store, state, told(store, state, *led))
    assert left(store) == 0


def test_what_was_deleted_before_a_restart_is_named_again(store):
    give_up(store, 1)
    state = reclaim.Reclaim()
    done(store, state, told(store, state, 1))
    state = reclaim.Reclaim()
    assert len(told(store, state, 1)) == 16
    done(store, state, told(store, state, 1, 2, 3, 4))
    assert left(store) == 0


def test_copyset_in_which_nothing_can_be_deleted_holds_up_no_other(store):
    """Copyset 1 has no majority, say. There are more records than an answer has room for."""
    give_up(store, 3 * reclaim.RECORDS_READ)
    state = reclaim.Reclaim()
    deleted = 0
    for _ in range(200):
        chunks = [c for c in told(store, state, 1, 2, 3, 4) if c.copyset_id != 1]
        if chunks:
            done(store, state, chunks)
            deleted += len(chunks)
    assert deleted == 3 * reclaim.RECORDS_READ * 48
    while chunks := told(store, state, 1):
        done(store, state, chunks)
    assert left(store) == 0


def sweep(store: MemoryStore, state: reclaim.Reclaim, *led: int, lost=frozenset()) -> int:
    """Deletes all that a sweep names, and returns the number of chunks."""
    page, count = cl.ReclaimDoneResponse(position=b""), 0
    while page.HasField("position"):
        asked = cl.Sweep(copysets=[1 << 32 | number for number in led], position=page.position)
        page = store.run(lambda txn, asked=asked: state.page(txn, asked, lost))
        done(store, state, page.chunks)
        count += len(page.chunks)
    return count


def test_sweep_waits_for_no_other_chunkserver_and_passes_lost_copysets(store):
    count = 2 * reclaim.RECORDS_READ + 1
    give_up(store, count)
    state = reclaim.Reclaim()
    assert sweep(store, state, 1, 2) == count * 32
    assert (sweep(store, state, 1, 2), left(store)) == (0, count)
    assert sweep(store, state, 3, lost={(1, 4)}) == count * 16
    assert left(store) == 0


def test_sweep_stops_before_its_deletions_would_be_forgotten(store, monkeypatch):
    monkeypatch.setattr(reclaim, "RECORDS_READ", 2)
    monkeypatch.setattr(reclaim, "PARTLY_GONE_MAX", 8)
    give_up(store, 20)
    state = reclaim.Reclaim()
    swept = [sweep(store, state, *led) for _ in range(5) for led in ((1, 2), (3, 4))]
    assert (sum(swept), left(store)) == (20 * 64, 0)


def test_damaged_record_is_made_anew_from_its_key(store):
    give_up(store, 1)
    [key] = store.run(lambda txn: [key for key, _ in txn.scan(Space.RECLAIM)])
    before = dict(store.data)
    store.run(lambda txn: txn.delete(Space.RECLAIM, key))
    store.run(lambda txn: reclaim.make_anew(txn, key))
    assert store.data == before


def test_chunks_whose_copysets_are_lost_are_deleted_nowhere_and_belong_to_nobody(store):
    give_up(store, 1, spread=0)
    [key] = store.run(lambda txn: [key for key, _ in txn.scan(Space.RECLAIM)])
    store.run(lambda txn: reclaim.make_anew(txn, key))
    assert not told(store, reclaim.Reclaim(), 1, 2, 3, 4)
    assert set(store.run(lambda txn: list(reclaim.chunk_ids(txn)))) == set(range(1, 65))


@pytest.fixture
def store():
    """An empty one."""
    return MemoryStore()
