# SPDX-License-Identifier: BSD-3-Clause
"""The baidu_std server and client over real sockets."""

import asyncio
import contextlib
import socket
import struct
from dataclasses import replace

import pytest
from support.relay import Relay
from support.waiting import LIMIT_S, eventually

from gateway.errors import (
    BusyError,
    DeadlineError,
    InvalidArgumentError,
    ProtocolError,
    UnavailableError,
)
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc import frame
from gateway.rpc.client import BaiduClient, CallError
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.server import BaiduServer, ServerLimits
from gateway.rpc.service import Reply, RpcError, methods_of

SERVICE = "curve.mds.CurveFSService"
NEVER_S = 10 * LIMIT_S
"""A timeout of the server that outlasts every wait of a test."""
LIMITS = ServerLimits(
    connections=4,
    inflight_per_connection=4,
    body_max=1 << 16,
    body_timeout_s=NEVER_S,
    silence_s=NEVER_S,
)
SHORT_BODY_TIMEOUT = replace(LIMITS, body_timeout_s=0.2)


class Echo:
    """GetFileSize answers the number in the name, after as many milliseconds, with the attachment
    backwards; GetAllocatedSize fails in its own ways."""

    def __init__(self) -> None:
        self.running = 0
        self.most = 0
        self.gates: dict[int, asyncio.Event] = {}
        """A request with one of these numbers waits for its event instead."""

    def handler(self, name):
        return {"GetFileSize": self.size, "GetAllocatedSize": self.fail}.get(name, self.size)

    async def size(self, request, attachment, peer):
        self.running += 1
        self.most = max(self.most, self.running)
        number = int(request.fileName)
        gate = self.gates.get(number)
        await (gate.wait() if gate else asyncio.sleep(number / 1000))
        self.running -= 1
        return Reply(ns.GetFileSizeResponse(statusCode=0, fileSize=number), attachment[::-1])

    async def fail(self, request, attachment, peer):
        if request.fileName == "refuse":
            raise RpcError(2004, "no more")
        raise ValueError("a defect")


@contextlib.asynccontextmanager
async def serving(limits=LIMITS):
    echo = Echo()
    service = ns.DESCRIPTOR.services_by_name["CurveFSService"]
    server = BaiduServer(methods_of(service, echo.handler), limits)
    endpoint = await server.listen(Endpoint(host="127.0.0.1", port=0))
    try:
        yield server, endpoint, echo
    finally:
        await server.close()


async def size(client, number, *, timeout_s=LIMIT_S, **kwargs):
    request = ns.GetFileSizeRequest(fileName=str(number))
    return await client.call(
        SERVICE, "GetFileSize", request, ns.GetFileSizeResponse, timeout_s=timeout_s, **kwargs
    )


async def exchange(endpoint, data, *, half_close=False):
    """Sends bytes; returns what comes until the server closes, and whether it closed in time."""
    reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    writer.write(data)
    if half_close:
        writer.write_eof()
    try:
        async with asyncio.timeout(LIMIT_S):
            return await reader.read(), True
    except TimeoutError:
        return b"", False
    except ConnectionError:
        return b"", True
    finally:
        writer.close()


async def test_replies_come_in_the_order_they_finish_and_are_matched():
    async with serving() as (_, endpoint, echo), BaiduClient(endpoint) as client:
        finished = []

        async def one(number):
            response, _ = await size(client, number)
            finished.append(number)
            return response.fileSize

        echo.gates = {number: asyncio.Event() for number in (90, 50, 10)}
        calls = asyncio.gather(*map(one, (90, 50, 10)))
        await eventually(lambda: echo.running == 3)
        for number in (10, 50, 90):
            echo.gates[number].set()
            await eventually(lambda number=number: number in finished)
        assert await calls == [90, 50, 10]
        assert finished == [10, 50, 90]


