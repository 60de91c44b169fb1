# SPDX-License-Identifier: BSD-3-Clause
"""A network without TLS damages gRPC calls: neither end acts on a damaged message."""

import contextlib

import grpc
import pytest
from support.relay import Relay
from support.waiting import LIMIT_S

from gateway.client.servers import Servers
from gateway.errors import (
    CopygateError,
    DeadlineError,
    NotFoundError,
    UnavailableError,
    UnsupportedError,
)
from gateway.mds.doors.grpc_server import GrpcServer
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc import grpc_checksums
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.etcd import EtcdClient, EtcdConfig
from gateway.rpc.service import Method, Reply

SERVICE = "curve.mds.CurveFSService"
QUERY, CHANGE = "GetFileInfo", "DeleteFile"
REQUEST = ns.GetFileInfoRequest(fileName="/asked-for", owner="owner", date=1)
RESPONSE = ns.GetFileInfoResponse(statusCode=ns.kOK, fileInfo=ns.FileInfo(fileName="answered"))
DETAIL = "a sentence"
KEY, COPY = (key.encode() for key in grpc_checksums.KEYS)


class Network:
    """A client, a relay and a server. `served` has the calls that took effect."""

    def __init__(self):
        self.served, self.refusal, self.errors, self.flips = [], None, 0, 0

    async def start(self, stack, timeout_s=LIMIT_S):
        server = GrpcServer(map(self._method, (QUERY, CHANGE)), on_checksum_error=self._count)
        self.endpoint = await server.listen(Endpoint("127.0.0.1", 0))
        await server.start()
        stack.push_async_callback(server.close, 0)
        self.relay = await Relay(self.endpoint.port).start()
        stack.push_async_callback(self.relay.close)
        self.servers = Servers(f"127.0.0.1:{self.relay.port}", timeout_s)
        stack.push_async_callback(self.servers.close)
        return self

    def _count(self):
        self.errors += 1

    def _method(self, name):
        async def handle(request, _, peer):
            self.served.append((name, request, peer.secret))
            if self.refusal is not None:
                raise self.refusal
            return Reply(RESPONSE, detail=DETAIL)

        return Method(SERVICE, name, type(REQUEST), type(RESPONSE), handle)

    def damage(self, *markers, request, times=1):
        """Flips a bit in the last byte of each marker."""
        left = dict.fromkeys(markers, times)

        def alter(data, is_request):
            for marker in markers:
                if is_request == request and left[marker] and marker in data:
                    data = data.replace(marker, marker[:-1] + bytes([marker[-1] ^ 1]), 1)
                    left[marker] -= 1
                    self.flips += 1
            return data

        self.relay.alter = alter

    async def call(self, name):
        return await self.servers.call(f"/{SERVICE}/{name}", REQUEST, type(RESPONSE), login="pass")


@pytest.fixture
async def network():
    async with contextlib.AsyncExitStack() as stack:
        yield await Network().start(stack)


@pytest.mark.parametrize(
    "markers",
    [
        [b"asked"],
        [b"DeleteFile"],
        [b"pass"],
        [KEY[:12]],
        [KEY[:-4], b"asked"],
        [COPY[:-4], b"asked"],
    ],
    ids=str,
)
async def test_damaged_request_has_no_effect(network, markers):
    network.damage(*markers, request=True)
    assert await network.call(CHANGE) == (RESPONSE, DETAIL)
    assert network.served == [(CHANGE, REQUEST, b"pass")]
    assert (network.flips, network.errors) == (len(markers), 1)


@pytest.mark.parametrize(
    "markers",
    [[b"answered"], [b"sentence"], [KEY[:12], b"answered"], [COPY[:-4], b"answered"]],
    ids=str,
)
async def test_query_is_repeated_after_a_damaged_reply(network, markers):
    network.damage(*markers, request=False)
    assert await network.call(QUERY) == (RESPONSE, DETAIL)
    assert (network.flips, len(network.served)) == (len(markers), 2)


