# SPDX-License-Identifier: BSD-3-Clause
"""A server compares its copy and its settings with etcd, and never loses the copy."""

import asyncio
import contextlib
import shlex
import sqlite3
from dataclasses import replace
from pathlib import Path

import pytest
from support.waiting import LIMIT_S, eventually

from gateway.client.mds import MdsClient
from gateway.errors import ConfigError, OutdatedError, UnavailableError
from gateway.mds import election
from gateway.mds.config import MdsConfig
from gateway.mds.server import MdsServer
from gateway.mds.store import Space, backup, directory, migration
from gateway.mds.store.follower import Follower
from gateway.mds.store.history import MARK
from gateway.mds.store.leadership import Keys, delete, put
from gateway.mds.store.view import set_position
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdClient, EtcdConfig, after

GIB = 1 << 30


class Site:
    def __init__(self, config, etcd, folder):
        self.etcd, self.folder, self.prefix = EtcdConfig(etcd.endpoints), folder, str(folder)
        self.config = replace(
            config, etcd=self.etcd, etcd_prefix=self.prefix, leader_lease_s=int(10 * LIMIT_S)
        )
        self.client, self.keys, self.servers = EtcdClient(self.etcd), Keys(self.prefix), []

    async def start(self, name, **changes):
        (self.folder / name).mkdir(exist_ok=True)
        server = MdsServer(replace(self.config, store=self.folder / name / backup.COPY, **changes))
        self.servers.append(server)
        await server.start()
        return server

    async def lead(self, name, volume, **changes):
        server = await self.start(name, **changes)
        await eventually(lambda: server.term)
        await create(server, volume)
        return server

    async def write(self, *operations):
        await self.client.try_txn(et.TxnRequest(success=operations))


@pytest.fixture
def config(tmp_path):
    return MdsConfig(tmp_path / backup.COPY, ("127.0.0.1:0",), ("127.0.0.1:0",))


@pytest.fixture
async def site(config, etcd, tmp_path, monkeypatch):
    monkeypatch.setattr(election, "PREFLIGHT_S", LIMIT_S)
    made = Site(config, etcd, tmp_path)
    yield made
    for server in made.servers:
        await server.stop()
    await made.client.close()


async def create(server, volume):
    async with MdsClient(server.grpc_address, timeout_s=LIMIT_S) as client:
        await client.create_volume(volume, GIB)


async def volumes(*servers):
    addresses = ",".join(server.grpc_address for server in servers)
    async with MdsClient(addresses, timeout_s=LIMIT_S) as client:
        return {volume.name for volume in await client.list("/")}


def contains(path, volume):
    with contextlib.closing(sqlite3.connect(path)) as db:
        return any(volume.encode() in key for (key,) in db.execute("SELECT key FROM kv"))


async def refusal(server, text):
    """The words of the restore command that the server names."""
    await eventually(lambda: text in server._election.problem)
    assert server.term is None
    return shlex.split(server._election.problem.rpartition(": ")[2])


async def test_copies_survive_and_restore_an_emptied_etcd(site):
    leader = await site.lead("a", "payroll")
    standby = await site.start("b")
    await eventually(lambda: standby._election.table is not None)
    await site.write(delete(site.keys.all, after(site.keys.all)))
    command = await refusal(standby, "etcd has no metadata")
    async with MdsClient(leader.grpc_address, timeout_s=0.5) as client:
        with pytest.raises(UnavailableError):
            await client.create_volume("more", GIB)
    await refusal(leader, "etcd has no metadata")
    assert all(contains(server.config.store, "payroll") for server in (leader, standby))
    assert await site.client.get(site.keys.schema) is None
    assert command[-2] == "restore"
    await migration.to_etcd(Path(command[-1]), site.etcd, site.prefix)
    assert await volumes(leader, standby) == {"payroll"}


