# SPDX-License-Identifier: BSD-3-Clause
"""TLS and plain connections on the MDS's ports, while its identity and policy change."""

import asyncio
import contextlib
import shutil

import pytest
import pytest_asyncio
from support import pki
from support.gated import Gated
from support.waiting import LIMIT_S, eventually

from gateway.base.session import Session
from gateway.client.link import Link
from gateway.daemon.audit import AuditLog
from gateway.errors import (
    AccessError,
    ConfigError,
    CopygateError,
    InvalidArgumentError,
    UnavailableError,
)
from gateway.health import health
from gateway.mds.config import MdsConfig
from gateway.mds.doors.admission import Admission
from gateway.mds.server import MdsServer
from gateway.proto import cluster_pb2 as cl
from gateway.rpc import acceptor, tls
from gateway.rpc.service import Peer
from gateway.security import identity as identities

PORTS = ("baidu", "grpc")


@pytest_asyncio.fixture
async def gated(mds, tmp_path, tmp_path_factory, monkeypatch):
    """An open cluster."""
    monkeypatch.setattr(identities, "REREAD_S", 0)
    async with Gated(mds, tmp_path, tmp_path_factory.mktemp("s") / "g") as made:
        yield made


async def initialise(gated, *, identity=True):
    """Creates the authority, and waits until the gRPC port has changed hands."""
    await gated.initialise()
    if identity:
        await gated.user("mds", "mds")
    server = gated.server
    await eventually(lambda: server._grpc_port._listeners, "the relay")


async def refusals(caller):
    return [await caller.refusal("ListDir", port, fileName="/") for port in PORTS]


async def status(gated):
    def ask():
        with Session(mds_grpc=gated.local_address) as session:
            found = health.status(session)
            return found.security, " ".join(found.warnings)

    return await asyncio.to_thread(ask)


async def test_running_server_is_secured_step_by_step(gated):
    assert await refusals(gated.caller()) == ["", ""]
    security, warning = await status(gated)
    assert (security, "the cluster is open" in warning) == ("open", True)

    await initialise(gated)
    await gated.allow_plain("any")
    plain, admin = gated.caller(), gated.caller(await gated.user("root", "admin"))
    assert await refusals(plain) == await refusals(admin) == ["", ""]
    security, warning = await status(gated)
    assert (security, "still accepts plain" in warning) == ("mixed", True)

    await gated.allow_plain()
    with pytest.raises(UnavailableError, match="connection was lost"):
        await plain.call("ListDir", fileName="/")
    assert all("without TLS" in text for text in await refusals(gated.caller()))
    assert await refusals(admin) == ["", ""]
    security, warning = await status(gated)
    assert (security, "plain" in warning) == ("secured", False)


async def test_server_with_a_named_identity_is_never_open(gated):
    await gated.restart(identity=str(gated.directory / "absent"), allow_remote=True)
    assert all("has no identity" in text for text in await refusals(gated.caller()))


async def test_server_without_identity_follows_the_clusters_policy(gated):
    await initialise(gated, identity=False)
    assert all("has no identity" in text for text in await refusals(gated.caller()))
    await gated.restart(identity="none")
    assert all("has no identity" in text for text in await refusals(gated.caller()))
    await gated.allow_plain("any")
    assert await refusals(gated.caller()) == ["", ""]


async def test_network_gets_the_gateway_role_on_the_data_path_only(gated):
    await initialise(gated)
    await gated.allow_plain("127.0.0.0/8")
    caller = gated.caller()
    assert not await caller.refusal("OpenFile", fileName="/vol")
    assert "may not call" in await caller.refusal("ChangeOwner", fileName="/vol")
    assert "without TLS" in await caller.refusal("GetExport")
    await gated.allow_plain("192.0.2.0/24")
    assert "without TLS" in await gated.caller().refusal("OpenFile", fileName="/vol")


async def test_caller_falls_back_to_plain_only_while_any_is_allowed(gated, monkeypatch):
    monkeypatch.setattr("gateway.client.link.PLAIN_FOR_S", 0)
    await initialise(gated, identity=False)
    await gated.allow_plain("any")
    identity = await gated.user("root", "admin")
    assert "does not use TLS" in await gated.caller(identity).refusal("Status")
    identity.set_allow_plain(["any"])
    caller = gated.caller(identity)
    await caller.call("CreateFile", "grpc", fileName="/plain")
    await gated.user("mds", "mds")
    await caller.call("CreateFile", "grpc", fileName="/encrypted")
    assert [record["user"] for record in gated.audit("change")[-2:]] == ["(plain)", "root"]

    foreign = pki.Authority().identity(gated.directory / "x", "x", ["admin"], allow_plain=["any"])
    assert "different clusters" in await gated.caller(foreign).refusal("Status")