async def test_attachment_goes_both_ways():
    async with serving() as (_, endpoint, _), BaiduClient(endpoint) as client:
        data = bytes(range(256)) * 100
        _, reply = await size(client, 0, attachment=data)
        assert reply == data[::-1]


async def test_unknown_method_and_service_are_answered_1002():
    async with serving() as (_, endpoint, _), BaiduClient(endpoint) as client:
        request = ns.GetFileSizeRequest(fileName="1")
        for service, method in ((SERVICE, "Nothing"), ("no.Service", "GetFileSize")):
            with pytest.raises(CallError) as caught:
                await client.call(service, method, request, ns.GetFileSizeResponse)
            assert caught.value.code == 1002


async def test_service_name_without_its_package_is_accepted():
    async with serving() as (_, endpoint, _), BaiduClient(endpoint) as client:
        request = ns.GetFileSizeRequest(fileName="5")
        got, _ = await client.call("CurveFSService", "GetFileSize", request, ns.GetFileSizeResponse)
        assert got.fileSize == 5


@pytest.mark.parametrize("body", [b"\xff\xff", b"", b"\x0a\x02\xff\xfe"])
async def test_request_that_does_not_parse_is_answered_1003_and_the_connection_stays(body):
    async with serving() as (_, endpoint, _):
        reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
        for correlation in (1, 2):
            writer.write(frame.encode(frame.Request(SERVICE, "GetFileSize", correlation), body))
            header = frame.decode_header(await reader.readexactly(12))
            reply = frame.decode_meta(await reader.readexactly(header.body_size), header)
            assert (reply.error_code, reply.correlation_id) == (1003, correlation)
        writer.close()


async def test_handler_that_fails_is_answered_and_the_next_call_works():
    async with serving() as (_, endpoint, _), BaiduClient(endpoint) as client:
        for name, code in (("refuse", 2004), ("defect", 2001)):
            request = ns.GetAllocatedSizeRequest(fileName=name)
            with pytest.raises(CallError) as caught:
                await client.call(SERVICE, "GetAllocatedSize", request, ns.GetAllocatedSizeResponse)
            assert caught.value.code == code
        assert (await size(client, 1))[0].fileSize == 1


GOOD = frame.encode(
    frame.Request(SERVICE, "GetFileSize", 1),
    ns.GetFileSizeRequest(fileName="0").SerializeToString(),
)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"XRPC" + GOOD[4:],
        b"PRPC" + struct.pack(">II", (1 << 16) + 1, 10) + bytes(100),
        b"PRPC" + struct.pack(">II", 1 << 30, 10),
        b"PRPC" + struct.pack(">II", 10, 20) + bytes(100),
        b"PRPC" + struct.pack(">II", 20, 20) + b"\xff" * 20,
        b"PRPC" + bytes(8),
        frame.encode(frame.Response(1), b"x"),
        GOOD[:5],
        GOOD[:12],
        GOOD[:-1],
    ],
    ids=[
        "http", "magic", "over the limit", "a GiB", "meta", "garbage meta", "empty", "a response",
        "half header", "header alone", "no last byte",
    ],
)  # fmt: skip
async def test_what_is_no_request_closes_the_connection_without_an_answer(data):
    # Only an incomplete frame may be closed by the timeout.
    limits = SHORT_BODY_TIMEOUT if GOOD.startswith(data) else LIMITS
    async with serving(limits) as (server, endpoint, _):
        assert await exchange(endpoint, data) == (b"", True)
        async with BaiduClient(endpoint) as client:
            assert (await size(client, 1))[0].fileSize == 1
        await eventually(lambda: server.connection_count == 0)


def whole_frames(data):
    """The responses in `data`, which must end with a whole one."""
    found = []
    while data:
        header = frame.decode_header(data[:12])
        body = data[12 : 12 + header.body_size]
        assert len(body) == header.body_size
        found.append(frame.decode_meta(body[: header.meta_size], header))
        data = data[12 + header.body_size :]
    return found