async def test_older_metadata_is_refused_unless_it_was_restored_on_purpose(site):
    server = await site.lead("a", "old")
    file = await asyncio.to_thread(backup.save, site.folder / "a", site.folder / "backup")
    mark = await site.client.get(site.keys.record(Space.CLUSTER, MARK))
    await create(server, "new")
    await server.stop()
    await site.write(put(mark.key, mark.value))
    server = await site.start("a")
    command = await refusal(server, "older than this server's copy")
    assert command[-3:-1] == ["restore", "--set-aside"]
    await migration.to_etcd(file, site.etcd, site.prefix, replace=True)
    assert await volumes(server) == {"old"}
    assert contains(command[-1], "new")


async def test_server_does_not_start_with_the_prefix_of_another_cluster(site):
    await site.lead("a", "first")
    second = await site.lead("b", "second", etcd_prefix=f"{site.prefix}-b")
    await second.stop()
    with pytest.raises(ConfigError, match="metadata of another cluster"):
        await site.start("b")
    assert await volumes(await site.start("b", etcd_prefix=f"{site.prefix}-b")) == {"second"}


async def test_running_server_does_not_refer_clients_to_another_cluster(site):
    await (await site.lead("a", "payroll")).stop()
    await site.write(delete(site.keys.all, after(site.keys.all)))
    old = await site.start("a")
    await site.lead("fresh", "other")
    await refusal(old, "another cluster")
    assert not old._election.leader
    assert contains(old.config.store, "payroll")


async def test_copy_stays_whole_when_a_reload_is_interrupted(site):
    server = await site.lead("a", "payroll")
    await server.stop()
    with contextlib.closing(sqlite3.connect(server.config.store, isolation_level=None)) as db:
        set_position(db, 0)
    reading = asyncio.Event()

    async def stall(*_):
        reading.set()
        yield await asyncio.Future()

    site.client.pages = stall
    follower = Follower(server.config.store, site.client, site.keys)
    follower.start()
    await eventually(reading.is_set)
    await follower.close()
    assert contains(server.config.store, "payroll")


async def test_standby_does_not_start_with_settings_that_prevent_a_takeover(site):
    await site.lead("a", "disk")
    with pytest.raises(ConfigError, match="created with 1 replica"):
        await site.start("b", replicas=3)
    await site.write(put(site.keys.schema, b"\0\0\0\x63"))
    with pytest.raises(ConfigError, match="different schema version"):
        await site.start("b")


@pytest.mark.parametrize(("advertise", "named"), [(None, ""), ("mds-a:7000", "mds-a:7001")])
async def test_standby_names_the_advertised_address_and_never_a_wildcard(site, advertise, named):
    anywhere = {"grpc_listen": ("0.0.0.0:0",), "allow_remote": True}
    leader = await site.start("a", advertise=advertise, **anywhere)
    await eventually(lambda: leader.term)
    standby = await site.start("b")
    await eventually(lambda: standby._election.leader)
    assert standby._refusal().leader == named


@pytest.mark.parametrize("advertise", ["0.0.0.0:6700", "[::]:6700", "unix:/run/x"])
def test_unreachable_advertised_address_is_rejected(config, advertise):
    with pytest.raises(ConfigError, match="cannot connect to --advertise"):
        replace(config, advertise=advertise).check()


async def test_stale_copy_replaces_no_backup(site):
    await (await site.lead("b", "old")).stop()
    await site.lead("a", "new")
    target = site.folder / "backups"
    target.mkdir()

    def back_up(name, **options):
        folder = site.folder / name
        return asyncio.to_thread(directory.back_up, folder, target, prefix=site.prefix, **options)

    for etcd, reason in ((site.etcd, "older than the metadata in etcd"), (None, "is not running")):
        with pytest.raises(OutdatedError, match=reason):
            await back_up("b", keep=1, etcd=etcd)
    assert "is not running" in (await back_up("b")).warnings[0]
    good = await back_up("a", keep=1, etcd=site.etcd)
    assert (good.warnings, len(good.removed)) == ((), 1)
    assert backup.dated(target) == [good.file]
