# SPDX-License-Identifier: BSD-3-Clause
"""The gRPC port while it changes from plain to TLS."""

import asyncio
import socket

import pytest
from support.process import free_port, tcp_accepts

from gateway.mds.doors.grpc_port import GrpcPort
from gateway.rpc.acceptor import Acceptor
from gateway.rpc.endpoint import Endpoint


@pytest.mark.asyncio
async def test_stop_during_the_change_releases_the_port(tmp_path, monkeypatch):
    endpoint = Endpoint(host="127.0.0.1", port=free_port())
    port = GrpcPort([], Acceptor(None), tmp_path, 8, 8)
    await port.start([endpoint], secured=False)
    listen = socket.socket.listen

    def listen_and_cancel(sock, backlog):
        listen(sock, backlog)
        if sock.family == socket.AF_INET:
            change.cancel()

    monkeypatch.setattr(socket.socket, "listen", listen_and_cancel)
    change = asyncio.create_task(port.secure())
    with pytest.raises(asyncio.CancelledError):
        await change
    await port.close()
    assert not tcp_accepts(endpoint.port)