async def test_requests_before_garbage_are_answered_whole_or_not_at_all():
    async with serving() as (_, endpoint, _):
        data, closed = await exchange(endpoint, GOOD + GOOD + b"garbage" * 10)
        assert closed
        assert len(whole_frames(data)) <= 2


async def test_client_that_has_no_more_to_ask_still_gets_its_answers():
    async with serving() as (_, endpoint, _):
        data, closed = await exchange(endpoint, GOOD * 3, half_close=True)
        assert closed
        assert [head.error_code for head in whole_frames(data)] == [0, 0, 0]


async def test_idle_connection_stays_open():
    async with serving(SHORT_BODY_TIMEOUT) as (_, endpoint, _), BaiduClient(endpoint) as client:
        await asyncio.sleep(SHORT_BODY_TIMEOUT.body_timeout_s * 2)
        assert (await size(client, 1))[0].fileSize == 1


async def test_no_more_than_the_limit_runs_at_once():
    async with serving() as (_, endpoint, echo), BaiduClient(endpoint) as client:
        echo.gates[5] = asyncio.Event()
        calls = asyncio.gather(*(size(client, 5) for _ in range(40)))
        await eventually(lambda: echo.running >= LIMITS.inflight_per_connection)
        echo.gates[5].set()
        await calls
        assert echo.most == LIMITS.inflight_per_connection


async def test_a_connection_over_the_limit_is_refused_while_all_are_in_use():
    async with serving() as (_, endpoint, echo), contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(BaiduClient(endpoint)) for _ in range(4)]
        await asyncio.gather(*(size(client, 1) for client in clients))
        echo.gates[300] = asyncio.Event()
        calls = [asyncio.create_task(size(client, 300)) for client in clients]
        await eventually(lambda: echo.running == len(clients))
        assert await exchange(endpoint, GOOD) == (b"", True)
        echo.gates[300].set()
        await asyncio.gather(*calls)


async def test_idle_strangers_make_way_for_whoever_asks():
    async with serving() as (server, endpoint, _), BaiduClient(endpoint) as client:
        await size(client, 1)
        strangers = []
        for _ in range(10):
            strangers.append(await asyncio.open_connection(endpoint.host, endpoint.port))
        # The first seven strangers make way for the last three.
        for reader, _ in strangers[:7]:
            assert await asyncio.wait_for(reader.read(), LIMIT_S) == b""
        assert server.connection_count == LIMITS.connections
        answer, _ = await exchange(endpoint, GOOD, half_close=True)
        assert answer
        await size(client, 1)
        for _, writer in strangers:
            writer.close()


async def test_who_never_asks_is_closed_and_who_has_asked_may_be_idle():
    limits = replace(LIMITS)
    async with serving(limits) as (server, endpoint, _), BaiduClient(endpoint) as client:
        await size(client, 1)
        # The limit becomes short only now, so that the first request does not race it.
        object.__setattr__(limits, "silence_s", 0.1)
        await size(client, 1)
        assert await exchange(endpoint, b"") == (b"", True)
        await eventually(lambda: server.connection_count == 1)
        await size(client, 1)


async def test_silent_server_is_reported_after_the_deadline():
    async with serving() as (_, endpoint, echo), BaiduClient(endpoint) as client:
        echo.gates[1000] = asyncio.Event()
        with pytest.raises(DeadlineError):
            await size(client, 1000, timeout_s=0.05)
        echo.gates[1000].set()
        assert (await size(client, 1))[0].fileSize == 1


async def test_lost_connection_fails_the_calls_that_wait():
    async with serving() as (server, endpoint, echo):
        echo.gates[30_000] = asyncio.Event()
        client = BaiduClient(endpoint)
        await client.connect()
        call = asyncio.create_task(size(client, 30_000))
        await eventually(lambda: echo.running)
        await server.close()
        with pytest.raises(UnavailableError):
            await call
        with pytest.raises(UnavailableError):
            await size(client, 1)
        await client.close()


