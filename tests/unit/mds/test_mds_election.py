# SPDX-License-Identifier: BSD-3-Clause
"""Three metadata servers that share what is in an etcd of three members, and what may fail of it.

Each case ends with all that was answered being there.
"""

import asyncio
import itertools
import time
import uuid
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import pytest
from support.etcd import Etcd, make_certificates
from support.relay import Relay
from support.waiting import LIMIT_S, PATIENCE, eventually

from gateway.client.mds import MdsClient
from gateway.errors import (
    CopygateError,
    DeadlineError,
    ExistsError,
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.mds import election
from gateway.mds.config import MdsConfig
from gateway.mds.doors.context import wall_clock_us
from gateway.mds.election import POLL_S
from gateway.mds.server import MdsServer
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.client import BaiduClient, CallError
from gateway.rpc.etcd import EtcdConfig

LEASE_S = max(2, round(2 * PATIENCE))
"""For tests that let a lease expire. They tolerate further changes of the leader."""
LONG_LEASE_S = int(10 * LIMIT_S)
"""Does not expire during a test."""
SERVICE = "curve.mds.CurveFSService"


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    running = Etcd(tmp_path_factory.mktemp("etcd3"), 3).start()
    yield running
    running.stop()


class Cluster:
    """The metadata servers, and a client that writes all the time."""

    def __init__(self, folder, etcd, *, lease_s=LEASE_S, ahead_s=(0, 0, 0)):
        self.folder, self.etcd, self.lease_s, self.ahead_s = folder, etcd, lease_s, ahead_s
        self.servers = []
        self.relays = []
        self.made = []
        self.most_leaders = 0
        self.writes = asyncio.Event()
        self.writes.set()
        self.paused = False

    async def start(self):
        for number in range(3):
            relays = [await Relay(int(e.rpartition(":")[2])).start() for e in self.etcd.endpoints]
            self.relays.append(relays)
            store = self.folder / f"{number}" / "copy"
            store.parent.mkdir()
            config = MdsConfig(
                store=store,
                listen=("127.0.0.1:0",),
                grpc_listen=("127.0.0.1:0",),
                etcd=EtcdConfig(
                    tuple(f"http://127.0.0.1:{relay.port}" for relay in relays), discovery=False
                ),
                etcd_prefix=str(self.folder),
                leader_lease_s=self.lease_s,
            )
            ahead_us = self.ahead_s[number] * 1_000_000
            self.servers.append(
                MdsServer(config, now_us=lambda ahead_us=ahead_us: wall_clock_us() + ahead_us)
            )
            await self.servers[-1].start()
        self.connect()
        self.writing = asyncio.create_task(self._write())
        await self.until(lambda: len(self.made) > 3)

    def connect(self):
        """To be called again when servers were, which have other ports then."""
        self.client = MdsClient(",".join(s.grpc_address for s in self.servers), timeout_s=LIMIT_S)

    async def stop(self):
        self.writing.cancel()
        await asyncio.wait([self.writing])
        await self.client.close()
        for server in self.servers:
            await server.stop()
        for relay in itertools.chain(*self.relays):
            await relay.close()

    async def _write(self):
        """Names in ever the same order; one whose answer was lost may be there already."""
        number = 0
        while True:
            self.paused = True
            await self.writes.wait()
            self.paused = False
            try:
                await self.client.create_folder(f"/f{number}")
            except ExistsError:
                pass
            except CopygateError:
                continue
            self.made.append(f"f{number}")
            number += 1

    async def until(self, condition):
        """eventually(), which also records how many servers are certain to lead."""

        def observed():
            certain = [i for i in self.leaders if self.leadership(i).left_s > 0]
            self.most_leaders = max(self.most_leaders, len(certain))
            return condition()

        await eventually(observed, condition.__qualname__)

    async def pause(self):
        """Stops the writes and waits for the one in flight."""
        self.writes.clear()
        await self.until(lambda: self.paused)

    async def revoke(self, leadership):
        """Ends a lease in etcd without notifying its holder."""
        await asyncio.to_thread(self.etcd.ctl, "lease", "revoke", f"{leadership._lease:x}")

    @property
    def leaders(self):
        return [i for i, server in enumerate(self.servers) if server.term is not None]

    def leadership(self, number):
        """By which the server leads."""
        return self.servers[number]._election._leadership

    def cut(self, *numbers):
        """Servers do not reach etcd any more."""
        for relay in itertools.chain(*(self.relays[i] for i in numbers)):
            relay.cut()

    def mend(self):
        for relay in itertools.chain(*self.relays):
            relay.mend()

    async def leader(self):
        """The number of the one that leads."""
        await self.until(lambda: len(self.leaders) == 1)
        return self.leaders[0]

    async def check(self):
        """Writes go on, and nothing is missing."""
        count = len(self.made)
        await self.until(lambda: len(self.made) > count + 3)
        made = list(self.made)
        assert {volume.name for volume in await self.client.list("/")} >= set(made)
        assert self.most_leaders == 1


@asynccontextmanager
async def running(folder, etcd, **options):
    cluster = Cluster(folder, etcd, **options)
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@pytest.fixture
async def cluster(tmp_path, members):
    async with running(tmp_path, members) as cluster:
        yield cluster


@pytest.fixture
async def steady(tmp_path, members, monkeypatch):
    """A cluster whose leader keeps its lease and writes only what the test requests."""
    monkeypatch.setattr(election, "ASSURE_S", LONG_LEASE_S)
    async with running(tmp_path, members, lease_s=LONG_LEASE_S) as cluster:
        yield cluster


async def test_a_leader_that_stops_is_followed_before_its_lease_runs_out(tmp_path, members):
    async with running(tmp_path, members, lease_s=LONG_LEASE_S) as cluster:
        leader = await cluster.leader()
        await cluster.servers[leader].stop()
        await cluster.check()
        assert await cluster.leader() != leader


async def test_who_began_to_follow_while_nothing_was_changed_needs_no_word_of_chunkservers(
    tmp_path, members, monkeypatch
):
    """It knows from the leader that its store is up to date."""
    monkeypatch.setattr(election, "ASSURE_S", 0.1)
    async with running(tmp_path, members, lease_s=LONG_LEASE_S) as cluster:
        disk = cl.RegisterChunkserverRequest(
            uuid=str(uuid.uuid4()), ip="127.0.0.1", port=9, data_directory="/d", capacity_bytes=1
        )
        disk.knows_grants = True
        await cluster.client.register_chunkserver(disk)
        leader = await cluster.leader()
        await cluster.pause()
        for number in {0, 1, 2} - {leader}:
            await cluster.servers[number].stop()
            await cluster.servers[number].start()
        await cluster.client.close()
        cluster.connect()
        history = cluster.servers[leader].store.history
        began = history.last.revision
        await cluster.until(lambda: history.last.revision > began + 30)
        await cluster.servers[leader].stop()
        cluster.writes.set()
        await cluster.check()


async def test_a_leader_that_is_cut_off_gives_up_before_another_one_leads(cluster):
    leader = await cluster.leader()
    cluster.cut(leader)
    await cluster.until(lambda: leader not in cluster.leaders)
    await cluster.check()
    assert await cluster.leader() != leader
    cluster.mend()
    await cluster.check()


async def test_whoever_led_can_lead_again(cluster):
    first = await cluster.leader()
    cluster.cut(first)
    await cluster.until(lambda: cluster.leaders not in ([first], []))
    cluster.mend()
    await asyncio.sleep(3 * POLL_S)
    cluster.cut(*{0, 1, 2} - {first})
    await cluster.until(lambda: cluster.leaders == [first])
    await cluster.check()


async def test_nobody_asks_again_for_what_may_have_been_done(steady):
    """A folder is removed, and the leader does not hear of it before it leads no more."""
    leader = await steady.leader()
    await steady.pause()
    await steady.client.create_folder("/once")
    etcd = steady.servers[leader]._election._client
    try_txn = etcd.try_txn

    async def silent(request, try_s):
        await try_txn(request, try_s)
        steady.cut(leader)
        etcd.try_txn = try_txn
        leadership = steady.leadership(leader)
        leadership._until_s = 0
        await steady.revoke(leadership)
        raise UnavailableError("nothing")

    etcd.try_txn = silent
    with pytest.raises(UnavailableError, match="may or may not have been applied"):
        await steady.client.delete("/once")
    with pytest.raises(NotFoundError):
        await steady.client.delete("/once")


async def test_a_leader_that_etcd_has_given_up_writes_nothing_more(cluster):
    revoked = cluster.leadership(await cluster.leader())
    await cluster.revoke(revoked)
    await cluster.until(lambda: revoked.left_s <= 0)
    await cluster.until(lambda: any(cluster.leadership(i) is not revoked for i in cluster.leaders))
    cluster.most_leaders = 0  # the old one could not know at once
    await cluster.check()


async def test_all_leases_run_out(cluster):
    await cluster.leader()
    cluster.cut(0, 1, 2)
    await cluster.until(lambda: cluster.leaders == [])
    await asyncio.sleep(2 * LEASE_S)
    cluster.mend()
    await cluster.check()


@pytest.mark.parametrize("lease_s", [LEASE_S, LONG_LEASE_S], ids=["shorter", "longer"])
async def test_etcd_elects_a_leader_with_a_lease_shorter_and_longer_than_that_takes(
    tmp_path, members, lease_s
):
    async with running(tmp_path, members, lease_s=lease_s) as cluster:
        before = await cluster.leader()
        lost = members.members[members.leader()]
        lost.kill()
        await cluster.check()
        if lease_s > LEASE_S:
            assert await cluster.leader() == before
        lost.start()


async def test_a_follower_of_etcd_is_lost_and_nobody_notices(steady):
    leader = await steady.leader()
    lost = steady.etcd.members[(steady.etcd.leader() + 1) % 3]
    lost.kill()
    await steady.check()
    assert await steady.leader() == leader
    await eventually(steady.leadership(leader).renew)
    lost.start()


async def test_a_slow_etcd_is_waited_for(steady):
    leader = await steady.leader()
    for relay in itertools.chain(*steady.relays):
        relay.delay_s = 0.1
    await steady.check()
    assert await steady.leader() == leader
    await eventually(steady.leadership(leader).renew)


async def test_an_etcd_that_was_full_goes_on_without_its_history(tmp_path):
    etcd = Etcd(tmp_path, 1, "--quota-backend-bytes=20000000").start()
    try:
        async with running(tmp_path, etcd) as cluster:
            junk = "x" * 120_000
            while "space exceeded" not in etcd.ctl("put", "junk", junk).stderr:
                pass
            await cluster.check()
            assert not etcd.ctl("alarm", "list").stdout
    finally:
        etcd.stop()


async def test_an_etcd_that_is_full_says_so_and_loses_nothing(tmp_path):
    etcd = Etcd(tmp_path, 1, "--quota-backend-bytes=20000000").start()
    try:
        async with running(tmp_path, etcd, lease_s=LONG_LEASE_S) as cluster:
            leader, number = await cluster.leader(), 0
            while not cluster.leadership(leader).full:
                put = partial(etcd.ctl, "put", f"junk{number}", value="x" * 1_000_000)
                number += not (await asyncio.to_thread(put)).returncode
            made = set(cluster.made)
            with pytest.raises(NoSpaceError, match="etcd is out of space"):
                await cluster.client.create_folder("/more")
            assert "etcd is out of space" in (await cluster.client.status()).metadata_full
            assert {volume.name for volume in await cluster.client.list("/")} >= made
            member = etcd.members[0]
            member.argv[-1] = "--quota-backend-bytes=200000000"
            await asyncio.to_thread(member.stop)
            await asyncio.to_thread(member.start)
            await cluster.check()
            assert not (await cluster.client.status()).metadata_full
    finally:
        etcd.stop()


async def test_commit_shows_at_once_that_etcd_is_no_longer_full(steady):
    leadership = steady.leadership(await steady.leader())
    await steady.pause()
    leadership.full = NoSpaceError("etcd is out of space")  # as after a failed trial
    await steady.client.delete("/f0")
    await steady.client.create_folder("/more")


async def test_a_wrong_certificate_is_named_and_the_right_one_helps(tmp_path):
    make_certificates(tmp_path)
    files = (f"--cert-file={tmp_path}/good.crt", f"--key-file={tmp_path}/good.key")
    etcd = Etcd(tmp_path, 1, *files, scheme="https")
    etcd.members[0].start()
    store = tmp_path / "store" / "copy"
    store.parent.mkdir()
    config = MdsConfig(store, ("127.0.0.1:0",), ("127.0.0.1:0",))

    @asynccontextmanager
    async def served(authority):
        etcd_config = EtcdConfig(etcd.endpoints, ca=tmp_path / f"{authority}-ca.crt")
        server = MdsServer(replace(config, etcd=etcd_config))
        await server.start()
        async with MdsClient(server.grpc_address, timeout_s=2) as client:
            yield client
        await server.stop()

    async def etcd_error(client):
        with pytest.raises((UnavailableError, DeadlineError)) as caught:
            await client.list("/")
        return "etcd does not answer" in str(caught.value) and str(caught.value)

    async def leads(client):
        with suppress(UnavailableError, DeadlineError):
            return await client.info("/")

    try:
        async with served("other") as client:
            assert "--etcd-ca" in await eventually(partial(etcd_error, client))
        async with served("good") as client:
            await eventually(partial(leads, client))
    finally:
        etcd.stop()


async def test_clocks_that_differ_by_ten_seconds_change_nothing(tmp_path, members):
    async with running(tmp_path, members, lease_s=LONG_LEASE_S, ahead_s=(0, 10, -10)) as cluster:
        await cluster.client.create_volume("/disk", 1 << 30)
        session = ""
        for _ in range(2):
            leader = await cluster.leader()
            async with BaiduClient(cluster.servers[leader].addresses[0]) as baidu:
                ours = {"fileName": "/disk", "owner": "copygate", "date": wall_clock_us()}
                if not session:
                    request = ns.OpenFileRequest(**ours)
                    opened, _ = await baidu.call(
                        SERVICE, "OpenFile", request, ns.OpenFileResponse, timeout_s=LIMIT_S
                    )
                    session = opened.protoSession.sessionID
                began = time.monotonic()
                request = ns.ReFreshSessionRequest(**ours, sessionID=session)
                refreshed, _ = await baidu.call(
                    SERVICE, "RefreshSession", request, ns.ReFreshSessionResponse, timeout_s=LIMIT_S
                )
            assert (refreshed.statusCode, refreshed.sessionID) == (ns.kOK, session)
            assert refreshed.protoSession.leaseTime == 20_000_000
            (shown,) = (await cluster.client.status()).sessions
            elapsed_ms = 1000 * (time.monotonic() - began)
            assert 20_000 - elapsed_ms - 1 <= shown.expires_in_ms <= 20_000
            await cluster.servers[leader].stop()
            await cluster.check()


async def test_one_that_takes_itself_for_the_leader_for_ever_changes_nothing(steady):
    """As a process that was paused and goes on after its lease, before it looks at a clock."""
    old = await steady.leader()
    await steady.pause()
    leadership = steady.leadership(old)
    leadership.renew = lambda: asyncio.sleep(0, result=True)
    await steady.revoke(leadership)
    await steady.until(lambda: len(steady.leaders) == 2)
    steady.most_leaders = 0
    async with BaiduClient(steady.servers[old].addresses[0]) as baidu:
        for number in range(3):
            request = ns.CreateFileRequest(
                fileName=f"/old{number}", owner="copygate", date=1, fileType=ns.INODE_DIRECTORY,
                fileLength=0,
            )  # fmt: skip
            with pytest.raises(CallError, match="is not the leader"):
                await baidu.call(
                    SERVICE, "CreateFile", request, ns.CreateFileResponse, timeout_s=LIMIT_S
                )
    await steady.until(lambda: old not in steady.leaders)
    steady.most_leaders = 0
    steady.writes.set()
    await steady.check()
    assert not [v for v in await steady.client.list("/") if v.name.startswith("old")]
