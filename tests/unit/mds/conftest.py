# SPDX-License-Identifier: BSD-3-Clause
"""A metadata server in the test's own process, with a clock that the test moves."""

import time
import uuid
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import pytest_asyncio
from support.groups import World
from support.waiting import LIMIT_S, eventually

from gateway.client.mds import MdsClient
from gateway.mds.config import MdsConfig
from gateway.mds.housekeeping import Housekeeping
from gateway.mds.schedulers.scheduler import Scheduler
from gateway.mds.server import MdsServer
from gateway.mds.shared.groups import Groups
from gateway.mds.shared.snapshots import Snapshots
from gateway.mds.volumes import holes
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.client import BaiduClient

GIB = 1 << 30
ROOT_PASSWORD = "correct horse"  # noqa: S105


class Clock:
    """The monotonic clock advances only in move(), so no lease or heartbeat expires on a slow
    machine. The wall clock is the real one plus the same offset, until freeze()."""

    def __init__(self) -> None:
        self.ahead_us = 0
        self.set_back_us = 0
        self._started_ms = time.monotonic_ns() // 1_000_000
        self._frozen_ns = 0

    def now_us(self) -> int:
        return (self._frozen_ns or time.time_ns()) // 1000 + self.ahead_us - self.set_back_us

    def now_ms(self) -> int:
        return self._started_ms + self.ahead_us // 1000

    def freeze(self) -> None:
        """From here on, the wall clock also advances only in move()."""
        self._frozen_ns = time.time_ns()

    def set_back(self, seconds: float) -> None:
        """The wall clock alone."""
        self.set_back_us += int(seconds * 1e6)

    def move(self, seconds: float) -> None:
        self.ahead_us += int(seconds * 1e6)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """The server's clocks. They also advance by the time for which the server delays an
    allocation, which would otherwise wait forever for a promise to readers to expire."""
    made, hold = Clock(), holes.Promises.hold

    def hold_and_advance(promises: holes.Promises, file_id: int, session_id: str) -> None:
        try:
            hold(promises, file_id, session_id)
        except holes.HeldError as held:
            made.ahead_us += 1000 * held.ms
            raise

    monkeypatch.setattr(holes.Promises, "hold", hold_and_advance)
    return made


@pytest.fixture(autouse=True)
def _long_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """These run on the real clock, and their expiry changes a result."""
    monkeypatch.setattr("gateway.client.link.PROBE_TIMEOUT_S", LIMIT_S)
    monkeypatch.setattr("gateway.mds.conditions.LOAD_S", LIMIT_S)
    monkeypatch.setattr("gateway.mds.housekeeping.TICK_S", 3600)


@pytest.fixture
def config(tmp_path: Path) -> MdsConfig:
    """A configuration with free ports."""
    return MdsConfig(
        store=tmp_path / "mds.db",
        listen=("127.0.0.1:0",),
        grpc_listen=("127.0.0.1:0",),
        root_password=ROOT_PASSWORD,
        sweep_interval_s=0.05,
        schedule_interval_s=3600,  # the tests of what it does by itself want it sooner
    )


async def _next_call(owner: type, name: str) -> None:
    """Waits until a call of the method that starts from now on has returned."""
    method, returned = getattr(owner, name), []

    async def recorded(self: Any) -> None:
        returned.append(await method(self))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, recorded)
        await eventually(lambda: returned, f"a call of {method.__qualname__}")