@pytest.mark.parametrize("steps", range(8))
async def test_a_client_that_comes_at_the_end_does_not_hold_it_up(steps):
    """Whoever is accepted while the server closes, and then stays."""
    async with serving() as (server, endpoint, _):
        with socket.create_connection((endpoint.host, endpoint.port)):
            for _ in range(steps):
                await asyncio.sleep(0)
            await asyncio.wait_for(server.close(), LIMIT_S)


async def test_server_that_sends_garbage_is_reported_as_such():
    async def garbage(reader, writer):
        writer.write(b"this is no frame, whatever it may be")

    server = await asyncio.start_server(garbage, "127.0.0.1", 0)
    endpoint = Endpoint(host="127.0.0.1", port=server.sockets[0].getsockname()[1])
    async with BaiduClient(endpoint) as client:
        with pytest.raises(ProtocolError):
            await size(client, 1)
    server.close()


async def test_nobody_there_is_reported():
    with pytest.raises(UnavailableError):
        await BaiduClient(Endpoint(host="127.0.0.1", port=1)).connect()


async def test_bound_address_and_stale_or_foreign_socket_files(tmp_path):
    async with serving() as (server, endpoint, _):
        with pytest.raises(BusyError):
            await server.listen(endpoint)
        with pytest.raises(InvalidArgumentError):
            await server.listen(Endpoint(host="192.0.2.1", port=0))
        path = tmp_path / "s"
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(str(path))
        unix = await server.listen(Endpoint(path=str(path)))
        async with BaiduClient(unix) as client:
            assert (await size(client, 1))[0].fileSize == 1
        with pytest.raises(BusyError):
            await server.listen(unix)
        (tmp_path / "file").write_text("precious")
        with pytest.raises(InvalidArgumentError):
            await server.listen(Endpoint(path=str(tmp_path / "file")))
        assert (tmp_path / "file").read_text() == "precious"
        with pytest.raises(InvalidArgumentError):
            await server.listen(Endpoint(path=str(tmp_path / "no" / "s")))
    assert not path.exists()


async def test_large_bodies_wait_for_one_another_and_small_ones_do_not():
    limits = ServerLimits(body_max=1 << 20, large_bytes_max=1 << 20, body_timeout_s=NEVER_S)
    async with serving(limits) as (server, endpoint, echo):
        head = b"PRPC" + struct.pack(">II", 1 << 20, 10)
        _, stalled = await asyncio.open_connection(endpoint.host, endpoint.port)
        stalled.write(head)
        await stalled.drain()
        await eventually(lambda: server._budget._free == 0)
        async with BaiduClient(endpoint) as client, BaiduClient(endpoint) as other:
            large = asyncio.create_task(size(client, 1, attachment=bytes(1 << 19)))
            assert (await size(other, 2))[0].fileSize == 2
            await eventually(lambda: server._budget._waiting or large.done())
            assert not large.done()
            stalled.close()
            assert (await large)[1] == bytes(1 << 19)
            for _ in range(20):
                await size(client, 0, attachment=bytes(1 << 19))
        assert echo.running == 0


@pytest.mark.parametrize("in_request", [True, False])
async def test_damage_loses_the_connection_so_that_the_caller_retries(in_request):
    def alter(data, to_target):
        return data.replace(b"MMMM", b"MLMM") if to_target == in_request else data

    async with serving() as (_, endpoint, _):
        relay = await Relay(endpoint.port).start()
        relay.alter = alter
        async with BaiduClient(Endpoint(host="127.0.0.1", port=relay.port)) as client:
            assert (await size(client, 1, attachment=b"ab"))[1] == b"ba"
            with pytest.raises(UnavailableError):
                await size(client, 1, attachment=b"MMMM")
        await relay.close()