async def test_renewed_certificates_are_used_without_a_restart(gated):
    await initialise(gated)
    identity = await gated.user("root", "admin", expired=True)
    caller = gated.caller(identity)
    assert "root expired on" in await caller.refusal("Status")
    number = identity.credential_id
    gated.authority.identity(identity.directory, "root", ["admin"], credential_id=number)
    await caller.call("Status")

    renewed = (await gated.user("mds", "mds")).read().certificate
    for address in (gated.server.addresses[0], gated.server.grpc_addresses[0]):
        context, name = tls.client_context(identity), identities.server_name("mds")
        _, writer = await asyncio.open_connection(
            address.host, address.port, ssl=context, server_hostname=name
        )
        presented = writer.get_extra_info("ssl_object")
        assert presented.version() == "TLSv1.3"
        served = identities.describe(presented.getpeercert(binary_form=True))
        assert served == identities.describe(renewed)
        writer.transport.abort()


async def test_large_messages_pass_in_both_directions(gated):
    await initialise(gated)
    await gated.local.create_volume("/vol", 1 << 30)
    caller = gated.caller(await gated.user("root", "admin"))
    session = (await caller.call("OpenFile", fileName="/vol")).protoSession.sessionID
    for revision, port in enumerate(PORTS):
        state = bytes([revision]) * 300_000
        change = {"sessionID": session, "expected_revision": revision, "token": revision + 1}
        await caller.call("SetState", port, fileName="/vol", state=state, **change)
        assert (await caller.call("GetState", port, fileName="/vol")).state == state


async def is_closed(reader):
    with contextlib.suppress(ConnectionError):
        await asyncio.wait_for(reader.read(), LIMIT_S)
    return True


@pytest.mark.parametrize("sent", [b"", b"\x16\x03\x01\x02\x00\x01", b"PRPC"])
async def test_unfinished_connection_is_closed_at_the_deadline(gated, monkeypatch, sent):
    assert acceptor.DEADLINE_S < 10
    await initialise(gated)
    monkeypatch.setattr(acceptor, "DEADLINE_S", 0.05)
    for address in (gated.server.addresses[0], gated.server.grpc_addresses[0]):
        reader, writer = await asyncio.open_connection(address.host, address.port)
        writer.write(sent)
        assert await is_closed(reader)
        writer.close()
    assert sent == b"PRPC" or "timed out" in gated.audit("refusal")[0]["reason"]


async def test_oldest_handshakes_make_way_for_a_user(gated, monkeypatch):
    await initialise(gated)
    monkeypatch.setattr(acceptor, "DEADLINE_S", 3600)
    for one in gated.server._acceptors:
        one._pending_max = 4
    waiting = [
        await asyncio.open_connection(address.host, address.port)
        for _ in range(12)
        for address in (gated.server.addresses[0], gated.server.grpc_addresses[0])
    ]
    assert await refusals(gated.caller(await gated.user("root", "admin"))) == ["", ""]
    assert all([await is_closed(reader) for reader, _ in waiting[:16]])
    for _, writer in waiting:
        writer.close()


async def test_server_whose_metadata_lacks_the_authority_is_not_open(gated):
    await initialise(gated)
    admin, node = await gated.user("root", "admin"), await gated.user("node", "chunkserver")
    both = await gated.user("both", "chunkserver", "gateway")
    await gated.mds.remake()
    assert all("without TLS" in text for text in await refusals(gated.caller()))
    for caller in map(gated.caller, (admin, both)):
        for port in PORTS:
            with pytest.raises(CopygateError, match="no certificate authority") as refused:
                await caller.call("ListDir", port, fileName="/")
            assert not isinstance(refused.value, AccessError)  # which fails a client's IO
    logged = [r["user"] for r in gated.audit("refusal") if "no certificate auth" in r["reason"]]
    assert set(logged) >= {"root", "both"}
    assert not await gated.caller(node).refusal("Heartbeat")


async def test_identity_without_the_role_is_refused_at_the_start(tmp_path, config):
    identity = pki.Authority().identity(tmp_path / "id", "root", ["admin"])
    named = MdsConfig(
        config.store, config.listen, config.grpc_listen, identity=str(tmp_path / "id")
    )
    with pytest.raises(ConfigError, match="lacks the role mds"):
        await MdsServer(named).start()
    shutil.copy(identity.authority_file, identity.pem_file)
    with pytest.raises(ConfigError, match="cannot use the identity"):
        await MdsServer(named).start()


def test_remote_address_without_allow_remote_needs_an_identity_and_is_never_open(tmp_path):
    options = {"store": tmp_path / "mds.db", "listen": ("192.0.2.1:6700",)}
    with pytest.raises(InvalidArgumentError, match="not authenticated"):
        MdsConfig(**options, identity="none").check()
    MdsConfig(**options, identity=str(tmp_path)).check()
    admission = Admission(str(tmp_path), AuditLog(None, "mds"))
    admission.start(uses_tcp=True, locked=True)
    assert not admission.admits(Peer("192.0.2.2", 1, "tcp"))


def test_unusable_named_identity_is_an_error_for_tcp(tmp_path):
    session = Session(mds_grpc="127.0.0.1:1", identity=str(tmp_path))
    with pytest.raises(ConfigError, match="cannot use the identity"):
        session.call(cl.ClusterStatusRequest())


async def test_server_that_exits_during_the_handshake_is_not_taken_for_a_plain_one(gated):
    await initialise(gated)
    identity = await gated.user("erin", "admin")
    exiting = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with exiting:
        port = exiting.sockets[0].getsockname()[1]
        assert await Link(f"127.0.0.1:{port}", identity).diagnose() is None
