# SPDX-License-Identifier: BSD-3-Clause
"""The server as a whole: configuration, addresses, garbage on both ports, a failing store."""

import asyncio
import random
import sqlite3
import subprocess
import sys
import time
from dataclasses import replace

import grpc
import grpc.aio
import pytest
from support.process import free_address
from support.waiting import LIMIT_S

from gateway.client.mds import MdsClient
from gateway.client.servers import LEADER_KEY, Servers
from gateway.daemon.backoff import Backoff
from gateway.errors import (
    BusyError,
    ConfigError,
    CopygateError,
    DeadlineError,
    InvalidArgumentError,
    StorageError,
    UnavailableError,
)
from gateway.mds.config import MdsConfig
from gateway.mds.server import MdsServer
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import parse_endpoint

GIB = 1 << 30


@pytest.mark.parametrize(
    "changes",
    [
        {"listen": ("0.0.0.0:0",)}, {"grpc_listen": ("0.0.0.0:0",)},
        {"listen": ("nonsense",)}, {"listen": ()}, {"grpc_listen": ()}, {"lease_s": 0.5},
        {"lease_s": 5000.0}, {"lease_s": float("nan")}, {"copysets_per_chunkserver": 0},
        {"heartbeat_interval_s": 0.0}, {"offline_after_s": -1.0}, {"root_password": ""},
    ],
    ids=str,
)  # fmt: skip
async def test_bad_configuration_is_refused_before_anything_is_made(config, changes):
    with pytest.raises((ConfigError, InvalidArgumentError)):
        await MdsServer(replace(config, **changes)).start()
    assert not config.store.exists()


async def test_listening_for_other_machines_has_to_be_allowed(config):
    server = MdsServer(replace(config, listen=("0.0.0.0:0",), allow_remote=True))
    await server.start()
    await server.stop()


def test_password_is_not_shown():
    config = MdsConfig(store="x", root_password="secret")  # noqa: S106
    assert "secret" not in repr(config)


async def test_server_listens_on_unix_sockets_too_and_stops_twice(config, tmp_path):
    config = replace(
        config, listen=(f"unix:{tmp_path}/b", "127.0.0.1:0"), grpc_listen=(f"unix:{tmp_path}/g",)
    )
    server = MdsServer(config)
    await server.start()
    assert server.address == f"unix:{tmp_path}/b"
    async with MdsClient(server.grpc_address) as client:
        await client.create_volume("disk", GIB)
    for endpoint in server.addresses:
        async with BaiduClient(endpoint) as baidu:
            request = ns.OpenFileRequest(
                fileName="/disk", owner="copygate", date=time.time_ns() // 1000
            )
            response, _ = await baidu.call(
                "curve.mds.CurveFSService", "OpenFile", request, ns.OpenFileResponse
            )
            assert response.statusCode == ns.kOK
    await server.stop()
    await server.stop()
    assert not (tmp_path / "b").exists()


async def test_bound_address_or_store_in_use_leaves_nothing_open(config, mds):
    (config.store.parent / "other").mkdir()
    busy = replace(config, store=config.store.parent / "other" / "store")
    for changes in (
        {"listen": (mds.server.address,)},
        {"grpc_listen": (mds.server.grpc_address,)},
    ):
        with pytest.raises(BusyError, match="in use"):
            await MdsServer(replace(busy, **changes)).start()
    with pytest.raises(BusyError, match="in use by another copygate"):
        await MdsServer(config).start()
    server = MdsServer(busy)
    await server.start()
    await server.stop()


async def test_garbage_on_the_baidu_port_harms_nobody(mds):
    pick = random.Random(1)
    endpoint = mds.server.addresses[0]

    async def one(data):
        _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
        writer.write(data)
        await asyncio.sleep(0.02)
        writer.close()

    junk = [pick.randbytes(pick.randrange(1, 3000)) for _ in range(60)]
    junk += [b"PRPC" + pick.randbytes(pick.randrange(200)) for _ in range(60)]
    await asyncio.gather(*map(one, junk))
    assert (await mds.client.create_volume("disk", GIB)).size == GIB
    assert (await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)).fileInfo


