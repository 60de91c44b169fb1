# SPDX-License-Identifier: BSD-3-Clause
"""The chunkserver's host: against a real metadata server, with an engine that only remembers."""

import asyncio
import contextlib
import errno
import logging
import os
import threading
import uuid
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from support.mds_requests import raise_epoch
from support.process import free_address
from support.waiting import LIMIT_S, eventually

from gateway.chunkserver.descriptions import Descriptions
from gateway.chunkserver.engine_api import (
    BadBlock,
    Copyset,
    Difference,
    Member,
    Progress,
    Scrub,
    Stats,
)
from gateway.chunkserver.host import Host, Settings
from gateway.chunkserver.mds_mark import MdsMark
from gateway.client.mds import MdsClient
from gateway.errors import (
    BusyError,
    CopygateError,
    NotFoundError,
    OutdatedError,
    UnavailableError,
)
from gateway.mds.config import MdsConfig
from gateway.mds.server import MdsServer
from gateway.mds.store import Space
from gateway.proto import cluster_pb2

SCRUB = Scrub(*[0] * len(Scrub._fields))._replace(rate=16 << 20)
STATS = Stats(*[0] * len(Stats._fields))._replace(
    capacity_bytes=1 << 40, free_bytes=1 << 39, room_bytes=1 << 39, scrub=SCRUB, transport=None
)


NEVER_MS = int(10_000 * LIMIT_S)
"""A heartbeat interval that outlasts every wait of a test."""
FIRST = Member(1, learner=False)


def replica(pool: int, copyset: int, member: int, **changes: Any) -> Copyset:
    """One that leads."""
    blank = Copyset(*[0] * len(Copyset._fields))._replace(
        role="leader", ready=True, term=3, last_index=9, durable_index=9, commit_index=8,
        applied_index=7, members=(), members_committed=True, progress=(),
    )  # fmt: skip
    return blank._replace(pool=pool, copyset=copyset, member=member, **changes)


class Engine:
    """Does what it is told, and remembers it."""

    def __init__(self, address: str = "127.0.0.1:6710") -> None:
        self.uuid = str(uuid.uuid4())
        self.address = address
        self.event_fd = os.eventfd(0, os.EFD_NONBLOCK)
        self.replicas: dict[tuple[int, int], Copyset] = {}
        self.founders: dict[tuple[int, int], list[int]] = {}
        self.peers: dict[int, str] = {}
        self.calls: list[tuple[object, ...]] = []
        self.fails: dict[str, int] = {}
        self.epochs: list[tuple[int, int]] = []
        self.reclaimed: list[tuple[int, int, int]] = []
        self.owners: dict[int, tuple[int, int | None]] = {}
        self.refuses: set[int] = set()
        self.stopped = False
        self.admitted = False
        self.counters = STATS
        self.copy_rates: list[int] = []
        self.scrubs: list[int] = []
        self.bad: list[BadBlock] = []

    def _fail(self, what: str) -> None:
        if what in self.fails:
            raise OSError(self.fails[what], os.strerror(self.fails[what]))

    def admit(self, _chunkserver: int, _cluster: int, _incarnation: int) -> None:
        self.admitted = True

    def copysets(self) -> list[Copyset]:
        return list(self.replicas.values())

    def set_peer(self, chunkserver: int, address: str, _incarnation: int = 0) -> None:
        self.peers[chunkserver] = address

    def add_copyset(
        self, pool: int, copyset: int, *, member: int, founders: Sequence[int] = ()
    ) -> None:
        self._fail("add_copyset")
        self.replicas[pool, copyset] = replica(pool, copyset, member)
        self.founders[pool, copyset] = list(founders)

    def remove_copyset(self, pool: int, copyset: int, *, member: int) -> None:
        assert self.replicas[pool, copyset].member == member
        del self.replicas[pool, copyset]

    def change_members(self, pool: int, copyset: int, change: str, member: int, *_plan) -> None:
        self.calls.append((pool, copyset, change, member))
        self._fail("change_members")

    def transfer(self, pool: int, copyset: int, member: int) -> None:
        self.calls.append((pool, copyset, "transfer", member))

    def raise_epochs(self, epochs: Sequence[tuple[int, int]]) -> None:
        self.epochs.extend(epochs)
        self._fail("raise_epochs")

    def reclaim(
        self,
        pool: int,
        copyset: int,
        chunk: int,
        *,
        file_id: int = 0,
        volume_offset: int | None = None,
    ) -> None:
        if chunk in self.refuses:
            raise OSError(5, "input/output error")
        self.reclaimed.append((pool, copyset, chunk))
        self.owners[chunk] = (file_id, volume_offset)

    def prune(
        self,
        pool: int,
        copyset: int,
        chunk: int,
        sn: int,
        snapshots: Sequence[int],
        *,
        file_id: int = 0,
        volume_offset: int | None = None,
    ) -> None:
        if chunk in self.refuses:
            raise OSError(5, "input/output error")
        self.calls.append((pool, copyset, chunk, sn, list(snapshots), file_id, volume_offset))

    def lacks(self, _pool: int, _copyset: int, chunks: Sequence[int]) -> bytes:
        return bytes(len(chunks))

    def count(self, **changes: Any) -> None:
        """Changes what `stats` says."""
        self.counters = self.counters._replace(**changes)

    def stats(self) -> Stats:
        return self.counters

    def scrub(self, request: int) -> None:
        self.scrubs.append(request)

    def limit_copies(self, rate: int) -> None:
        self.copy_rates.append(rate)

    def hold_back(self, size: int) -> None:
        self.held_back = size

    def yield_leadership(self, yields: bool) -> None:
        self.yields = yields

    def bad_blocks(self) -> list[BadBlock]:
        return self.bad

    def stop(self) -> None:
        self.stopped = True


