# SPDX-License-Identifier: BSD-3-Clause
"""What every store has to do, whatever keeps its records. Another kind is one more of KINDS."""

import asyncio
import sqlite3
import threading
from contextlib import asynccontextmanager

import pytest
from support.waiting import LIMIT_S

from gateway.errors import StorageError, UnavailableError
from gateway.mds.config import MdsConfig
from gateway.mds.election import EtcdElection
from gateway.mds.store import Space
from gateway.mds.store.journal import BYTES_MAX, KEYS_MAX
from gateway.mds.store.refusal import NotLeaderError
from gateway.mds.store.sqlite import SqliteStore
from gateway.rpc.etcd import EtcdConfig

SPACE = Space.COUNTERS


class Journal:
    """Passes on what is committed, and notes it."""

    def __init__(self, inner):
        self.inner = inner
        self.commits = []

    def commit(self, writes):
        self.inner.commit(writes)
        self.commits.append(writes)

    def __getattr__(self, name):
        return getattr(self.inner, name)


class Sqlite:
    """The embedded store."""

    def __init__(self, folder, etcd):
        self.path = folder / "db"

    async def open(self):
        store = await SqliteStore.open(self.path)
        store._journal = Journal(store._journal)
        return store

    def lose(self, store, what):
        """The disk does not say whether it has the next commit."""
        commit = store._journal.commit

        def silent(writes):
            store._journal.commit = commit
            if what != "request":
                commit(writes)
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorname = "SQLITE_IOERR_FSYNC"
            raise error

        store._journal.commit = silent


class InEtcd:
    """A view of what is in etcd, opened on another machine each time."""

    def __init__(self, folder, etcd):
        self.folder = folder
        self.etcd = EtcdConfig(etcd.endpoints)
        self.opened = []

    async def open(self):
        await self.close()
        folder = self.folder / str(len(self.opened))
        folder.mkdir()
        config = MdsConfig(
            store=folder / "view", etcd_prefix=f"{self.folder}", leader_lease_s=int(LIMIT_S / 2)
        )
        self.opened.append(EtcdElection(config, self.etcd, lambda: "here"))
        store = await self.opened[-1].lead()
        store._journal = Journal(store._journal)
        return store

    async def close(self):
        if self.opened:
            await self.opened[-1].close()

    def lose(self, store, what):
        """The next answer of etcd does not come."""
        client = self.opened[-1]._client
        try_txn = client.try_txn

        async def silent(request, try_s):
            client.try_txn = try_txn
            if what != "request":
                await try_txn(request, try_s)
            raise UnavailableError("nothing")

        client.try_txn = silent


KINDS = [Sqlite, InEtcd]


@pytest.fixture(params=KINDS)
async def kind(request, tmp_path, etcd):
    made = request.param(tmp_path, etcd)
    yield made
    if isinstance(made, InEtcd):
        await made.close()


@asynccontextmanager
async def opened(kind):
    store = await kind.open()
    try:
        yield store
    finally:
        await store.close()


@pytest.fixture
async def store(kind):
    async with opened(kind) as store:
        yield store


def put(key, value=b"1"):
    return lambda txn: txn.put(SPACE, key, value)


def increment(txn):
    value = int(txn.get(SPACE, b"n") or b"0") + 1
    txn.put(SPACE, b"n", str(value).encode())
    return value


def everything(txn):
    return dict(txn.scan(SPACE))


async def held(store):
    """What is asked of the store until the returned function is called waits, and then runs
    together."""
    gate, begun = threading.Event(), threading.Event()
    task = asyncio.create_task(store.run(lambda txn: (begun.set(), gate.wait(LIMIT_S))))
    await asyncio.to_thread(begun.wait, LIMIT_S)

    async def release():
        await asyncio.sleep(0)  # who was made a task before this asks now
        gate.set()
        await task

    return release


async def test_what_was_answered_is_there_after_a_restart(kind):
    store = await kind.open()
    await store.run(put(b"a"))
    await store.run(put(b"b"))
    await store.run(lambda txn: txn.delete(SPACE, b"a"))
    await store.close()
    await store.close()
    with pytest.raises(NotLeaderError):
        await store.run(everything)
    async with opened(kind) as store:
        assert await store.run(everything) == {b"b": b"1"}


async def test_transaction_sees_what_it_wrote(store):
    def transaction(txn):
        txn.put(SPACE, b"a", b"1")
        txn.put(SPACE, b"a", b"2")
        txn.put(SPACE, b"b", b"1")
        txn.delete(SPACE, b"b")
        txn.delete(SPACE, b"never")
        return txn.get(SPACE, b"a"), txn.get(SPACE, b"b"), everything(txn), txn.count(SPACE)

    assert await store.run(transaction) == (b"2", None, {b"a": b"2"}, 1)


