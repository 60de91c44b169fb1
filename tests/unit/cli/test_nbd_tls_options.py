# SPDX-License-Identifier: BSD-3-Clause
"""The TLS options of NBD servers and of attach, and their files."""

import pytest
from support.nbd_tls import OwnAuthority
from support.pki import Authority

from gateway.attach import launch, notes
from gateway.attach.device import Device
from gateway.attach.request import Request
from gateway.base.session import Session
from gateway.cli.app import App
from gateway.cli.main import cli
from gateway.errors import BusyError, ConfigError, InvalidArgumentError
from gateway.nbd.tls import Tls, read_keys
from gateway.rpc.endpoint import Endpoint

KEY = "0123456789abcdeF" * 2
NO_IDENTITY = Session(identity="none")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_key_file_is_read_in_any_encoding(tmp_path, encoding):
    text = f"alice:{KEY}\r\n\r\n zoë : {KEY}\t\r\n#613a62:{KEY}"
    (tmp_path / "keys").write_bytes(text.encode(encoding))
    keys = read_keys(str(tmp_path / "keys"))
    assert keys == dict.fromkeys(["alice", "zoë", "a:b"], bytes.fromhex(KEY))


@pytest.mark.parametrize(
    "line",
    [KEY, f":{KEY}", "b:", f"b:{KEY}0", f"b:{KEY}zz", "b:0011", f"a:{KEY}", f"#b:{KEY}",
     f"b:{KEY * 40}", f"{'b' * 200}:{KEY}"],
)  # fmt: skip
def test_invalid_key_is_reported_by_line_without_its_text(tmp_path, line):
    (tmp_path / "keys").write_text(f"a:{KEY}\n{line}\n")
    with pytest.raises(ConfigError, match="line: 2") as raised:
        read_keys(str(tmp_path / "keys"))
    assert KEY not in str(raised.value)


def test_unusable_key_options_are_refused(tmp_path):
    keys = tmp_path / "keys"
    keys.write_text("\n")
    with pytest.raises(ConfigError, match="no key"):
        Tls.chosen(NO_IDENTITY, False, None, keys)
    keys.write_text(f"a:{KEY}\nb:{KEY}\n")
    with pytest.raises(ConfigError, match="several users"):
        Tls.chosen(NO_IDENTITY, False, None, keys, side="client")
    with pytest.raises(ConfigError, match="no user c"):
        Tls.chosen(NO_IDENTITY, False, None, keys, side="client", user="c")
    with pytest.raises(InvalidArgumentError, match="only one"):
        Tls.chosen(NO_IDENTITY, True, None, keys)
    with pytest.raises(InvalidArgumentError, match="built-in"):
        Tls.chosen(NO_IDENTITY, False, None, keys, plugin="c")


@pytest.mark.parametrize("name", ["ca-cert", "ca-crl", "server-cert", "server-key"])
@pytest.mark.parametrize("text", ["", "garbage"])
def test_damaged_certificate_directory_is_refused(tmp_path, name, text):
    OwnAuthority().issue(tmp_path, "server", "gw")
    assert Tls.chosen(NO_IDENTITY, False, tmp_path, None)
    (tmp_path / f"{name}.pem").write_text(text)
    with pytest.raises(ConfigError, match="cannot load"):
        Tls.chosen(NO_IDENTITY, False, tmp_path, None)


def test_cluster_identity_serves_only_with_its_checks(tmp_path):
    authority = Authority()
    gateway = authority.identity(tmp_path / "gw", "gw", ["gateway"]).directory
    client = authority.identity(tmp_path / "alice", "alice", ["client"]).directory
    with pytest.raises(ConfigError, match="holds a cluster identity"):
        Tls.chosen(NO_IDENTITY, False, gateway, None)
    with pytest.raises(ConfigError, match="role gateway"):
        Tls.chosen(Session(identity=str(client)), True, None, None)
    with pytest.raises(ConfigError, match="requires a cluster identity"):
        Tls.chosen(NO_IDENTITY, True, None, None)


def test_supervisor_of_a_device_receives_the_tls_options(tmp_path, monkeypatch):
    (tmp_path / "keys").write_text(f"a:{KEY}\nb:{KEY}\n")
    identity = Authority().identity(tmp_path / "alice", "alice", ["client"])
    own = OwnAuthority().issue(tmp_path / "own", "client", "carol")
    received = []
    monkeypatch.setattr("gateway.cli.attach.run", lambda _app, request, _: received.append(request))
    server = Endpoint("127.0.0.1", 10809)
    for tls in (
        Tls("psk", str(tmp_path / "keys"), "client", "b"),
        Tls("certificates", str(own), "client"),
        Tls("cluster", str(identity.directory), "client"),
    ):
        request = Request.checked("vol", server=str(server), tls=tls)
        command = launch.nbd_command(request, server, Session(f"unix:{tmp_path}/mds"))
        cli.main(command.arguments[4:], standalone_mode=False, obj=App())
        assert received.pop() == request
        with pytest.raises(InvalidArgumentError, match="--server"):
            Request.checked("vol", by="ublk", tls=tls)


def test_attached_device_does_not_change_between_plain_and_tls(tmp_path, monkeypatch):
    monkeypatch.setattr(notes, "FOLDER", tmp_path)
    monkeypatch.setattr(
        "gateway.attach.request.find", lambda name: Device("nbd0", name, 512, False)
    )
    tls, server = Tls("psk", "/keys", "client"), "tcp:127.0.0.1:10809"
    with pytest.raises(BusyError, match="without TLS"):
        Request.checked("vol", server=server, tls=tls)
    notes.note_encryption(notes.make_folder_of("vol"), encrypted=True)
    assert Request.checked("vol", server=server, tls=tls).for_nbd().tls == tls
    with pytest.raises(InvalidArgumentError, match="attached with TLS"):
        Request.checked("vol", server=server)