def config(folder: Path, grpc: str = "") -> MdsConfig:
    return MdsConfig(
        store=folder / "metadata.sqlite",
        listen=("127.0.0.1:0",),
        grpc_listen=(grpc or free_address(),),
        heartbeat_interval_s=0.02,
    )


@pytest_asyncio.fixture
async def mds(tmp_path: Path) -> AsyncIterator[MdsServer]:
    server = MdsServer(config(tmp_path))
    await server.start()
    yield server
    await server.stop()


def host_of(mds: MdsServer, engine: Engine, folder: Path) -> Host:
    settings = Settings(folder=folder, listen="127.0.0.1:0", mds_grpc=mds.grpc_address)
    return Host(settings, engine)  # type: ignore[arg-type]


async def status(mds: MdsServer) -> cluster_pb2.ClusterStatusResponse:
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        return await client.status()


async def test_a_host_registers_and_makes_its_copysets(mds: MdsServer, tmp_path: Path) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    found = (await status(mds)).chunkservers[0]
    assert (found.address, found.online, found.id) == (engine.address, True, host.id)
    assert found.used_bytes == 1 << 39
    assert len(engine.replicas) == found.copysets > 0
    assert all(engine.founders[key] == [host.id] for key in engine.replicas)
    assert engine.peers == {host.id: engine.address}
    await host.stop()
    assert engine.stopped


async def test_how_far_the_mds_had_come_is_remembered(mds: MdsServer, tmp_path: Path) -> None:
    engine = Engine()
    engine.count(highest_chunk=7)
    host = host_of(mds, engine, tmp_path)
    await mds.store.run(lambda txn: txn.put(Space.COUNTERS, b"chunk_id", (8).to_bytes(8, "big")))
    await host.start()
    await host.stop()
    engine = Engine()
    kept = MdsMark(tmp_path)
    assert kept.mark == mds.store.history.last
    assert kept.highest_chunk(here=5) == 7
    kept.hear(cluster_pb2.MdsMark(revision=1, nonce=2))
    assert kept.mark == mds.store.history.last, "an older one does not count"


async def test_epochs_are_raised_once(mds: MdsServer, tmp_path: Path) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        await client.create_volume("v", 1 << 30)
        volume = await client.info("v")
        epoch = await raise_epoch(client, "v")
        await eventually(lambda: (volume.id, epoch) in engine.epochs)
    await asyncio.sleep(0.1)
    assert engine.epochs.count((volume.id, epoch)) == 1
    await host.stop()


async def test_a_disk_error_is_reported_and_nothing_more_is_done(
    mds: MdsServer, tmp_path: Path
) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    engine.count(disk_error=5)

    async def disk_error() -> str:
        return (await status(mds)).chunkservers[0].disk_error

    assert await eventually(disk_error) == "Input/output error"
    await host.stop()


