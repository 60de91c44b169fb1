# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver that runs but accepts no new connections: status reports it, and others lead."""

import asyncio
import contextlib

import copygate
import pytest
from support.advice import advised, await_health, follow_advice
from support.process import free_address
from support.relay import Relay
from support.secured import SecuredStack, unix_socket
from support.stack import Stack, hanging
from support.waiting import wait_until

from gateway.api import join
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.health import health
from gateway.proto import cli2_pb2
from gateway.proto import cluster_pb2 as cl
from gateway.proto import security_pb2 as sec
from gateway.rpc import tls
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import Endpoint
from gateway.security import directory
from gateway.security.identity import Identity, server_name

COPYSETS = 3


@pytest.fixture(scope="module")
def relayed(tmp_path_factory):
    """The first chunkserver is behind a relay."""
    options = ("--copysets", str(COPYSETS))
    stack = SecuredStack(tmp_path_factory.mktemp("relayed"), replicas=3, mds_options=options)
    relay = wait(Relay(stack.chunkserver_port).start())
    stack.chunkserver.argv += ["--advertise", f"127.0.0.1:{relay.port}"]
    try:
        with stack:
            stack.create_volume("disk", "1G")
            yield stack, relay
    finally:
        wait(relay.close())


def status(stack):
    return health.status(stack.session)


def lead_everything(stack, number):
    def leads():
        for copyset in stack.session.call(cl.ListCopysetsRequest()).copysets:
            with contextlib.suppress(CopygateError):
                stack.session.call(
                    cl.TransferLeaderRequest(
                        logical_pool_id=copyset.logical_pool_id,
                        copyset_id=copyset.copyset_id,
                        target=number,
                    )
                )
        found = status(stack)
        return found.healthy and found.chunkservers[number - 1].leaders == COPYSETS

    wait_until(leads, interval=0.2)


def assert_new_client_works(stack, fill):
    with (
        copygate.connect(
            stack.mds_address, mds_grpc=stack.session.mds_grpc, identity=stack.admin
        ) as new,
        new.volumes.open("disk", "r+b") as disk,
    ):
        for chunk in range(2 * COPYSETS):
            disk.seek(chunk << 24)
            disk.write(fill * 4096)
            disk.seek(chunk << 24)
            assert disk.read(4096) == fill * 4096


def wait_until_degraded(stack):
    def degraded():
        found = status(stack)
        return found if found.state == "degraded" else None

    return wait_until(degraded, interval=0.2)


def test_closed_port_moves_the_leaders_although_peers_stay_connected(relayed):
    stack, relay = relayed
    lead_everything(stack, 1)
    with hanging(stack.chunkserver):  # it cannot yield yet
        assert not status(stack).healthy
    lead_everything(stack, 1)
    port, relay.target = relay.target, int(free_address().rpartition(":")[2])
    try:
        assert status(stack).chunkservers[0].unreachable
        wait_until(lambda: status(stack).chunkservers[0].self_check, interval=0.2)
        found = wait_until_degraded(stack)
        assert found.pools[0].state == "degraded"
        assert "--advertise" in found.next[0]
        assert_new_client_works(stack, b"a")
    finally:
        relay.target = port
    lead_everything(stack, 1)


async def leaders(stack, keys):
    """The addresses of the leaders, as the first chunkserver knows them."""
    context, name = tls.client_context(Identity(stack.admin)), server_name("chunkserver")
    endpoint = Endpoint("127.0.0.1", stack.chunkserver_port)
    async with BaiduClient(endpoint, tls=context, server_name=name) as client:
        replies = await asyncio.gather(
            *(
                client.call(
                    "curve.chunkserver.CliService2",
                    "GetLeader",
                    cli2_pb2.GetLeaderRequest2(logicPoolId=pool, copysetId=copyset),
                    cli2_pb2.GetLeaderResponse2,
                )
                for pool, copyset in keys
            ),
            return_exceptions=True,
        )
    return [reply[0].leader.address if isinstance(reply, tuple) else None for reply in replies]


def test_expired_chunkserver_yields_without_the_mds(relayed, tmp_path):
    stack, _ = relayed
    lead_everything(stack, 2)
    keys = [
        (one.logical_pool_id, one.copyset_id)
        for one in stack.session.call(cl.ListCopysetsRequest()).copysets
    ]
    identity = Identity(stack.identities / "chunkserver-2")
    local = Session(unix_socket(stack, stack.mds), identity=str(stack.admin))

    def have_moved():
        found = wait(leaders(stack, keys))
        return all(found) and not any(f":{stack.chunkserver_ports[1]}" in one for one in found)

    join.call(local, "InitAuthority", sec.InitAuthorityRequest(lifetime_s=3), sec.SecurityState)
    join.renew(local, identity)
    with directory.locked(identity.directory):  # prevents further renewals
        with hanging(stack.mds):
            wait_until(have_moved, interval=0.2)
        found = wait_until_degraded(stack)
        assert any("chunkserver 2" in fault for fault in found.faults)
        wait_until(lambda: "rotate chunkserver-2" in str(status(stack).warnings), interval=0.2)
        stack.copygate("status", "--check", status=1)
        assert_new_client_works(stack, b"b")
    join.call(local, "InitAuthority", sec.InitAuthorityRequest(lifetime_s=86400), sec.SecurityState)
    [joining] = advised(stack, "join")
    *_, rotated = follow_advice(stack, "user rotate", NAME="chunkserver-2")
    (tmp_path / "token").write_text(rotated.stdout)
    stack.copygate(*joining, "--token-file", tmp_path / "token", "--identity", identity.directory)
    await_health(stack)
    lead_everything(stack, 2)  # without a restart


def test_cluster_is_unavailable_to_a_client_that_cannot_reach_it(tmp_path):
    with Stack(tmp_path) as stack:
        grpc = f"127.0.0.1:{stack.grpc_port}"
        with copygate.connect(stack.mds_address, mds_grpc=grpc, identity="none") as right:
            wait_until(lambda: right.status().healthy)
            with copygate.connect(free_address(), mds_grpc=grpc, identity="none") as wrong:
                found = wrong.status()
            assert (found.state, "refused" in found.mds_unreachable) == ("unavailable", True)
            stack.chunkserver.kill()
            found = right.status()  # the MDS may not have noticed yet
            assert (found.state, found.pools[0].state) == ("unavailable", "unavailable")
            stack.chunkserver.start()
            wait_until(lambda: right.status().healthy)