async def test_garbage_on_the_grpc_port_harms_nobody(mds):
    pick = random.Random(2)
    endpoint = parse_endpoint(mds.server.grpc_address)
    for size in (1, 100, 5000):
        _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
        writer.write(pick.randbytes(size))
        writer.close()
    async with grpc.aio.insecure_channel(mds.server.grpc_address) as channel:

        async def raw(method, data):
            call = channel.unary_unary(method)
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call(data, timeout=LIMIT_S)
            return caught.value.code()

        name = "/curve.mds.CurveFSService/"
        assert await raw(name + "Nothing", b"") == grpc.StatusCode.UNIMPLEMENTED
        assert await raw("/no.Service/OpenFile", b"") == grpc.StatusCode.UNIMPLEMENTED
        bad = grpc.StatusCode.INVALID_ARGUMENT
        for data in (b"", b"\xff\xff", b"\x0a\x02\xff\xfe\x12\x01a\x20\x01", pick.randbytes(500)):
            assert await raw(name + "OpenFile", data) == bad
        too_long = await raw(name + "OpenFile", bytes(5 << 20))
        assert too_long == grpc.StatusCode.RESOURCE_EXHAUSTED
    assert (await mds.client.create_volume("disk", GIB)).size == GIB


async def test_store_that_fails_is_reported_on_both_transports(mds):
    await mds.client.create_volume("disk", GIB)

    async def fail(function):
        raise StorageError("the metadata store failed", context={"reason": "EIO"})

    mds.server.store.run = fail
    with pytest.raises(StorageError, match="EIO"):
        await mds.client.info("disk")
    response = await mds.call(ns.OpenFileRequest(fileName="/disk"), ns.OpenFileResponse)
    assert response.statusCode == ns.kStorageError
    with pytest.raises(UnavailableError, match="EIO"):
        await mds.client.status()
    with pytest.raises(UnavailableError):
        await mds.add_chunkserver()


async def test_absent_and_silent_servers_are_told_apart(tmp_path):
    async with MdsClient("127.0.0.1:1", timeout_s=LIMIT_S) as client:
        with pytest.raises(UnavailableError, match="cannot be reached") as caught:
            await client.list()
        assert caught.value.hint
        with pytest.raises(UnavailableError, match="does not respond"):
            await client.wait_ready(0.1)
    silent = await asyncio.start_server(lambda r, w: asyncio.sleep(9), "127.0.0.1", 0)
    port = silent.sockets[0].getsockname()[1]
    async with MdsClient(f"127.0.0.1:{port}", timeout_s=0.3) as client:
        with pytest.raises((DeadlineError, UnavailableError)):
            await client.list()
    silent.close()


async def test_client_finds_a_restarted_server_again(config):
    fixed = replace(config, grpc_listen=(free_address(),))
    server = MdsServer(fixed)
    await server.start()
    async with MdsClient(server.grpc_address, timeout_s=LIMIT_S) as client:
        await client.create_volume("disk", GIB)
        await server.stop()
        with pytest.raises(CopygateError):
            await client.list()
        server = MdsServer(fixed)
        await server.start()
        await client.wait_ready(LIMIT_S)
        assert [v.name for v in await client.list()] == ["disk"]
    await server.stop()


def test_root_without_a_password_is_refused_at_once():
    with pytest.raises(ConfigError, match="root password"):
        MdsClient("127.0.0.1:1", owner="root")


def test_server_is_imported_quickly():
    """The import makes about 320,000 function calls, and with the web server's over a million."""
    script = """
import cProfile
profile = cProfile.Profile().run("import gateway.mds.server")
print(sum(entry.callcount for entry in profile.getstats()))
"""
    calls = int(subprocess.check_output([sys.executable, "-P", "-c", script]))
    assert calls < 1_000_000, "copygate up has two seconds in all"