async def test_a_scrub_is_asked_for_and_its_findings_are_reported(
    mds: MdsServer, tmp_path: Path
) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        asked = await client.start_scrub()
        assert list(asked.chunkserver_ids) == [host.id]
        await eventually(lambda: asked.request in engine.scrubs)
        engine.bad = [BadBlock(1, 2, 3, 4, None), BadBlock(1, 2, 3, 4, 8192)]
        engine.count(scrub=SCRUB._replace(completed=asked.request, bad_blocks=2))

        async def completed() -> bool:
            return (await client.status()).chunkservers[0].scrub.completed_request == asked.request

        await eventually(completed)
        scrub = (await client.status()).chunkservers[0].scrub
    assert scrub.bad_blocks == 2
    assert not scrub.bad[0].HasField("offset")
    assert scrub.bad[1].offset == 8192
    await host.stop()


async def test_replicas_are_copied_as_fast_as_operators_allow(
    mds: MdsServer, tmp_path: Path
) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        await client.schedule(copy_rate=1 << 20)
        await eventually(lambda: engine.copy_rates == [1 << 20])
        await client.schedule(copy_rate=0)
        await eventually(lambda: engine.copy_rates == [1 << 20, 0])
    await host.stop()


async def test_a_scrub_that_is_off_is_not_asked_for(mds: MdsServer, tmp_path: Path) -> None:
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        await client.start_scrub()
        engine.count(scrub=SCRUB._replace(rate=0))

        async def is_off() -> bool:
            return not (await client.status()).chunkservers[0].scrub.rate

        await eventually(is_off)
        engine.scrubs.clear()
        await asyncio.sleep(0.1)
        with pytest.raises(BusyError, match="the scrub is disabled"):
            await client.start_scrub()
    assert engine.scrubs == []
    await host.stop()


async def is_online(mds: MdsServer) -> bool:
    try:
        return (await status(mds)).chunkservers[0].online
    except UnavailableError:  # gRPC pauses before it connects again
        return False


async def test_an_mds_that_restarts_is_found_again(tmp_path: Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        first = MdsServer(config(tmp_path))
        await first.start()
        stack.push_async_callback(first.stop)
        host = host_of(first, Engine(), tmp_path)
        stack.push_async_callback(host.stop)
        await host.start()
        await first.stop()
        await asyncio.sleep(0.1)
        second = MdsServer(config(tmp_path, first.grpc_address))
        await second.start()
        stack.push_async_callback(second.stop)
        await eventually(lambda: is_online(second), "the host to come back")


async def test_what_the_mds_refuses_ends_the_start(
    mds: MdsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.chunkserver.host.TAKEN_S", 0.2)
    monkeypatch.setattr("gateway.mds.doors.context.LEADER_SILENCE_MS", NEVER_MS)
    first = host_of(mds, Engine(), tmp_path)
    await first.start()
    (tmp_path / "other").mkdir()
    second = host_of(mds, Engine(), tmp_path / "other")  # the same address, another disk
    with pytest.raises(CopygateError, match="another disk"):
        await second.start()
    await second.stop()
    await first.stop()


async def test_replicas_take_part_only_when_the_mds_has_admitted_the_start(
    mds: MdsServer, tmp_path: Path
) -> None:
    await mds.stop()
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.3):
            await host.start()
    assert not engine.admitted
    await host.stop()


async def test_a_chunkserver_that_was_started_elsewhere_ends(
    mds: MdsServer, tmp_path: Path
) -> None:
    failed = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: failed.set_exception(context["exception"])
    )
    first = host_of(mds, Engine(), tmp_path)
    await first.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        request = first._introduction()
        request.previous_start_ids.append(request.start_id)
        request.start_id += 1
        await client.register_chunkserver(request)
    with pytest.raises(OutdatedError, match="has since been started"):
        await asyncio.wait_for(failed, LIMIT_S)
    await first.stop()


