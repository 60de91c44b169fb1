# SPDX-License-Identifier: BSD-3-Clause
"""NBD with pre-shared keys and with certificates of another authority."""

import contextlib
import os
import secrets
import signal
import socket
import ssl
import struct
from pathlib import Path

import pytest
from support import rawnbd
from support.cells import default_layout
from support.libnbd import connect, nbd
from support.nbd_tls import (
    DAY,
    OwnAuthority,
    audit_records,
    nbd_client_list,
    psk_uri,
    qemu_io,
    x509_uri,
)
from support.process import runs
from support.stack import Stack
from support.tools import same
from support.waiting import LIMIT_S, wait_until
from support.writer import Writer

from gateway.errors import AccessError
from gateway.nbd import protocol
from gateway.nbd.client import Connection
from gateway.nbd.relay import HANDSHAKES_MAX
from gateway.nbd.tls import Tls
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import raise_open_files
from gateway.rpc.tls import lenient

MIB = 1 << 20
FLAGS = struct.pack(">I", 3)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("store")) as stack:
        for name in ("keyed", "certified", "upgraded", "flooded"):
            stack.create_volume(name, "1G")
        yield stack


class Served:
    def __init__(self, store, volume, directory, *options):
        self.volume = volume
        self.audit = directory / "audit.log"
        options = (*map(str, options), "--audit-log", str(self.audit))
        gateway = store.gateway(volume, tcp=True, options=options)
        self.daemon, self.port = gateway.daemon, gateway.port
        self.endpoint = Endpoint("127.0.0.1", self.port)

    def await_refusal(self, **wanted):
        wait_until(lambda: audit_records(self.audit, event="refusal", **wanted), f"audit: {wanted}")

    def raw(self):
        link = socket.create_connection(("127.0.0.1", self.port), LIMIT_S)
        assert receive(link, 18).startswith(protocol.GREETING)
        return link


class Keyed(Served):
    def __init__(self, store, volume, directory):
        self.keys = directory / "server.psk"
        self.lines = {user: f"{user}:{secrets.token_hex(32)}\n" for user in ("alice", "bob")}
        self.client_keys = directory / "keys.psk"
        self.client_keys.write_text("".join(self.lines.values()))
        self.keys.write_text(self.client_keys.read_text(), encoding="utf-16", newline="\r\n")
        super().__init__(store, volume, directory, "--tls-psk", self.keys)

    def uri(self, user="alice"):
        return psk_uri(self.port, self.volume, user, self.client_keys)


@pytest.fixture(scope="module")
def keyed(store, tmp_path_factory):
    return Keyed(store, "keyed", tmp_path_factory.mktemp("keyed"))


@pytest.fixture(scope="module")
def certified(store, tmp_path_factory):
    directory, authority = tmp_path_factory.mktemp("certified"), OwnAuthority()
    own = authority.issue(directory / "server", "server", "gw")
    served = Served(store, "certified", directory, "--tls-certificates", own)
    served.authority, served.own = authority, own
    served.client = authority.issue(directory / "client", "client", "carol")
    return served


def receive(link, length):
    data = b""
    with contextlib.suppress(ConnectionResetError):
        while len(data) < length and (part := link.recv(length - len(data))):
            data += part
    return data


def ask(link, option, data=b""):
    link.sendall(rawnbd.option(option, data))
    _, _, kind, length = protocol.REPLY.unpack(receive(link, protocol.REPLY.size))
    receive(link, length)
    return kind


def relay_of(pid):
    def found():
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                is_child = f"PPid:\t{pid}\n" in (entry / "status").read_text()
                if is_child and b"nbd_relay" in (entry / "cmdline").read_bytes():
                    return int(entry.name)
        return None

    return wait_until(found, "a relay")


def python_tls(served, version=ssl.TLSVersion.TLSv1_3):
    context = lenient(ssl.create_default_context(cafile=served.client / "ca-cert.pem"))
    context.load_cert_chain(served.client / "client-cert.pem", served.client / "client-key.pem")
    context.maximum_version = version
    link = served.raw()
    link.sendall(FLAGS)
    assert ask(link, protocol.OPT_STARTTLS) == protocol.REP_ACK
    return context.wrap_socket(link, server_hostname="127.0.0.1")


