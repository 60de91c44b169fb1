# SPDX-License-Identifier: BSD-3-Clause
"""Clients that flood the metadata server, or leave it, do not hold up the others."""

import asyncio
import contextlib
import socket
import struct
import threading
from dataclasses import replace

import pytest
from support.waiting import LIMIT_S, eventually

from gateway.errors import BusyError
from gateway.mds import server as mds_server
from gateway.mds.doors import context, namespace
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc import frame
from gateway.rpc.server import INFLIGHT_WHEN_BUSY, _Connection

GIB = 1 << 30
FLOOD = 200
BULK_MAX = 4
INFLIGHT = 20


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(context, "BULK_MAX", BULK_MAX)
    monkeypatch.setattr(mds_server, "LIMITS", replace(mds_server.LIMITS, inflight=INFLIGHT))


@pytest.fixture
def executed(monkeypatch):
    """The names of the methods whose transactions have run, in order."""
    names = []

    def recording(name, function):
        return lambda *arguments: names.append(name) or function(*arguments)

    for name, function in namespace._NAMESPACE.items():
        monkeypatch.setitem(namespace._NAMESPACE, name, recording(name, function))
    return names


@pytest.fixture
async def busy(executed, mds, beat):
    await mds.add_chunkserver()
    await mds.client.heartbeat(beat())
    await mds.client.create_volume("disk", GIB)
    executed.clear()
    return mds


@contextlib.asynccontextmanager
async def stalled_store(mds):
    entered, release = threading.Event(), threading.Event()
    stall = asyncio.create_task(
        mds.server.store.run(lambda _: entered.set() or release.wait(LIMIT_S))
    )
    await eventually(entered.is_set)
    try:
        yield
    finally:
        release.set()
        await stall


def calls(name):
    return sum(task.get_name().endswith(f".{name}") for task in asyncio.all_tasks())


async def send(mds, method, request, count=1):
    """Returns the connection's writer."""
    request.owner, request.date = "alice", mds.clock.now_us()
    address = mds.server.addresses[0]
    _, writer = await asyncio.open_connection(address.host, address.port)
    for number in range(count):
        head = frame.Request("curve.mds.CurveFSService", method, number)
        writer.write(frame.encode(head, request.SerializeToString()))
    return writer


async def flood(mds):
    return await send(mds, "ListDir", ns.ListDirRequest(fileName="/"), FLOOD)


async def test_work_of_a_closed_connection_is_dropped(busy, executed):
    async with stalled_store(busy):
        writer = await flood(busy)
        await eventually(lambda: calls("ListDir") == INFLIGHT)
        writer.close()
        await eventually(lambda: not calls("ListDir"))
    await busy.client.info("disk")
    assert executed.count("ListDir") == BULK_MAX


@pytest.mark.parametrize("resets", [False, True])
async def test_change_of_a_closed_connection_is_completed(busy, monkeypatch, resets):
    """Deleting a volume ends with a step after its transaction."""
    woken, dropped, drop = [], [], _Connection._drop_input
    monkeypatch.setattr(_Connection, "_drop_input", lambda self: dropped.append(drop(self)))
    purge_wanted = busy.server.term.service.context.purge_wanted
    monkeypatch.setattr(purge_wanted, "set", lambda: woken.append(True))
    async with stalled_store(busy):
        writer = await send(busy, "DeleteFile", ns.DeleteFileRequest(fileName="/disk"))
        await eventually(lambda: calls("DeleteFile"))
        if resets:
            writer.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            )
        writer.close()
        await eventually(lambda: dropped)
    await eventually(lambda: not calls("DeleteFile"))
    assert woken


async def test_renewal_overtakes_a_flood_and_each_connection_gets_its_share(busy, executed):
    opened = await busy.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    renewal = ns.ReFreshSessionRequest(fileName="/disk", sessionID=opened.protoSession.sessionID)
    executed.clear()
    async with stalled_store(busy):
        writers = [await flood(busy) for _ in range(3)]
        await eventually(lambda: calls("ListDir") >= INFLIGHT + 2 * INFLIGHT_WHEN_BUSY)
        renewed = asyncio.create_task(busy.call(renewal, ns.ReFreshSessionResponse))
        await eventually(lambda: calls("RefreshSession"))
        assert calls("ListDir") == INFLIGHT + 2 * INFLIGHT_WHEN_BUSY
    assert (await renewed).statusCode == ns.kOK
    assert executed.index("RefreshSession") <= BULK_MAX
    await eventually(lambda: executed.count("ListDir") == 3 * FLOOD)
    for writer in writers:
        writer.close()


async def test_heartbeat_is_admitted_when_other_calls_are_refused(busy, beat, monkeypatch):
    monkeypatch.setattr("gateway.mds.doors.grpc_server.CALLS_MAX", 2)
    async with stalled_store(busy):
        statuses = [asyncio.create_task(busy.client.status()) for _ in range(3)]
        [refused], waiting = await asyncio.wait(statuses, return_when=asyncio.FIRST_COMPLETED)
        assert isinstance(refused.exception(), BusyError)
        heartbeat = asyncio.create_task(busy.client.heartbeat(beat()))
        await asyncio.wait([heartbeat], timeout=0.1)
    await asyncio.gather(heartbeat, *waiting)
