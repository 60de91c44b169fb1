# SPDX-License-Identifier: BSD-3-Clause
"""Before a session: what initiators are told that ask for targets, and whose login is refused."""

import json
import re
import socket
import struct
from collections.abc import Callable
from pathlib import Path

import pytest
from support.iscsi import missing
from support.iscsi_service import PREFIX, Iscsi, reaches, secret_file
from support.process import free_port
from support.tools import run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))


def test_every_portal_tells_of_all_targets(iscsi: Iscsi) -> None:
    """Those of this gateway and of others, and each initiator what it may log in to."""
    iscsi.stack.create_volume("b", "1G")
    (first,) = iscsi.export("a")["portals"]
    (second,) = iscsi.export("b", "--acl", "iqn.2026-11.test:x")["portals"]

    def told(portal: str, who: str) -> dict[str, str]:
        shown = run("iscsi-ls", "-i", f"iqn.2026-11.test:{who}", f"iscsi://{portal}").stdout
        return dict(re.findall(r"Target:\S*:(\w+) Portal:(\S+),1$", shown, re.MULTILINE))

    assert told(first, "x") == told(second, "x") == {"a": first, "b": second}
    assert told(first, "y") == told(second, "y") == {"a": first}
    iscsi.command("unexport", "a")
    assert told(second, "x") == {"b": second}


def test_portal_on_all_ipv6_addresses_also_serves_ipv4(iscsi: Iscsi) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    port = free_port()
    iscsi.stack.create_volume("b", "1G")
    iscsi.export("b", "--portal", f"127.0.0.1:{port}")
    iscsi.export("a", "--portal", f"[::]:{port}", "--allow-remote", "--acl", "iqn.2026-11.test:x")
    for portal in (f"127.0.0.1:{port}", f"127.0.0.2:{port}", f"[::1]:{port}"):
        assert reaches(portal)
        assert reaches(portal, "b") == portal.startswith("127.0.0.1")
        shown = run("iscsi-ls", "-i", "iqn.2026-11.test:x", f"iscsi://{portal}").stdout
        assert f"{PREFIX}:a Portal:{portal},1" in shown
    iscsi.command("unexport", "a")
    assert reaches(f"127.0.0.1:{port}", "b")


def test_a_long_list_of_targets_is_told_in_parts(iscsi: Iscsi) -> None:
    """open-iscsi takes 32 KiB at once; one that says nothing takes 8."""
    (portal,) = iscsi.export("a")["portals"]
    targets = [f"iqn.2026-11.test:{n}-{'x' * 190}" for n in range(100)]
    listing = "".join(f"target {name}\nportal 192.0.2.1:3260,1\n" for name in targets)
    (iscsi.folder / "targets").write_text(listing)
    pairs, parts = send_targets(portal)
    assert [value for key, value in pairs if key == "TargetName"] == targets
    assert parts > 2


def test_each_gateway_is_a_portal_group(iscsi: Iscsi, gateways: Callable[..., Iscsi]) -> None:
    """One question shows all portals with the group of their gateway, which its logins confirm."""
    other = gateways("g2")
    other.daemon.start()
    (portal,) = iscsi.export("a", "--group", "5")["portals"]
    # Of another machine, as it seems; here it cannot be served.
    remote = ("--portal", "192.0.2.7:3260", "--allow-remote", "--anyone", "--force")
    other.export("a", "--group", "700", *remote, status=None)
    expected = {portal: "5", "192.0.2.7:3260": "700"}

    def told() -> dict[str, str]:
        shown = run("iscsi-ls", f"iscsi://{portal}").stdout
        return dict(re.findall(r"Portal:(\S+),(\d+)$", shown, re.MULTILINE))

    wait_until(lambda: told() == expected, "the other gateway's portal")
    with socket.create_connection(portal.split(":"), timeout=LIMIT_S) as connection:
        keys = f"TargetName={PREFIX}:a\0SessionType=Normal\0"
        assert "TargetPortalGroupTag=5" in login(connection, keys)
    assert reaches(portal)


def login(connection: socket.socket, keys: str) -> list[str]:
    """Logs in at once; returns the pairs of the answer."""
    names = f"InitiatorName=iqn.2026-11.test:x\0AuthMethod=None\0{keys}"
    answer, data = exchange(connection, 0x43, 0x87, 0, names)
    assert (answer[0], answer[36:38]) == (0x23, b"\0\0")
    return data.decode().split("\0")


def exchange(
    connection: socket.socket, opcode: int, flags: int, tag: int, text: str
) -> tuple[bytes, bytes]:
    """Sends a PDU of text; returns header and data of the answer."""
    data = text.encode()
    lun = bytes(8) if opcode != 0x43 else bytes.fromhex("80000000000100") + b"\0"
    head = struct.pack(">BBxxI8sII", opcode, flags, len(data), lun, 7, tag).ljust(48, b"\0")
    connection.sendall(head + data + bytes(-len(data) % 4))
    answer = read_exactly(connection, 48)
    length = int.from_bytes(answer[5:8], "big")
    return answer, read_exactly(connection, length + -length % 4)[:length]


def send_targets(portal: str) -> tuple[list[list[str]], int]:
    """Asks for all targets as an initiator that declares no length. Returns the answer's pairs and
    the number of PDUs."""
    with socket.create_connection(portal.split(":"), timeout=LIMIT_S) as connection:
        login(connection, "SessionType=Discovery\0")
        whole, parts, tag, text = b"", 0, 0xFFFFFFFF, "SendTargets=All\0"
        while parts == 0 or tag != 0xFFFFFFFF:
            answer, data = exchange(connection, 0x44, 0x80, tag, text)
            assert answer[0] == 0x24
            assert len(data) <= 8192
            (tag,) = struct.unpack(">I", answer[20:24])
            whole, parts, text = whole + data, parts + 1, ""
    return [pair.split("=") for pair in whole.decode().split("\0") if pair], parts


def read_exactly(connection: socket.socket, length: int) -> bytes:
    data = b""
    while len(data) < length:
        piece = connection.recv(length - len(data))
        assert piece, "the connection was closed"
        data += piece
    return data


def test_a_refused_login_is_seen(iscsi: Iscsi, tmp_path: Path) -> None:
    """In the log and among the sessions: who, from where, and why."""
    (portal,) = iscsi.export(
        "a", "--chap", "alice", "--chap-secret-file", secret_file(tmp_path, "secret-of-alice")
    )["portals"]
    assert not reaches(portal, login="alice%wrong-of-alice@", who="guesser")
    wait_until(lambda: "test:guesser" in iscsi.log.read_text(), "the line")
    (refused,) = json.loads(iscsi.command("sessions", "--json").stdout)["refused"]
    assert refused["initiator"] == "iqn.2026-11.test:guesser"
    assert refused["address"] == "127.0.0.1"
    assert "CHAP" in refused["reason"]
    assert "test:guesser" in iscsi.command("sessions").stdout