async def test_another_clusters_mds_is_waited_out(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It runs on, and is back when the right one is: nobody has to restart it."""
    caplog.set_level(logging.INFO)
    right = config(tmp_path / "right")
    wrong = config(tmp_path / "wrong")
    for folder in ("right", "wrong"):
        (tmp_path / folder).mkdir()
    mds = MdsServer(right)
    await mds.start()
    address = mds.grpc_address
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    await mds.stop()
    mds = MdsServer(replace(wrong, grpc_listen=(address,)))
    await mds.start()
    await eventually(lambda: "data directory belongs to cluster" in caplog.text)
    await mds.stop()
    mds = MdsServer(replace(right, grpc_listen=(address,)))
    await mds.start()
    caplog.clear()
    await eventually(lambda: "the MDS is reachable again" in caplog.text)
    await host.stop()
    await mds.stop()


async def test_a_wiped_chunkserver_waits_until_its_old_self_is_gone(
    mds: MdsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.chunkserver.host.TAKEN_S", LIMIT_S)
    first = host_of(mds, Engine(), tmp_path)
    await first.start()
    await first.stop()
    second = host_of(mds, Engine(), tmp_path)  # the same address, another disk
    await second.start()
    assert second.id != first.id
    await second.stop()


async def test_a_chunkserver_may_be_at_a_unix_socket(mds: MdsServer, tmp_path: Path) -> None:
    engine = Engine("unix:/run/x")
    host = host_of(mds, engine, tmp_path)
    await host.start()
    assert (await status(mds)).chunkservers[0].address == "unix:/run/x"
    assert engine.peers == {host.id: "unix:/run/x"}
    await host.stop()


class ScriptedMds:
    """Answers what the test says, and remembers what it was told."""

    def __init__(self) -> None:
        self.assigned: list[cluster_pb2.CopysetAssignment] = []
        self.revision = 1
        self.steps: list[cluster_pb2.ConfigurationStep] = []
        self.removals: list[cluster_pb2.ReplicaRemoval] = []
        self.epochs: list[cluster_pb2.FileEpoch] = []
        self.chunks: list[int] = []
        self.purged: int | None = None
        self.confirmed: list[int] = []
        self.heard: list[cluster_pb2.HeartbeatRequest] = []
        self.interval_ms = 10
        self.next_interval_ms: int | None = None

    async def probe(self, _: None) -> bool:
        return True

    @property
    def last(self) -> cluster_pb2.HeartbeatRequest:
        return self.heard[-1]

    def assign(self, member: int = 1, **changes: Any) -> None:
        """Copyset 1-2, with two members at these addresses."""
        members = [
            cluster_pb2.CopysetMember(
                member_id=m, chunkserver_id=m, address=f"127.0.0.1:{7000 + m}", learner=False
            )
            for m in (1, 5)
        ]
        fields = {"create": True, "founders": [1, 5]} | changes
        self.assigned = [
            cluster_pb2.CopysetAssignment(
                logical_pool_id=1, copyset_id=2, configuration_epoch=1, members=members,
                member_id=member, **fields,
            )
        ]  # fmt: skip
        self.revision += 1

    async def register_chunkserver(
        self, _request: cluster_pb2.RegisterChunkserverRequest
    ) -> cluster_pb2.RegisterChunkserverResponse:
        return cluster_pb2.RegisterChunkserverResponse(
            chunkserver_id=1,
            heartbeat_interval_ms=self.interval_ms,
            copysets=self.assigned,
            assignment_revision=self.revision,
        )

    async def heartbeat(
        self, request: cluster_pb2.HeartbeatRequest
    ) -> cluster_pb2.HeartbeatResponse:
        self.heard.append(request)
        asked = [
            cluster_pb2.ChunkId(
                logical_pool_id=1,
                copyset_id=2,
                chunk_id=chunk,
                file_id=7,
                volume_offset=0,
                epoch=self.purged,
            )
            for chunk in self.chunks
        ]
        known = request.assignment_revision == self.revision
        return cluster_pb2.HeartbeatResponse(
            reclaim=asked,
            epoch_revision=4,
            epochs=self.epochs if request.epoch_revision != 4 else (),
            copysets=() if known else self.assigned,
            assignment_revision=self.revision,
            steps=self.steps,
            removals=self.removals,
            heartbeat_interval_ms=self.next_interval_ms,
        )

    async def call(self, request: cluster_pb2.ReclaimDoneRequest):
        """As an MDS of an earlier release, it ignores the sweep."""
        await self.reclaim_done(request)
        return cluster_pb2.ReclaimDoneResponse()

    async def reclaim_done(self, request: cluster_pb2.ReclaimDoneRequest) -> None:
        done = [chunk.chunk_id for chunk in request.chunks]
        self.confirmed += done
        self.chunks = [chunk for chunk in self.chunks if chunk not in done]

    async def close(self) -> None:
        pass


@contextlib.asynccontextmanager
async def running(mds: ScriptedMds, engine: Engine, folder: Path) -> AsyncIterator[Host]:
    settings = Settings(folder=folder, listen="127.0.0.1:0", mds_grpc="127.0.0.1:1")
    host = Host(settings, engine, mds)  # type: ignore[arg-type]
    await host.start()
    try:
        yield host
    finally:
        await host.stop()


async def test_start_registers_again_if_the_mds_is_restored_before_its_heartbeat(tmp_path):
    class RestoredMds(ScriptedMds):
        registrations = 0

        async def register_chunkserver(self, request):
            self.registrations += 1
            return await super().register_chunkserver(request)

        async def heartbeat(self, request):
            if self.registrations < 3:
                raise NotFoundError("it must register")
            return await super().heartbeat(request)

    mds = RestoredMds()
    async with running(mds, Engine(), tmp_path):
        assert mds.registrations == 3 and mds.heard


async def test_chunks_are_deleted_and_only_those_that_are_gone_confirmed(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    mds.chunks = [10, 11, 12]
    engine.refuses = {11}
    async with running(mds, engine, tmp_path):
        assert set(mds.confirmed) == {10, 12}
        engine.refuses = set()
        await eventually(lambda: mds.chunks == [])
        assert (1, 2, 11) in engine.reclaimed
        assert engine.owners[11] == (7, 0), "the chunkserver checks whose chunk it deletes"


async def test_the_last_epoch_of_a_purged_volume_comes_before_its_chunks_go(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    mds.purged = 3
    mds.chunks = [10]
    engine.fails["raise_epochs"] = errno.EBUSY  # it is not where this chunkserver leads
    async with running(mds, engine, tmp_path):
        await eventually(lambda: len(engine.epochs) > 2)
        assert engine.reclaimed == []
        engine.fails["raise_epochs"] = errno.EAGAIN  # another copyset has no leader
        # A heartbeat that is answered during the deletion names the chunk a second time.
        await eventually(lambda: set(mds.confirmed) == {10})
    assert set(engine.epochs) == {(7, 3)}


async def test_an_epoch_that_is_not_everywhere_yet_is_not_reported(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    mds.epochs = [cluster_pb2.FileEpoch(file_id=volume, epoch=2) for volume in range(7, 47)]
    engine.fails["raise_epochs"] = errno.EAGAIN
    async with running(mds, engine, tmp_path):
        # Each is tried: where this chunkserver leads, that raises it.
        await eventually(lambda: len(set(engine.epochs)) == 40)
        assert not any(request.HasField("epoch_revision") for request in mds.heard)
        del engine.fails["raise_epochs"]
        await eventually(lambda: mds.last.epoch_revision == 4)
        tried = len(engine.epochs)
        heard = len(mds.heard)
        await eventually(lambda: len(mds.heard) > heard + 3)
        assert len(engine.epochs) == tried


async def test_a_replica_is_made_where_it_has_to_be_and_reported(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    async with running(mds, engine, tmp_path):
        mds.assign(member=1 | 3 << 32, founders=[])
        await eventually(lambda: mds.last.assignment_revision == mds.revision)
        assert engine.replicas[1, 2].member == 1 | 3 << 32
        assert engine.founders[1, 2] == [], "it is blank: the leader tells it the rest"
        assert engine.peers == {1: "127.0.0.1:7001", 5: "127.0.0.1:7005"}
        [report] = mds.last.copysets
        assert (report.member_id, report.leader, report.term) == (1 | 3 << 32, True, 3)


async def test_what_fails_is_not_acknowledged_and_tried_again(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    async with running(mds, engine, tmp_path):
        await eventually(lambda: mds.last.assignment_revision == mds.revision)
        engine.fails["add_copyset"] = errno.ENOSPC
        before = mds.revision
        mds.assign()
        heard = len(mds.heard)
        await eventually(lambda: len(mds.heard) > heard + 3)
        assert mds.last.assignment_revision == before
        del engine.fails["add_copyset"]
        await eventually(lambda: mds.last.assignment_revision == mds.revision)


async def test_a_replica_that_is_lost_is_never_made_blank_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    mds, engine = ScriptedMds(), Engine()
    mds.assign(create=False, founders=[])
    async with running(mds, engine, tmp_path):
        await eventually(lambda: len(mds.heard) > 3)
        assert not engine.replicas
        lost = [r for r in caplog.records if "is missing" in r.message]
        assert [r.levelno for r in lost] == [logging.ERROR], "said once"


async def test_another_member_s_replica_is_left_alone(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    engine.replicas[1, 2] = replica(1, 2, 77)
    mds.assign()
    async with running(mds, engine, tmp_path):
        await eventually(lambda: len(mds.heard) > 3)
        assert engine.replicas[1, 2].member == 77
        assert mds.last.assignment_revision != mds.revision
        # Only when it is to be deleted under its own name may the new one come.
        mds.removals = [cluster_pb2.ReplicaRemoval(logical_pool_id=1, copyset_id=2, member_id=77)]
        await eventually(lambda: [r.member for r in engine.copysets()] == [1])
        heard = len(mds.heard)
        await eventually(lambda: len(mds.heard) > heard + 3)
        assert engine.replicas[1, 2].member == 1, "the removal names the old one"


async def test_heartbeats_go_on_while_a_replica_is_deleted(tmp_path, caplog):
    class SlowEngine(Engine):
        def remove_copyset(self, pool, copyset, *, member):
            self.calls.append(("remove", member))
            self.fails["add_copyset"] = errno.EAGAIN
            super().remove_copyset(pool, copyset, member=member)
            deleted.wait(LIMIT_S)
            self.fails.clear()

    mds, engine, deleted = ScriptedMds(), SlowEngine(), threading.Event()
    engine.replicas[1, 2] = replica(1, 2, 77)
    async with running(mds, engine, tmp_path):
        mds.removals = [cluster_pb2.ReplicaRemoval(logical_pool_id=1, copyset_id=2, member_id=77)]
        mds.assign()
        await eventually(lambda: engine.calls)
        heard = len(mds.heard)
        await eventually(lambda: len(mds.heard) > heard + 3)
        assert engine.calls == [("remove", 77)] and not engine.replicas
        deleted.set()
        await eventually(lambda: [r.member for r in engine.copysets()] == [1])
    assert not [r for r in caplog.records if r.levelno >= logging.WARNING]


async def test_heartbeats_go_on_while_the_scrub_waits_for_the_descriptions(tmp_path, monkeypatch):
    class SuspectingEngine(Engine):
        def differences(self):
            return [Difference(*[0] * len(Difference._fields))._replace(file_id=7)]

        def tell_snapshots(self, file_id, snapshots):
            told.append((file_id, snapshots))

    mds, engine, read, told = ScriptedMds(), SuspectingEngine(), threading.Event(), []
    monkeypatch.setattr(Descriptions, "snapshots", lambda *_: read.wait(LIMIT_S) and [1, 3])
    engine.counters = STATS._replace(scrub=SCRUB._replace(suspects=1))
    async with running(mds, engine, tmp_path):
        await eventually(lambda: len(mds.heard) > 3)
        assert not told
        read.set()
        await eventually(lambda: told)
    assert told[0] == (7, [1, 3])


async def test_heartbeats_go_on_while_the_mark_is_saved_until_the_disk_hangs(tmp_path, monkeypatch):
    class MarkingMds(ScriptedMds):
        async def heartbeat(self, request):
            response = await super().heartbeat(request)
            response.mds_mark.revision, response.mds_mark.nonce = len(self.heard), 1
            return response

    mds, synced, saved_after = MarkingMds(), threading.Event(), []

    def write(*_):
        synced.wait(LIMIT_S)
        saved_after.append(len(mds.heard))

    monkeypatch.setattr(MdsMark, "_write", write)
    async with running(mds, Engine(), tmp_path):
        try:
            await eventually(lambda: len(mds.heard) > 3)
            assert not saved_after
            monkeypatch.setattr("gateway.chunkserver.host.UNPROBED_HUNG_S", 0)
            heard = len(mds.heard)
            await asyncio.sleep(0.2)
            assert len(mds.heard) <= heard + 1
        finally:
            synced.set()
        await eventually(lambda: len(mds.heard) > heard + 3)


async def test_a_new_leader_is_reported_at_once(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    mds.interval_ms = NEVER_MS
    mds.assign()
    async with running(mds, engine, tmp_path):
        await eventually(lambda: mds.last.assignment_revision == mds.revision)
        heard = len(mds.heard)
        others = (
            Progress(
                5,
                learner=False,
                match=4,
                heard_ms_ago=20,
                copying=True,
                answered=False,
                left_bytes=None,
                sent_bytes=None,
            ),
        )
        engine.replicas[1, 2] = replica(
            1, 2, 1, term=8, members=(FIRST, Member(5, learner=True)), members_index=6,
            members_committed=False, progress=others,
        )  # fmt: skip
        os.eventfd_write(engine.event_fd, 1)
        await eventually(lambda: len(mds.heard) > heard)
        [report] = mds.last.copysets
        assert (report.term, report.last_index, report.members_index) == (8, 9, 6)
        assert not report.members_committed
        assert [(m.member_id, m.learner) for m in report.members] == [(1, False), (5, True)]
        [progress] = report.progress
        assert (progress.match_index, progress.heard_ms_ago, progress.copying) == (4, 20, True)


async def test_it_reports_as_often_as_the_last_answer_says(tmp_path: Path) -> None:
    mds = ScriptedMds()
    mds.interval_ms, mds.next_interval_ms = NEVER_MS, 10
    async with running(mds, Engine(), tmp_path):
        await eventually(lambda: len(mds.heard) > 3)


async def test_a_stop_is_not_lost_to_a_change_in_the_same_moment(tmp_path: Path) -> None:
    mds = ScriptedMds()
    mds.interval_ms = NEVER_MS
    settings = Settings(folder=tmp_path, listen="127.0.0.1:0", mds_grpc="127.0.0.1:1")
    host = Host(settings, Engine(), mds)  # type: ignore[arg-type]
    await host.start()
    await asyncio.sleep(0.1)  # now it waits for a change
    host._changed.set()
    done, _ = await asyncio.wait({asyncio.create_task(host.stop())}, timeout=LIMIT_S)
    assert done


@pytest.mark.parametrize(("role", "ready"), [("follower", False), ("leader", False)])
async def test_who_does_not_serve_is_no_leader(tmp_path: Path, role: str, ready: bool) -> None:
    mds, engine = ScriptedMds(), Engine()
    engine.replicas[1, 2] = replica(1, 2, 1, role=role, ready=ready, members=(FIRST,))
    async with running(mds, engine, tmp_path):
        [report] = mds.last.copysets
        assert not report.leader
        assert not report.members


async def test_steps_go_to_the_engine_until_they_are_taken(tmp_path: Path) -> None:
    mds, engine = ScriptedMds(), Engine()
    kinds = cluster_pb2.ConfigurationStep
    engine.fails["change_members"] = errno.EAGAIN
    async with running(mds, engine, tmp_path):
        for kind, call in (
            (kinds.ADD_LEARNER, "add-learner"), (kinds.PROMOTE, "promote"),
            (kinds.REMOVE, "remove"), (kinds.TRANSFER, "transfer"),
        ):  # fmt: skip
            mds.steps = [kinds(logical_pool_id=1, copyset_id=2, kind=kind, member_id=5 | 1 << 32)]
            wanted = (1, 2, call, 5 | 1 << 32)
            await eventually(lambda wanted=wanted: engine.calls.count(wanted) > 1)  # type: ignore[misc]


async def test_survivor_knows_the_epochs_before_it_is_forced(tmp_path: Path) -> None:
    mds, engine, known = ScriptedMds(), Engine(), []
    engine.change_members = lambda *_: known.append([*engine.epochs])  # type: ignore[method-assign]
    step = cluster_pb2.ConfigurationStep(logical_pool_id=1, copyset_id=2, kind="FORCE", member_id=1)
    mds.steps, mds.epochs = [step], [cluster_pb2.FileEpoch(file_id=9, epoch=2)]
    async with running(mds, engine, tmp_path):
        await eventually(lambda: known)
    assert (9, 2) in known[0]


async def test_new_copyset_gets_the_earlier_epochs(mds: MdsServer, tmp_path: Path) -> None:
    """Only a leader can raise them, and a follower that restarts waits until it has them."""
    engine = Engine()
    host = host_of(mds, engine, tmp_path)
    await host.start()
    async with MdsClient(mds.grpc_address, timeout_s=LIMIT_S) as client:
        volume = await client.create_volume("v", 1 << 30)
        raised = volume.id, await raise_epoch(client, "v")
        await eventually(lambda: raised in engine.epochs)
        more = cluster_pb2.Topology.Pool(name="default", copysets=len(engine.copysets()) + 1)
        await client.apply_topology(cluster_pb2.Topology(pools=[more]))
        await eventually(lambda: engine.epochs.count(raised) == 2)
    await host.stop()
