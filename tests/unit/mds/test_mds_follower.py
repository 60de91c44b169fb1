# SPDX-License-Identifier: BSD-3-Clause
"""A server that follows has all copysets in memory, so that it serves soon when it takes over."""

import asyncio
import contextlib
import sqlite3
import uuid
from dataclasses import replace

import pytest
from support.waiting import LIMIT_S, eventually

from gateway.client.mds import MdsClient
from gateway.mds.copysets.table import CopysetTable
from gateway.mds.election import POLL_S, EtcdElection
from gateway.mds.server import MdsServer
from gateway.mds.store import Space, seal
from gateway.mds.store.follower import Follower
from gateway.mds.store.history import MARK
from gateway.mds.store.leadership import Keys, put
from gateway.proto import cluster_pb2 as cl
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdClient, EtcdConfig

LEASE_S = int(10 * LIMIT_S)
"""No leader loses its lease during a test."""
CHUNKSERVER = {"ip": "127.0.0.1", "data_directory": "/d", "capacity_bytes": 1 << 40}


@pytest.fixture
def shared(config, etcd, tmp_path):
    """Makes the configuration of a server that shares its metadata."""

    def make(name):
        store = tmp_path / name / "copy"
        store.parent.mkdir(exist_ok=True)
        etcd_config = EtcdConfig(etcd.endpoints)
        return replace(
            config, store=store, etcd=etcd_config, etcd_prefix=str(tmp_path), leader_lease_s=LEASE_S
        )

    return make


async def register(server, number):
    request = cl.RegisterChunkserverRequest(
        uuid=str(uuid.UUID(int=number)), port=8200 + number, knows_grants=True, **CHUNKSERVER
    )
    async with MdsClient(server.grpc_address, timeout_s=LIMIT_S) as client:
        await client.register_chunkserver(request)


async def test_copysets_that_were_made_meanwhile_are_there_when_it_takes_over(shared):
    leader, follower = MdsServer(shared("a")), MdsServer(shared("b"))
    await leader.start()
    await eventually(lambda: leader.term)
    await follower.start()
    await eventually(lambda: follower._election.table is not None)
    await register(leader, 1)
    await register(leader, 2)
    await leader.stop()
    await eventually(lambda: follower.term)
    assert follower.term.service.context.age.confirmed, "it saw what the other one wrote last"
    table, fresh = follower.term.service.context.table, CopysetTable()
    assert table is follower._election.table
    await follower.store.run(fresh.load)
    assert len(table) == len(fresh) == 16
    assert table.voters == fresh.voters
    assert table.servers == fresh.servers
    assert table.revision == fresh.revision
    await follower.stop()


async def test_a_copy_that_is_damaged_is_read_anew_before_the_server_takes_over(shared):
    config = shared("a")
    server = MdsServer(config)
    await server.start()
    await eventually(lambda: server.term)
    await register(server, 1)
    await server.stop()
    with sqlite3.connect(config.store) as db:
        db.execute("UPDATE kv SET value = x'00' WHERE space = ?", (int(Space.COPYSETS),))
    election = EtcdElection(config, config.etcd, lambda: "here")
    store = await election.lead()
    assert election.table is not None
    assert len(election.table) == 8
    assert len(await store.run(lambda txn: list(txn.scan(Space.COPYSETS)))) == 8
    await store.close()
    await election.close()


@pytest.mark.parametrize("part", ["header", "records"])
async def test_a_copy_that_sqlite_cannot_read_is_replaced(shared, part):
    config = shared("a")
    server = MdsServer(config)
    await server.start()
    await eventually(lambda: server.term)
    await register(server, 1)
    await server.stop()
    with contextlib.closing(sqlite3.connect(config.store)) as db:
        [root] = db.execute("SELECT rootpage FROM sqlite_schema WHERE name = 'kv'").fetchone()
    with config.store.open("r+b") as file:
        file.seek((root - 1) * 4096 if part == "records" else 0)
        file.write(b"\xdb" * 4096)
    server = MdsServer(config)
    await server.start()
    await eventually(lambda: server.term)
    assert len(await server.store.run(lambda txn: list(txn.scan(Space.COPYSETS)))) == 8
    assert config.store.with_name("copy.damaged").exists()
    await server.stop()


async def test_records_that_take_long_to_read_are_waited_for(shared):
    config = shared("a")
    server = MdsServer(config)
    await server.start()
    await eventually(lambda: server.term)
    await server.stop()
    config = shared("b")
    election = EtcdElection(config, config.etcd, lambda: "here")
    read = election._client.pages

    async def read_slowly(*arguments):
        async for page in read(*arguments):
            await asyncio.sleep(4 * POLL_S)
            yield page

    election._client.pages = read_slowly
    async with asyncio.timeout(LIMIT_S):
        store = await election.lead()
    await store.close()
    await election.close()


async def test_who_waits_for_records_gets_them_from_the_next_member_that_is_watched(shared):
    config = shared("a")
    client, keys = EtcdClient(config.etcd), Keys(config.etcd_prefix)
    await client.revision()  # retries until it is connected, which try_txn does not
    follower = Follower(config.store, client, keys)
    follower.start()
    first = await client.try_txn(et.TxnRequest(success=[put(keys.batch, b"1")]))
    revision = first.header.revision
    await follower.reach(revision)
    waiting = asyncio.create_task(follower.reach(revision + 1))
    follower.start()
    for _ in range(10):
        await asyncio.sleep(0.01)  # others go on
    assert not waiting.done()
    await client.try_txn(et.TxnRequest(success=[put(keys.batch, b"2")]))
    await waiting
    await follower.close()
    await client.close()


async def test_only_what_a_leader_writes_while_it_serves_is_known_to_be_up_to_date(shared):
    config = shared("a")
    client, keys = EtcdClient(config.etcd), Keys(config.etcd_prefix)
    await client.revision()  # retries until it is connected, which try_txn does not
    follower = Follower(config.store, client, keys)
    mark = keys.record(Space.CLUSTER, MARK)

    async def write(key):
        value = seal.seal(Space.CLUSTER, MARK, bytes(24))
        found = await client.try_txn(et.TxnRequest(success=[put(key, value)]))
        await follower.reach(found.header.revision)
        return found.header.revision

    follower.start()
    revision = await write(mark)
    assert not follower.is_current, "a backup that was restored has that, too"
    follower.hear_leader(revision)
    assert not follower.is_current
    await write(mark)
    assert follower.is_current
    await write(keys.schema)
    await write(mark)
    assert not follower.is_current, "other records have come"
    await follower.close()
    await client.close()
