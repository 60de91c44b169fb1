# SPDX-License-Identifier: BSD-3-Clause
"""NBD clients with cluster identities get the access that the MDS grants them."""

from datetime import UTC, datetime, timedelta

import pytest
from support.libnbd import connect, nbd
from support.nbd_tls import audit_records, nbd_client_list, qemu_io, x509_uri
from support.pki import Authority
from support.process import runs, says
from support.secured import SecuredStack
from support.stack import hanging
from support.waiting import wait_until

from gateway.api.volumes import Volumes
from gateway.errors import AccessError
from gateway.nbd.client import Connection
from gateway.nbd.tls import Tls
from gateway.rpc.endpoint import Endpoint
from gateway.security.identity import Identity
from gateway.volumes import snapshots

VOLUMES = ["golden", "mine", "mine2", "secret", "team/a"]
LIFETIME_S = 8


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with SecuredStack(tmp_path_factory.mktemp("cluster")) as stack:
        Volumes(stack.session).create_directory("/team")
        for name in VOLUMES:
            Volumes(stack.session).create(name, 1 << 30)
        for name in ("mine", "secret"):
            snapshots.create(stack.session, f"{name}@monday")
        stack.audit = stack.folder / "nbd-audit.log"
        stack.server = serve_all(stack, "--default", "secret", "--audit-log", str(stack.audit))
        stack.port = stack.server.port
        stack.alice = stack.user("alice", read=["golden"], write=["mine", "team"])
        yield stack


def serve_all(stack, *options):
    gateway = stack.gateway_daemon("ALL", tcp=True, options=("--tls", *options))
    gateway.daemon.argv.remove("ALL")
    gateway.daemon.start()
    return gateway


def negotiating(stack, identity):
    handle = nbd.NBD()
    handle.set_opt_mode(True)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(x509_uri(stack.port, "", identity))
    handle.set_strict_mode(0)
    return handle


def assert_read_only(handle):
    assert handle.is_read_only()
    for change in (
        lambda: handle.pwrite(b"x" * 512, 0),
        lambda: handle.zero(4096, 0),
        lambda: handle.trim(4096, 0),
    ):
        with pytest.raises(nbd.Error, match="EPERM"):
            change()


def await_disconnection(handle):
    with pytest.raises(nbd.Error):
        wait_until(lambda: not handle.pread(1, 0), "the end of the connection")
    assert not handle.aio_is_ready()


def test_client_lists_only_its_scope(stack):
    assert sorted(nbd_client_list(stack.port, stack.alice)) == ["golden", "mine", "team/a"]
    assert sorted(nbd_client_list(stack.port, stack.admin)) == VOLUMES


def test_client_uses_its_scope_with_qemu_and_libnbd(stack):
    qemu_io(stack.port, "team/a", f"x509,dir={stack.alice}", "write -P 9 0 1M", "read -P 9 0 1M")
    assert connect(x509_uri(stack.port, "team/a", stack.alice)).pread(2, 0) == b"\t\t"
    assert connect(x509_uri(stack.port, "mine@monday", stack.alice)).pread(2, 0) == bytes(2)


@pytest.mark.parametrize(
    "name", ["secret", "", "//secret", "mine2", "team/../secret", "secret@monday", "missing"]
)
def test_export_outside_the_scope_is_refused(stack, name):
    handle = negotiating(stack, stack.alice)
    handle.set_export_name(name)
    for option in (handle.opt_go, lambda: handle.opt_list_meta_context(lambda _: 0)):
        with pytest.raises(nbd.Error):
            option()
    path = "/" + (name.lstrip("/") or "secret")
    assert audit_records(stack.audit, event="refusal", user="alice", volume=path)


def test_read_access_is_enforced_beside_a_writer_and_after_an_upgrade(stack):
    gateway = serve_all(stack)
    try:
        writer = connect(x509_uri(gateway.port, "golden", stack.admin))
        writer.pwrite(b"kept", 0)
        reader = connect(x509_uri(gateway.port, "golden", stack.alice))
        assert_read_only(reader)
        stack.copygate("nbd", "upgrade", "--listen", f"tcp:127.0.0.1:{gateway.port}")
        wait_until(lambda: not runs(gateway.daemon.pid), "the end of the old server")
        assert_read_only(reader)
        writer.pwrite(b"!", 4)
        assert reader.pread(5, 0) == b"kept!"
    finally:
        gateway.daemon.kill()


def test_access_follows_the_export_that_is_opened(stack):
    for queried, opened in (("mine", "golden"), ("golden", "mine")):
        handle = negotiating(stack, stack.alice)
        handle.set_export_name(queried)
        handle.opt_info()
        handle.set_export_name(opened)
        handle.opt_go()
        assert handle.is_read_only() == (opened == "golden")
        handle.shutdown()


def test_client_of_attach_uses_a_cluster_identity(stack):
    tls = Tls("cluster", str(stack.alice), "client")
    with Connection(Endpoint("127.0.0.1", stack.port), tls) as connection:
        with pytest.raises(AccessError, match="alice has no access to volume secret"):
            connection.go("secret")
        assert connection.go("mine").size == 1 << 30


def test_identity_without_access_to_volumes_is_refused(stack, tmp_path):
    foreign = Authority().identity(tmp_path / "foreign", "admin", ["admin"]).directory
    (foreign / "ca-cert.pem").write_bytes((stack.admin / "ca-cert.pem").read_bytes())
    for identity, reason in (
        (foreign, "another authority"),
        (stack.user("watcher", ["monitor"]), "no role"),
    ):
        with pytest.raises(nbd.Error):
            connect(x509_uri(stack.port, "mine", identity))
        wait_until(lambda reason=reason: audit_records(stack.audit, reason=reason), reason)


def test_revoked_access_ends_open_connections(stack):
    users = {name: stack.user(name, write=["mine2"]) for name in ("disabled", "demoted", "kept")}
    handles = {name: connect(x509_uri(stack.port, "mine2", path)) for name, path in users.items()}
    stack.users.disable("disabled")
    stack.users.change("demoted", read=["mine2"])
    stack.users.change("kept", read=["golden"])
    for name in ("disabled", "demoted"):
        await_disconnection(handles[name])
        assert audit_records(stack.audit, action="NbdDisconnect", user=name)
    handles["kept"].pwrite(b"x", 0)
    assert_read_only(connect(x509_uri(stack.port, "mine2", users["demoted"])))
    refused = qemu_io(stack.port, "mine2", f"x509,dir={users['disabled']}", "read 0 1", status=1)
    assert "user disabled is disabled" in refused.stderr


def test_open_connections_outlast_an_unreachable_mds(stack):
    handle = connect(x509_uri(stack.port, "mine", stack.alice))
    handle.pwrite(b"before", 0)
    with hanging(stack.mds):
        wait_until(lambda: says(stack.server.daemon.log, "cannot check the access"), "a warning")
        assert handle.pread(6, 0) == b"before"


def test_server_renews_its_certificate(tmp_path):
    with SecuredStack(tmp_path, certificate_lifetime_s=LIFETIME_S) as stack:
        stack.create_volume("disk", "1G")
        gateway = stack.gateway("disk", tcp=True, options=["--tls"])
        own = Identity(stack.identities / gateway.daemon.name)
        first = own.principal.expires
        old = connect(x509_uri(gateway.port, "disk", stack.admin))
        wait_until(lambda: datetime.now(UTC) > first + timedelta(seconds=1), "the first expiry")
        old.pwrite(b"renewed", 0)
        assert connect(x509_uri(gateway.port, "disk", stack.admin)).pread(7, 0) == b"renewed"