async def test_change_is_not_repeated_after_a_damaged_reply(network):
    network.damage(b"answered", request=False)
    with pytest.raises(UnavailableError, match="may have taken effect"):
        await network.call(CHANGE)
    assert len(network.served) == 1


@pytest.mark.parametrize("marker", [b"such volume", b"grpc-status\x015"])
async def test_damaged_refusal_is_not_believed(network, marker):
    network.refusal = ClusterRefusalError("NOT_FOUND", "no such volume")
    network.damage(marker, request=False)
    with pytest.raises(NotFoundError, match="no such volume"):
        await network.call(QUERY)
    assert (network.flips, len(network.served)) == (1, 2)


async def test_reply_without_checksums_is_damaged_once_the_server_has_sent_them(network):
    await network.call(QUERY)
    network.damage(KEY[:12], COPY[:-4], b"answered", request=False)
    assert await network.call(QUERY) == (RESPONSE, DETAIL)
    assert network.flips == 3


async def test_connection_with_a_damaged_header_table_is_replaced(network):
    network.damage(b"trailers", request=True)
    assert await network.call(QUERY) == (RESPONSE, DETAIL)
    assert network.flips == 1


async def test_connection_that_swallows_replies_is_replaced(network):
    await network.call(QUERY)
    network.relay.capture = connections = []
    network.relay.alter = lambda data, is_request: data if is_request or connections else b""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(network.servers, "_timeout_s", 0.1)
        for _ in range(grpc_checksums.UNANSWERED_MAX):
            with pytest.raises(DeadlineError):
                await network.call(QUERY)
    assert await network.call(QUERY) == (RESPONSE, DETAIL)
    assert connections


async def test_lasting_damage_is_an_error(network):
    network.damage(b"asked", request=True, times=1000)
    with pytest.raises(UnavailableError, match="damaged"):
        await network.call(CHANGE)
    assert not network.served


async def test_intact_failures_are_not_taken_for_damage(network):
    await network.call(QUERY)
    for text in ("", " 100 %41 \n\0é\U0001f600 ", "x" * 4000):
        network.refusal = ClusterRefusalError("NOT_FOUND", text)
        with pytest.raises(NotFoundError):
            await network.call(CHANGE)
    network.refusal = KeyError("a defect")
    with pytest.raises(CopygateError, match="internal server error"):
        await network.call(CHANGE)
    with pytest.raises(UnsupportedError):
        await network.call("Later")
    large = ns.GetFileInfoRequest(fileName="x" * (2 << 20), owner="owner", date=1)
    with pytest.raises(CopygateError, match="size limit"):
        await network.servers.call(f"/{SERVICE}/{CHANGE}", large, type(RESPONSE))
    assert network.errors == 0


async def test_peers_without_checksums_are_served_and_called(network):
    async with grpc.aio.insecure_channel(str(network.endpoint)) as channel:
        method = channel.unary_unary(f"/{SERVICE}/{QUERY}")
        assert await method(REQUEST.SerializeToString()) == RESPONSE.SerializeToString()

    async def answer(request, _):
        assert request == REQUEST.SerializeToString()
        return RESPONSE.SerializeToString()

    handlers = {QUERY: grpc.unary_unary_rpc_method_handler(answer)}
    service = grpc.method_handlers_generic_handler(f"as_user.{SERVICE}", handlers)
    earlier = grpc.aio.server(handlers=[service])
    network.relay.target = earlier.add_insecure_port("127.0.0.1:0")
    await earlier.start()
    try:
        assert await network.call(QUERY) == (RESPONSE, "")
        with pytest.raises(UnsupportedError):
            await network.call(CHANGE)
    finally:
        await earlier.stop(0)


@pytest.mark.parametrize(("host", "warns"), [("127.0.0.1", False), ("etcd.invalid", True)])
async def test_etcd_on_a_network_without_tls_gives_a_warning(caplog, host, warns):
    await EtcdClient(EtcdConfig((f"http://{host}:2379",))).close()  # it never connects
    assert ("without TLS" in caplog.text) == warns