def test_qemu_and_libnbd_exchange_data_with_pre_shared_keys(keyed):
    credentials = f"psk,dir={keyed.client_keys.parent},username=bob"
    qemu_io(keyed.port, "keyed", credentials, "write -P 0x5a 0 3M")
    handle = connect(keyed.uri())
    assert same(handle.pread(3 * MIB, 0), b"\x5a" * 3 * MIB)
    data = os.urandom(32 * MIB)
    handle.pwrite(data, 511)
    assert same(handle.pread(len(data), 511), data)
    handle.shutdown()
    assert audit_records(keyed.audit, action="NbdOpen", user="bob", volume="/keyed")


def test_qemu_libnbd_and_nbd_client_use_a_certificate_directory(certified):
    qemu_io(certified.port, "certified", f"x509,dir={certified.client}", "write -P 7 0 1M")
    handle = connect(x509_uri(certified.port, "", certified.client), block_status=True)
    assert same(handle.pread(MIB, 0), b"\7" * MIB)
    assert handle.can_meta_context(nbd.CONTEXT_BASE_ALLOCATION)
    handle.shutdown()
    assert nbd_client_list(certified.port, certified.client) == ["certified"]


@pytest.mark.parametrize("user", ["alice", "mallory"])
def test_wrong_key_is_refused(keyed, tmp_path, user):
    (tmp_path / "keys").write_text(f"{user}:{secrets.token_hex(32)}\n")
    with pytest.raises(nbd.Error):
        connect(psk_uri(keyed.port, "keyed", user, tmp_path / "keys"))
    keyed.await_refusal(user="", claimed=user)
    assert keyed.lines["alice"][6:-1] not in keyed.audit.read_text() + keyed.daemon.log.read_text()


@pytest.mark.parametrize(
    "fault", ["another authority", "expired", "revoked", "another purpose", "no certificate"]
)
def test_invalid_certificate_is_refused(certified, tmp_path, fault):
    issuer = OwnAuthority("Other") if fault == "another authority" else certified.authority
    left, purpose = -DAY if fault == "expired" else DAY, "server" if "purpose" in fault else None
    issuer.issue(tmp_path, "client", "dave", left=left, purpose=purpose)
    (tmp_path / "ca-cert.pem").write_bytes(certified.authority.pem)
    if fault == "revoked":
        certified.authority.revoke(tmp_path, certified.own)
    if fault == "no certificate":
        for file in tmp_path.glob("client-*"):
            file.unlink()
    else:
        tls = Tls("certificates", str(tmp_path), "client")
        with pytest.raises(AccessError, match="TLS"), Connection(certified.endpoint, tls) as own:
            own.info("certified")
    with pytest.raises(nbd.Error):
        connect(x509_uri(certified.port, "", tmp_path))
    certified.await_refusal(reason=fault)


def test_no_option_works_before_tls(keyed):
    with keyed.raw() as link:
        link.sendall(FLAGS)
        for option in (3, 6, 7, 8, 9, 10, 11, protocol.OPT_RECONNECT, protocol.OPT_READ_ONLY, 99):
            assert ask(link, option, rawnbd.text(b"keyed") + bytes(2)) == protocol.ERR_TLS_REQUIRED
        assert ask(link, protocol.OPT_STARTTLS, b"x") == protocol.ERR_INVALID
        link.sendall(rawnbd.option(protocol.OPT_EXPORT_NAME, b"keyed"))
        assert receive(link, 1) == b""
    keyed.await_refusal(reason="does not use TLS")
    with pytest.raises(AccessError, match="requires TLS"), Connection(keyed.endpoint) as own:
        own.info("keyed")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_bad_options_within_tls_are_answered(certified, version):
    with python_tls(certified, version) as link:
        assert ask(link, protocol.OPT_STARTTLS) == protocol.ERR_INVALID
        assert ask(link, protocol.OPT_READ_ONLY, b"\0") == protocol.ERR_UNSUPPORTED
        assert ask(link, protocol.OPT_GO, b"\0\0\0\x09short") == protocol.ERR_INVALID
        assert ask(link, protocol.OPT_GO, bytes(40_000)) == protocol.ERR_TOO_BIG
        link.sendall(rawnbd.option(protocol.OPT_EXPORT_NAME, b"") + rawnbd.request(0, 0, 512))
        assert struct.unpack(">QH", receive(link, 10))[0] == 1 << 30
        assert len(receive(link, 16 + 512)) == 16 + 512


