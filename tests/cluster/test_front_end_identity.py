# SPDX-License-Identifier: BSD-3-Clause
"""Front ends, replication and lazy restores on a secured cluster of real processes."""

import asyncio
import contextlib
import itertools
import math
from collections.abc import Iterator
from pathlib import Path

import copygate
import pytest
from support import libnbd, nbdkit
from support.doors import PLUGINS, Server
from support.iscsi import missing
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_port
from support.secured import SecuredStack, unix_socket
from support.tools import run
from support.waiting import wait_until

from gateway.api.backups import Backups
from gateway.api.volumes import Volumes
from gateway.attach import ublk_server
from gateway.client._requests import get_parent_id
from gateway.core import Client
from gateway.errors import AccessError
from gateway.proto import chunk_pb2
from gateway.rpc import frame, tls
from gateway.rpc.client import BaiduClient, CallError
from gateway.rpc.endpoint import Endpoint
from gateway.security.identity import Identity

LIFETIME_S = 15
MIB = 1 << 20
DATA = bytes(range(256)) * (MIB // 256)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredStack]:
    with SecuredStack(tmp_path_factory.mktemp("secured")) as stack:
        yield stack


def filled(stack: SecuredStack, name: str) -> None:
    Volumes(stack.session).create(name, 1 << 30)
    with stack.session.core() as client, client.open_volume(name) as volume:
        volume.pwrite(DATA, 0)


def read(stack: SecuredStack, identity: Path, path: str) -> bytes:
    with (
        Client(stack.mds_address, identity=identity) as client,
        client.open_volume(path, read_only=True, io_timeout=math.inf) as volume,
    ):
        return volume.pread(MIB, 0)


@pytest.mark.parametrize("plugin", PLUGINS)
def test_nbdkit_plugin_uses_its_identity(
    secured: SecuredStack, plugin: str, tmp_path: Path
) -> None:
    name = f"nbdkit-{plugin}"
    filled(secured, name)
    options = (f"mds={secured.mds_address}", f"volume={name}")
    assert "access denied" in nbdkit.refused(plugin, *options, "identity=none")
    assert "absent" in nbdkit.refused(plugin, *options, f"identity={tmp_path / 'absent'}")
    with Server(tmp_path, plugin, *options, f"identity={secured.user(name, write=[name])}") as up:
        handle = libnbd.connect(up.uri())
        handle.pwrite(b"new", 0)
        assert handle.pread(MIB, 0) == b"new" + DATA[3:]
        libnbd.close(handle)


def test_ublk_server_and_bench_use_their_identity(secured: SecuredStack) -> None:
    filled(secured, "device")
    where = {"mds": secured.mds_address, "owner": "copygate"}
    with pytest.raises(AccessError, match="access denied"):
        ublk_server.Server("device", identity="none", **where)
    identity = secured.user("device", read=["device"])
    figures = secured.copygate_json(
        "--identity", identity, "bench", "device", "--rw", "randread", "--runtime", "0.2"
    )
    assert figures["iops"] > 0


@pytest.mark.skipif(missing() is not None, reason=str(missing()))
def test_iscsi_gateway_serves_with_its_identity_and_renews_it(tmp_path: Path) -> None:
    with SecuredStack(tmp_path / "cluster", certificate_lifetime_s=LIFETIME_S) as stack:
        filled(stack, "lun")
        identity = Identity(stack.user("g1", ["gateway"]))
        with contextlib.closing(Iscsi(stack)) as iscsi:
            iscsi.daemon.argv += ["--identity", str(identity.directory)]
            iscsi.daemon.start()
            first = identity.read(fresh=True).certificate
            (portal,) = iscsi.export("lun")["portals"]
            wait_until(lambda: identity.read().certificate != first, "a renewal", interval=0.1)
            url, back = f"iscsi://{portal}/{PREFIX}:lun/1", tmp_path / "back"
            run("qemu-img", "dd", "-f", "raw", f"if={url}", f"of={back}", "bs=1M", "count=1")
            assert back.read_bytes() == DATA


def test_replication_needs_an_identity_of_the_destination(
    secured: SecuredStack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    filled(secured, "sent")
    port = free_port()  # --to expects gRPC on the next one
    ports = itertools.chain((port, port + 1), iter(free_port, None))
    monkeypatch.setattr("support.stack.free_port", lambda: next(ports))
    with SecuredStack(tmp_path) as second:
        command = ("replicate", "sent", "--to", second.mds_address)
        refused = secured.copygate(*command, status=None)
        assert refused.returncode != 0
        assert "--to-identity" in refused.stderr
        sent = secured.copygate_json(*command, "--to-identity", second.user("site1", ["gateway"]))
        assert read(second, second.admin, f"{sent['replica']}@{sent['state']}") == DATA


def read_source(port: int, source: int, identity: Path | None) -> bytes | None:
    """Asks the server of a lazy restore directly. None: it refuses."""
    context = identity and tls.client_context(Identity(identity))
    if context:
        context.check_hostname = False
    request = chunk_pb2.ChunkRequest(
        opType=chunk_pb2.CHUNK_OP_READ_SNAP, logicPoolId=0, copysetId=0, chunkId=0, size=4096
    )
    request.fileId = source

    async def call() -> bytes:
        async with BaiduClient(Endpoint(host="127.0.0.1", port=port), tls=context) as client:
            method = ("curve.chunkserver.ChunkService", "ReadChunkSnapshot")
            return bytes((await client.call(*method, request, chunk_pb2.ChunkResponse))[1])

    try:
        return asyncio.run(call())
    except CallError as error:
        if error.code != frame.ERPCAUTH:
            raise
        return None


def test_lazy_restore_serves_only_users_who_may_read_the_volume(
    secured: SecuredStack, tmp_path: Path
) -> None:
    filled(secured, "saved")
    reader = secured.user("reader", read=["again"])
    others = [None, secured.user("outsider", write=["saved"]), secured.user("watch", ["monitor"])]
    port = free_port()

    def while_data_is_missing() -> None:
        source = secured.session.run(lambda mds: get_parent_id(mds, "/again"))
        assert read(secured, reader, "again") == DATA
        assert read_source(port, source, reader) == DATA[:4096]
        assert [read_source(port, source, other) for other in others] == [None] * len(others)
        secured.users.disable("reader")
        wait_until(lambda: read_source(port, source, reader) is None, "a refusal", interval=0.2)

    options = {"lazy": True, "listen": f"127.0.0.1:{port}"}
    with copygate.connect(unix_socket(secured, secured.mds), identity="none") as local:
        backups = local.backups(tmp_path)
        Backups(secured.session, str(tmp_path)).create("saved")
        with pytest.raises(AccessError, match="needs an identity"):
            backups.restore("saved", "again", **options)
    Backups(secured.session, str(tmp_path)).restore(
        "saved", "again", on_ready=while_data_is_missing, **options
    )
    assert read(secured, secured.admin, "again") == DATA
    assert secured.users.get("reader").state == "disabled"