async def test_store_can_be_backed_up_while_the_server_works(mds, tmp_path):
    async def create():
        for number in range(200):
            await mds.client.create_volume(f"disk{number}", GIB)

    def backup():
        source = sqlite3.connect(f"file:{mds.config.store}?mode=ro", uri=True)
        target = sqlite3.connect(tmp_path / "copy.db")
        source.backup(target, pages=5)
        for db in (source, target):
            db.close()

    await mds.client.create_volume("first", GIB)
    await asyncio.gather(create(), asyncio.to_thread(backup))
    await mds.restart(store=tmp_path / "copy.db")
    names = {v.name for v in await mds.client.list()}
    assert "first" in names
    assert (await mds.client.status()).volumes == len(names)


async def test_calls_that_wait_keep_nobody_else_out(mds, beat, monkeypatch):
    """256 gateways that followed their exports kept chunkservers' heartbeats out."""
    monkeypatch.setattr("gateway.mds.doors.grpc_server.CALLS_MAX", 4)
    await mds.add_chunkserver()
    revision, _ = await mds.client.list_exports()
    polls = [asyncio.create_task(mds.client.list_exports(revision, 10.0)) for _ in range(5)]
    [refused], _ = await asyncio.wait(polls, return_when=asyncio.FIRST_COMPLETED)
    assert isinstance(refused.exception(), BusyError)
    await mds.client.heartbeat(beat())
    await mds.client.create_volume("disk", GIB)
    export = iscsi_pb2.ExportRecord(
        iqn="iqn.a:b", luns=[iscsi_pb2.ExportLun(lun=1, volume="/disk")]
    )
    await mds.client.change_export(export, 0)
    for poll in polls:
        if poll is not refused:
            assert [e.record.iqn for e in (await poll)[1]] == ["iqn.a:b"]


async def test_a_server_that_gives_a_call_up_is_left_for_another_one(mds):
    """So it does when the call's time is over, which it may notice before the client."""

    async def cancel(_, context):
        await context.abort(grpc.StatusCode.CANCELLED, "")

    class Everything(grpc.GenericRpcHandler):
        def service(self, _):
            return grpc.unary_unary_rpc_method_handler(cancel)

    slow = grpc.aio.server(handlers=[Everything()])
    port = slow.add_insecure_port("127.0.0.1:0")
    await slow.start()
    try:
        async with MdsClient(f"127.0.0.1:{port},{mds.server.grpc_address}") as client:
            await client.create_volume("disk", GIB)
            assert (await client.info("disk")).size == GIB
    finally:
        await slow.stop(None)