def test_relay_releases_clients_that_vanish(certified):
    connect(x509_uri(certified.port, "", certified.client)).shutdown()
    threads = Path(f"/proc/{relay_of(certified.daemon.pid)}/task")
    for unread in (0, 8):
        with python_tls(certified) as link:
            link.sendall(rawnbd.option(protocol.OPT_EXPORT_NAME, b""))
            link.sendall(rawnbd.request(0, 0, 4 * MIB) * unread)
            receive(link, 10)
            assert len(list(threads.iterdir())) > 1
        wait_until(lambda: len(list(threads.iterdir())) == 1, "the end of the client's thread")


def test_unfinished_handshakes_are_bounded_and_closed(store, tmp_path):
    # After the flood, a shared server would omit the refusals of the next test from its audit log.
    keyed = Keyed(store, "flooded", tmp_path)
    raise_open_files()
    working = connect(keyed.uri())
    with contextlib.ExitStack() as stack:
        plain = rawnbd.Raw(store.gateway("certified").socket)
        stack.callback(plain.close)
        links = [stack.enter_context(keyed.raw()) for _ in range(1000)]
        for link in links[-100:]:
            link.sendall(FLAGS + rawnbd.option(protocol.OPT_STARTTLS) + b"\x16\x03\x01\x10\x00")
        descriptors = Path(f"/proc/{relay_of(keyed.daemon.pid)}/fd")
        assert len(list(descriptors.iterdir())) < HANDSHAKES_MAX + 30
        working.pwrite(b"still served", 0)
        assert connect(keyed.uri("bob")).pread(12, 0) == b"still served"
        for link in links:
            assert len(receive(link, 100)) < 100
        assert len(receive(plain.socket, 100)) < 100
    assert working.pread(12, 0) == b"still served"
    wait_until(lambda: audit_records(keyed.audit, event="suppressed"), "a count of refusals")


def test_client_of_attach_gets_a_plain_socket(keyed, certified):
    for served, tls in (
        (keyed, Tls("psk", str(keyed.client_keys), "client", "bob")),
        (certified, Tls("certificates", str(certified.client), "client")),
    ):
        with Connection(served.endpoint, tls) as connection:
            assert connection.go(served.volume).seen
            kernel = connection.socket.dup()
        with kernel:
            data = os.urandom(MIB)
            kernel.sendall(rawnbd.request(1, 0, MIB, data=data))
            assert receive(kernel, 16)[4:8] == bytes(4)
            kernel.sendall(rawnbd.request(0, 0, MIB) + rawnbd.request(2, 0, 0))
            assert same(receive(kernel, 2 * MIB)[16:], data)


def test_client_of_attach_verifies_the_server(store, certified):
    tls = Tls("certificates", str(certified.client), "client")
    with pytest.raises(AccessError, match="another host"):
        Connection(Endpoint("localhost", certified.port), tls)
    with pytest.raises(AccessError, match="does not offer TLS"):
        Connection(Endpoint(path=str(store.gateway("keyed").socket)), tls)


def test_upgrade_keeps_tls_clients_and_their_revocation(store, tmp_path):
    served = Keyed(store, "upgraded", tmp_path)
    command = ("nbd", "upgrade", "--listen", f"tcp:127.0.0.1:{served.port}")
    writer = Writer(served.uri(), default_layout(1 << 30), seed=1).start()
    writer.advance(50)
    bob = connect(served.uri("bob"))
    negotiating = nbd.NBD()
    negotiating.set_opt_mode(True)
    negotiating.set_uri_allow_local_file(True)
    negotiating.connect_uri(served.uri())
    pid, first_relay = served.daemon.pid, relay_of(served.daemon.pid)
    try:
        for _ in range(2):
            pid = int(store.copygate(*command).stdout.split()[1])
            writer.advance(50)
        negotiating.opt_go()
        negotiating.shutdown()

        served.keys.write_text("damaged")
        assert "not upgraded" in store.copygate(*command, status=5).stderr
        with pytest.raises(nbd.Error):
            connect(served.uri())
        writer.advance(50)

        served.keys.write_text(served.lines["alice"])
        served.await_refusal(action="NbdDisconnect", user="bob")
        with pytest.raises(nbd.Error):
            wait_until(lambda: not bob.pread(1, 0), "the end of the connection")
        stats = writer.stop()
        assert (stats.errors, stats.reconnects) == ([], 0)
        wait_until(lambda: not runs(first_relay), "the end of the old relay")

        os.kill(relay_of(pid), signal.SIGKILL)
        connect(served.uri()).shutdown()
        last_relay = relay_of(pid)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not runs(pid) and not runs(last_relay), "the end of the server")
    finally:
        served.daemon.kill()
