# SPDX-License-Identifier: BSD-3-Clause
"""A daemon on uvloop answers calls and ends as one on asyncio's loop does."""

import asyncio
import os
import signal

import pytest
import uvloop

from gateway.daemon import background
from gateway.daemon.lifecycle import run_daemon
from gateway.errors import CopygateError, DeadlineError
from gateway.proto import fs_pb2 as pb
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.server import BaiduServer
from gateway.rpc.service import Reply, methods_of

SERVICE = pb.DESCRIPTOR.services_by_name["FileService"]


@pytest.fixture(autouse=True)
def _restore_signals():
    """A closed uvloop keeps its handlers, so later tests could not be interrupted."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_daemon_answers_calls_until_a_signal_ends_it(transport, tmp_path):
    answers, release = [], asyncio.Event()

    async def handle(_request, _attachment, peer):
        await release.wait()
        return Reply(pb.Response(message=peer.transport))

    async def daemon(stopper):
        assert isinstance(asyncio.get_running_loop(), uvloop.Loop)
        server = BaiduServer(methods_of(SERVICE, lambda _: handle))
        unix, tcp = Endpoint(path=str(tmp_path / "s")), Endpoint(host="127.0.0.1", port=0)
        async with BaiduClient(await server.listen(tcp if transport == "tcp" else unix)) as client:
            call = (SERVICE.full_name, "Call", pb.Request(), pb.Response)
            with pytest.raises(DeadlineError):
                await client.call(*call, timeout_s=0.01)
            release.set()
            response, _ = await client.call(*call, timeout_s=60)
            asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)
            await stopper.wait()
            await server.close()
        answers.append(response.message)

    run_daemon(daemon, use_uvloop=True)
    assert answers == ["tcp" if transport == "tcp" else f"process {os.getpid()}"]


def test_daemon_ends_when_a_background_task_fails():
    async def broken():
        raise ValueError("a defect")

    async def daemon(stopper):
        background.start(broken(), "the sweep")
        await stopper.wait()

    with pytest.raises(CopygateError, match="the sweep failed"):
        run_daemon(daemon, use_uvloop=True)