async def test_transaction_that_raises_changes_nothing_even_among_others(store):
    def failing(txn):
        txn.put(SPACE, b"bad", b"x")
        txn.delete(SPACE, b"good0")
        raise ValueError("no")

    jobs = [store.run(put(f"good{n}".encode())) for n in range(50)]
    jobs[10:10] = [store.run(failing) for _ in range(5)]
    results = await asyncio.gather(*jobs, return_exceptions=True)
    assert [type(r) for r in results if r is not None] == [ValueError] * 5
    assert await store.run(everything) == {f"good{n}".encode(): b"1" for n in range(50)}
    assert not any((SPACE, b"bad") in writes for writes in store._journal.commits)


async def test_concurrent_increments_lose_none(store):
    results = await asyncio.gather(*(store.run(increment) for _ in range(500)))
    assert sorted(results) == list(range(1, 501))


async def test_scan_gives_the_keys_of_a_prefix_in_order(store):
    keys = [b"a", b"a\x00", b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\xff", b""]

    def fill(txn):
        for key in keys:
            txn.put(SPACE, key, b"")
        txn.put(Space.FILES, b"a", b"another space")

    await store.run(fill)

    def scan(prefix=b"", **kwargs):
        return store.run(lambda txn: [k for k, _ in txn.scan(SPACE, prefix, **kwargs)])

    assert await scan() == sorted(keys)
    assert await scan(b"a") == [b"a", b"a\x00", b"a\xff", b"a\xff\xff"]
    assert await scan(b"a\xff") == [b"a\xff", b"a\xff\xff"]
    assert await scan(b"\xff") == [b"\xff", b"\xff\xff"]
    assert await scan(b"a", after=b"a\x00", limit=1) == [b"a\xff"]
    assert await scan(after=b"b") == [b"\xff", b"\xff\xff"]
    assert await scan(b"x") == []


async def test_caller_that_gives_up_does_not_stop_the_store(store):
    release = await held(store)
    given_up = asyncio.create_task(store.run(put(b"a")))
    await asyncio.sleep(0)
    given_up.cancel()
    await release()
    await store.run(put(b"b"))


async def test_transactions_that_wait_together_share_a_commit_of_limited_size(store):
    release = await held(store)
    before = len(store._journal.commits)
    small = [asyncio.create_task(store.run(put(b"%d" % n))) for n in range(KEYS_MAX + 20)]
    large = [
        asyncio.create_task(store.run(put(b"large%d" % n, bytes(BYTES_MAX // 2)))) for n in range(3)
    ]
    await release()
    await asyncio.gather(*small, *large)
    commits = store._journal.commits[before:]
    assert 4 <= len(commits) <= 5, "the event loop may hand over some of them later"
    assert max(map(len, commits)) <= KEYS_MAX + 4, "and the mark and the description log"
    assert len(await store.run(everything)) == len(small) + len(large)


async def test_transaction_larger_than_a_batch_is_done_alone(store):
    def large(txn):
        for number in range(3 * KEYS_MAX):
            txn.put(SPACE, b"%d" % number, b"")

    release = await held(store)
    jobs = [asyncio.create_task(store.run(f)) for f in (increment, large, increment)]
    await release()
    assert await asyncio.gather(*jobs) == [1, None, 2]
    assert len(await store.run(everything)) == 3 * KEYS_MAX + 1


async def test_transaction_of_several_megabytes_is_made(store):
    """More than what the file has kept for itself."""

    def large(txn):
        for number in range(5000):
            txn.put(SPACE, b"%d" % number, bytes(1000))

    async with asyncio.timeout(LIMIT_S):
        await store.run(large)
    assert len(await store.run(everything)) == 5000


@pytest.mark.parametrize("lost", ["request", "answer"])
async def test_after_a_lost_answer_nobody_is_told_what_is_not_so(kind, lost):
    """Either the store finds out what became of the commit, or it answers nobody until it is opened
    again. What it has then is all of a transaction or nothing, and all that was answered."""
    async with opened(kind) as store:
        assert await store.run(increment) == 1
        kind.lose(store, lost)
        results = await asyncio.gather(
            *(store.run(increment) for _ in range(3)), return_exceptions=True
        )
        results.append((await asyncio.gather(store.run(everything), return_exceptions=True))[0])
    answered = [r for r in results[:3] if isinstance(r, int)]
    assert all(isinstance(r, StorageError) for r in results[:3] if r not in answered)
    async with opened(kind) as store:
        there = int((await store.run(everything))[b"n"])
        assert max(answered, default=1) <= there <= 4
        if not isinstance(results[3], StorageError):
            assert results[3] == {b"n": b"%d" % there}
        assert await store.run(increment) == there + 1


async def test_who_listens_to_a_space_hears_of_each_change_before_it_is_answered(store):
    heard = []
    store.listen(SPACE, lambda changed: heard.append({k: v is None for k, v in changed.items()}))
    await store.run(put(b"a"))
    assert heard == [{b"a": False}]
    await store.run(lambda txn: txn.delete(SPACE, b"a"))
    assert heard.pop() == {b"a": True}
    await store.run(everything)
    await store.run(lambda txn: txn.put(Space.FILES, b"a", b""))
    with pytest.raises(ZeroDivisionError):
        await store.run(lambda txn: (txn.put(SPACE, b"a", b""), 1 // 0))
    assert len(heard) == 1