class Mds(SimpleNamespace):
    """A server, a gRPC client of owner "alice", and one for baidu_std."""

    def __init__(self, config: MdsConfig, clock: Clock) -> None:
        super().__init__(config=config, clock=clock)

    async def start(self, **changes: Any) -> None:
        self.config = replace(self.config, **changes)
        self.server = MdsServer(self.config, now_us=self.clock.now_us, now_ms=self.clock.now_ms)
        await self.server.start()
        self.client = self.client_of("alice")
        self.baidu = BaiduClient(self.server.addresses[0])
        await self.baidu.connect(LIMIT_S)

    async def stop(self) -> None:
        await self.baidu.close()
        await self.client.close()
        await self.server.stop()

    async def restart(self, **changes: Any) -> None:
        await self.stop()
        await self.start(**changes)

    def end_start_wait(self) -> None:
        """Advances the clock until a restarted server needs only one chunkserver's heartbeat."""
        self.clock.move(self.server.term.service.context.age.patience_ms / 1000)

    async def remake(self, **changes: Any) -> None:
        """Another server with an empty store."""
        await self.stop()
        await self.start(store=self.config.store.with_name("another.db"), **changes)

    def client_of(self, owner: str, password: str | None = None, *, skew_s: float = 0) -> MdsClient:
        """``skew_s``: how far its clock is ahead of the server's."""
        return MdsClient(
            self.server.grpc_address,
            owner=owner,
            root_password=password,
            timeout_s=LIMIT_S,
            now_us=lambda: self.clock.now_us() + int(skew_s * 1e6),
        )

    async def call(self, request: Any, kind: Any, *, owner: str = "alice") -> Any:
        """A call on baidu_std; owner and date are filled in. `kind` is the response's class."""
        names = request.DESCRIPTOR.fields_by_name
        if "owner" in names and not request.HasField("owner"):
            request.owner = owner
        if "date" in names and not request.HasField("date"):
            request.date = self.clock.now_us()
        method = request.DESCRIPTOR.name.removesuffix("Request").replace("ReFresh", "Refresh")
        response, _ = await self.baidu.call(
            "curve.mds.CurveFSService", method, request, kind, timeout_s=LIMIT_S
        )
        return response

    async def next_sweep(self) -> None:
        """Waits for a whole sweep of the leases."""
        await _next_call(Housekeeping, "_sweep")

    async def next_snapshot_check(self) -> None:
        """Waits for a whole pass over pending snapshots and detached clones."""
        await _next_call(Snapshots, "settle_all")

    async def next_schedule_check(self) -> None:
        """Waits for a whole pass over the snapshot schedules."""
        await _next_call(Groups, "take_due")

    async def next_scheduler_round(self) -> None:
        """Waits for a whole round of the replica scheduler."""
        await _next_call(Scheduler, "round")

    async def add_chunkserver(self, number: int = 1, **changes: Any) -> Any:
        return await self.client.register_chunkserver(registration(number, **changes))


def registration(number: int = 1, **changes: Any) -> cl.RegisterChunkserverRequest:
    """What chunkserver `number` says of itself."""
    fields: dict[str, Any] = {
        "uuid": str(uuid.UUID(int=number)),
        "ip": "127.0.0.1",
        "port": 8200 + number,
        "data_directory": f"/data/{number}",
        "capacity_bytes": 100 * GIB,
        "knows_grants": True,
    }
    return cl.RegisterChunkserverRequest(**(fields | changes))


def leading(*copyset_ids: int, member_id: int = 1) -> list[cl.CopysetReport]:
    """Reports of copysets that one chunkserver leads alone."""
    return [
        cl.CopysetReport(
            logical_pool_id=1, copyset_id=copyset_id, leader=True, applied_index=1, term=1,
            member_id=member_id,
        )
        for copyset_id in copyset_ids
    ]  # fmt: skip


def heartbeat(number: int = 1, chunkserver_id: int = 1, **changes: Any) -> cl.HeartbeatRequest:
    """A heartbeat of chunkserver `number`."""
    fields: dict[str, Any] = {
        "chunkserver_id": chunkserver_id,
        "uuid": str(uuid.UUID(int=number)),
        "capacity_bytes": 100 * GIB,
        "used_bytes": 5,
        "installation": {"knows_grants": True},
    }
    return cl.HeartbeatRequest(**(fields | changes))


@pytest.fixture
def register() -> Callable[..., cl.RegisterChunkserverRequest]:
    """registration()"""
    return registration


@pytest.fixture
def lead() -> Callable[..., list[cl.CopysetReport]]:
    """leading()"""
    return leading


@pytest.fixture
def beat() -> Callable[..., cl.HeartbeatRequest]:
    """heartbeat()"""
    return heartbeat


@pytest_asyncio.fixture
async def mds(config: MdsConfig, clock: Clock) -> AsyncIterator[Mds]:
    """A running server."""
    running = Mds(config, clock)
    await running.start()
    try:
        yield running
    finally:
        await running.stop()


@pytest.fixture
async def world(mds):
    """Three replicas on three chunkservers, two copysets, all reported."""
    await mds.remake(replicas=3, copysets_per_chunkserver=2)
    made = World(mds)
    for number in (1, 2, 3):
        await made.add(number)
    await made.beat(3)
    return made