async def test_servers_that_are_all_slow_are_waited_for(monkeypatch):
    monkeypatch.setattr("gateway.client.servers.TRY_S", 0.05)

    async def answer(_, context):
        await asyncio.sleep(0.5)
        info = ns.FileInfo(id=7, fileName="disk", fileType=ns.INODE_PAGEFILE, length=GIB)
        return ns.GetFileInfoResponse(statusCode=ns.kOK, fileInfo=info).SerializeToString()

    class Everything(grpc.GenericRpcHandler):
        def service(self, _):
            return grpc.unary_unary_rpc_method_handler(answer)

    slow = grpc.aio.server(handlers=[Everything()])
    ports = [slow.add_insecure_port("127.0.0.1:0") for _ in range(2)]
    await slow.start()
    try:
        servers = Servers(",".join(f"127.0.0.1:{port}" for port in ports), timeout_s=LIMIT_S)
        request = ns.GetFileInfoRequest(fileName="/disk", owner="alice", date=1)
        name = "/curve.mds.CurveFSService/GetFileInfo"
        response, _ = await servers.call(name, request, ns.GetFileInfoResponse)
        assert response.fileInfo.length == GIB
        await servers.close()
    finally:
        await slow.stop(None)


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_slow_leader_is_asked_once_and_left_only_for_a_successor(monkeypatch, is_replaced):
    monkeypatch.setattr("gateway.client.servers.TRY_S", 0.02)
    slow_calls, looks, release = [], [], asyncio.Event()
    listing = ns.ListDirRequest(fileName="/", owner="alice", date=1)

    async def slow(request, _):
        # If the successor takes longer than TRY_S too, this server is asked whether it leads.
        if len(looks) < 3 or request == listing.SerializeToString():
            slow_calls.append(request)
        await release.wait()
        return ns.ListDirResponse(statusCode=ns.kOK, next="first").SerializeToString()

    async def standby(request, context):
        looks.append(request)
        if len(looks) >= 3 and is_replaced:
            return ns.ListDirResponse(statusCode=ns.kOK).SerializeToString()
        if len(looks) >= 3:
            release.set()
        return await context.abort(grpc.StatusCode.UNAVAILABLE, "standby", ((LEADER_KEY, b""),))

    class Everything(grpc.GenericRpcHandler):
        def __init__(self, answer):
            self.answer = answer

        def service(self, _):
            return grpc.unary_unary_rpc_method_handler(self.answer)

    running = [grpc.aio.server(handlers=[Everything(answer)]) for answer in (slow, standby)]
    addresses = [f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}" for server in running]
    servers = Servers(",".join(addresses), timeout_s=LIMIT_S)
    try:
        for server in running:
            await server.start()
        name = "/curve.mds.CurveFSService/ListDir"
        response, _ = await servers.call(name, listing, ns.ListDirResponse)
        assert response.next == ("" if is_replaced else "first")
        assert servers.current == addresses[is_replaced]
        assert len(slow_calls) <= 1
    finally:
        await servers.close()
        for server in running:
            await server.stop(None)


@pytest.mark.parametrize(("interval_s", "pauses"), [(0.0, 3), (0.01, 6)])
async def test_a_command_asks_all_servers_before_it_pauses(monkeypatch, interval_s, pauses):
    """One that follows names the leader that has just died: it was asked every other time only.
    Chunkservers leave it more time."""
    taken, refusals = [], [b"127.0.0.1:1"] * 3

    class Counted(Backoff):
        def take(self):
            taken.append(super().take())
            return taken[-1]

    async def answer(_, context):
        if refusals:
            leader = ((LEADER_KEY, refusals.pop()),)
            await context.abort(grpc.StatusCode.UNAVAILABLE, "", leader)
        return ns.GetFileInfoResponse(statusCode=ns.kOK).SerializeToString()

    class Everything(grpc.GenericRpcHandler):
        def service(self, _):
            return grpc.unary_unary_rpc_method_handler(answer)

    monkeypatch.setattr("gateway.client.servers.Backoff", Counted)
    monkeypatch.setattr(
        "gateway.client.servers.TRY_S", LIMIT_S
    )  # a search for the leader pauses too
    follower = grpc.aio.server(handlers=[Everything()])
    port = follower.add_insecure_port("127.0.0.1:0")
    await follower.start()
    try:
        servers = Servers(f"127.0.0.1:1,127.0.0.1:{port}", timeout_s=LIMIT_S)
        request = ns.GetFileInfoRequest(fileName="/disk", owner="alice", date=1)
        name = "/curve.mds.CurveFSService/GetFileInfo"
        await servers.call(name, request, ns.GetFileInfoResponse, interval_s=interval_s)
        assert len(taken) == pauses
        await servers.close()
    finally:
        await follower.stop(None)


async def test_a_client_of_several_servers_finds_out_who_leads_without_reading_all_volumes(
    mds, monkeypatch, caplog
):
    def fail(*_):
        raise AssertionError("all volumes are read")

    monkeypatch.setattr("gateway.mds.volumes.tree.children", fail)
    async with MdsClient(f"{mds.server.grpc_address},127.0.0.1:1") as client:
        await client.create_volume("a", 1 << 30)
    assert not [r for r in caplog.records if r.levelname == "WARNING"]
