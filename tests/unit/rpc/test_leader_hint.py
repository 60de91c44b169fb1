# SPDX-License-Identifier: BSD-3-Clause
"""A client finds the leader in its own list when it cannot use the address that standbys name."""

import contextlib

from support.process import free_port
from support.waiting import LIMIT_S

from gateway.client.servers import LOOK, Servers
from gateway.mds.doors.grpc_server import GrpcServer
from gateway.mds.store.refusal import NotLeaderError
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.service import Method, Reply


async def test_leader_is_found_when_its_advertised_address_is_unreachable():
    unreachable = f"127.0.0.1:{free_port()}"

    async def follow(*_):
        raise NotLeaderError(unreachable)

    async def lead(*_):
        return Reply(ns.GetFileInfoResponse(statusCode=ns.kOK))

    async with contextlib.AsyncExitStack() as stack:
        addresses = []
        for handler in (follow, follow, lead):
            service, name = LOOK[0].strip("/").split("/")
            method = Method(service, name, ns.GetFileInfoRequest, ns.GetFileInfoResponse, handler)
            server = GrpcServer([method])
            addresses.append(str(await server.listen(Endpoint("::1", 0))))
            await server.start()
            stack.push_async_callback(server.close, 0)
        servers = Servers(",".join(addresses), LIMIT_S)
        stack.push_async_callback(servers.close)
        response, _ = await servers.call(*LOOK)
    assert response.statusCode == ns.kOK
