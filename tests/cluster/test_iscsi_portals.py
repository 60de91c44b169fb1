# SPDX-License-Identifier: BSD-3-Clause
"""Several targets at one portal."""

import base64
import contextlib
import os
import signal
import socket
import struct
import time
from pathlib import Path

import pytest
from support import scsi
from support.descriptors import any_readable
from support.iscsi import missing
from support.iscsi_login import (
    REFUSED,
    SECURITY,
    TO_OPERATIONAL,
    Login,
    chap,
    discovered,
    options,
)
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_port, runs
from support.raw_iscsi import LoginRefusedError, RawSession
from support.waiting import LIMIT_S, wait_until

from gateway.iscsi.gateway import target_folder
from gateway.iscsi.portals import WAITING_MAX

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

NOT_FOUND, TRY_AGAIN = 0x0203, 0x0301
FIRST, SECOND = ("initiator", "the-first-secret"), ("initiator", "a-second-secret")
GATE = ("gate", "gate-secret!")


@pytest.fixture
def portal(iscsi: Iscsi):
    """The portal of the targets "a" and "b". Each volume begins with its name."""
    shared = f"127.0.0.1:{free_port()}"
    iscsi.stack.create_volume("b", "1G")
    for name in "ab":
        iscsi.export(name, "--portal", shared)
        with RawSession(shared, f"{PREFIX}:{name}") as session:
            assert session.run(scsi.write16(0, 1), name.encode() * 512).status == scsi.GOOD
    return shared


def answer(portal, name):
    """The first byte of a target's disk, or the status of the refused login."""
    try:
        with RawSession(portal, f"{PREFIX}:{name}", isid=2) as session:
            return session.run(scsi.read16(0, 1), in_length=512).data[:1].decode()
    except LoginRefusedError as error:
        return error.status
    except ConnectionRefusedError:
        return None


def tgtd_of(iscsi, name):
    return int((target_folder(iscsi.folder, f"{PREFIX}:{name}") / "tgtd.pid").read_text())


def sockets_of(pid):
    found = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            found.add(str(descriptor.readlink()))
    return {one for one in found if one.startswith("socket:")}


@contextlib.contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def connect(portal, source="127.0.0.1"):
    return socket.create_connection(portal.split(":"), LIMIT_S, (source, 0))


def is_closed(connection):
    if not any_readable([connection], 0):
        return False
    with contextlib.suppress(ConnectionResetError):
        return not connection.recv(1)
    return True


def test_each_login_reaches_its_target_and_needs_the_gateway_no_longer(iscsi: Iscsi, portal):
    assert [answer(portal, name) for name in "abBc"] == ["a", "b", "b", NOT_FOUND]
    wait_until(lambda: f"at this portal: {PREFIX}:c" in iscsi.command("sessions").stdout)
    assert discovered(portal) == ["a", "b"]
    assert len(iscsi.tgtds()) == 2
    with RawSession(portal, f"{PREFIX}:b") as session:
        with stopped(iscsi.daemon.pid):
            assert session.run(scsi.read16(0, 1), in_length=512).data == b"b" * 512
        iscsi.command("unexport", "a")
        assert [answer(portal, name) for name in "ab"] == [NOT_FOUND, "b"]
        assert session.run(scsi.read16(0, 1), in_length=512).data == b"b" * 512
    iscsi.command("unexport", "b")
    assert answer(portal, "b") is None


def test_target_that_is_down_or_stuck_affects_no_other(iscsi: Iscsi, portal):
    with stopped(tgtd := tgtd_of(iscsi, "a")), contextlib.ExitStack() as stack:
        for _ in range(20):  # more than the queue of a datagram socket may hold
            stack.enter_context(Login(portal, f"{PREFIX}:a")).send(SECURITY)
        assert answer(portal, "b") == "b"
        assert discovered(portal) == ["a", "b"]
        os.kill(tgtd, signal.SIGKILL)
    seen = set()

    def is_back():
        with contextlib.suppress(ConnectionError):  # the login was queued when it died
            seen.add(answer(portal, "a"))
        assert answer(portal, "b") == "b"
        return "a" in seen

    wait_until(is_back, interval=0.005)
    for _ in range(6):  # a stalled test misses the gap, and each kill doubles the restart's pause
        if seen != {"a"}:
            break
        seen.clear()
        os.kill(tgtd := tgtd_of(iscsi, "a"), signal.SIGKILL)
        wait_until(lambda pid=tgtd: not runs(pid), "the end of tgtd")
        wait_until(is_back, interval=0.005)
    assert seen == {TRY_AGAIN, "a"}


@pytest.mark.usefixtures("frequent_checks")
def test_hung_tgtd_is_reported_and_replaced(iscsi: Iscsi, portal):
    def reported():
        (export, _) = iscsi.stack.copygate_json("iscsi", "list")["exports"]
        return export["gateways"][0]

    with stopped(tgtd := tgtd_of(iscsi, "a")):
        wait_until(lambda: reported()["reason"] == "tgtd does not respond", interval=0.5)
        assert (reported()["state"], reported()["luns"]) == ("not served", [])
        wait_until(lambda: not runs(tgtd), interval=0.5)
    wait_until(lambda: answer(portal, "a") == "a", interval=0.2)


def test_wildcard_shares_its_port_but_does_not_expose_other_targets(iscsi: Iscsi, portal):
    port = portal.split(":")[1]
    other, initiator = f"127.0.0.2:{port}", "iqn.2026-11.test:raw"
    wildcard = "--portal", f"0.0.0.0:{port}", "--allow-remote", "--acl", initiator
    with socket.create_server(("127.0.0.3", int(port))):
        assert "another program" in iscsi.command("export", "b", *wildcard, status=None).stderr
        assert "in use" in iscsi.command("export", "b", *wildcard, "--force", status=1).stdout
        wait_until(lambda: answer(portal, "a") == "a")
    wait_until(lambda: answer(other, "b") == "b")
    assert [answer(portal, "a"), answer(portal, "b")] == ["a", "b"]
    assert answer(other, "a") == NOT_FOUND
    iscsi.command("unexport", "b")
    assert [answer(portal, "a"), answer(other, "a")] == ["a", None]


def test_exports_without_a_portal_keep_a_port_of_their_own(iscsi: Iscsi):
    iscsi.daemon.stop()  # nothing listens at the default ports
    iscsi.stack.create_volume("b", "1G")
    for name in "ab":
        iscsi.export_as_is(name)
    found = [iscsi.exports()[name]["gateways"][0]["portals"] for name in "ab"]
    assert found == [["127.0.0.1:3260"], ["127.0.0.1:3261"]]


def test_silent_and_malformed_logins_are_bounded_and_delay_no_other(iscsi: Iscsi, portal):
    before = len(sockets_of(iscsi.daemon.pid))
    header = struct.pack(">BBxxI40x", 0x43, SECURITY, 100)
    with contextlib.ExitStack() as stack:
        patient = stack.enter_context(Login(portal, f"{PREFIX}:b"))
        silent = [
            stack.enter_context(connect(portal, "127.0.0.9")) for _ in range(WAITING_MAX + 50)
        ]
        for connection, sent in zip(silent[-3:], (b"C", header, header + b"x"), strict=True):
            connection.sendall(sent)
        for wrong in (b"GET / HTTP/1.1\r\n" * 4, header[:4] + b"\0\xff\xff\xff" + header[8:]):
            connection = stack.enter_context(connect(portal))
            connection.sendall(wrong)
            wait_until(lambda connection=connection: is_closed(connection))
        assert answer(portal, "a") == "a"
        assert all(map(is_closed, silent[:50]))
        assert not any(map(is_closed, silent[-100:]))
        assert len(sockets_of(iscsi.daemon.pid)) < before + WAITING_MAX + 10
        patient.step(TO_OPERATIONAL, AuthMethod="None")
        assert patient.status == 0


def test_logins_that_stop_halfway_are_bounded(iscsi: Iscsi, portal):
    with RawSession(portal, f"{PREFIX}:a") as session, contextlib.ExitStack() as stack:
        halfway = [stack.enter_context(Login(portal, f"{PREFIX}:a"))]
        for _ in range(WAITING_MAX + 20):
            halfway[-1].step(TO_OPERATIONAL, AuthMethod="None")
            halfway.append(stack.enter_context(Login(portal, f"{PREFIX}:a")))
        wait_until(lambda: all(is_closed(login.socket) for login in halfway[:20]))
        assert answer(portal, "a") == "a"
        assert session.run(scsi.read16(0, 1), in_length=512).data == b"a" * 512


def test_login_that_arrives_in_pieces(portal):
    text = f"InitiatorName=iqn.2026-11.test:x\0TargetName={PREFIX}:b\0AuthMethod=None\0".encode()
    pdu = struct.pack(">BBxxIHI34x", 0x43, TO_OPERATIONAL, len(text), 0x4000, 1) + text
    pdu += bytes(-len(text) % 4)
    with connect(portal) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for start in range(0, len(pdu), 17):
            connection.sendall(pdu[start : start + 17])
            time.sleep(0.01)
        response = connection.recv(48, socket.MSG_WAITALL)
    assert (response[:2], response[36:38]) == (bytes([0x23, TO_OPERATIONAL]), bytes(2))


def test_each_target_keeps_its_secret_and_discovery_takes_any(iscsi: Iscsi, portal, tmp_path):
    iscsi.export_as_is("a", *options(tmp_path, FIRST), "--discovery-chap")
    iscsi.export_as_is("b", *options(tmp_path, SECOND), *options(tmp_path, GATE, "--mutual-chap"))

    def status(account, name=None, **more):
        with Login(portal, name and f"{PREFIX}:{name}") as login:
            login.respond(login.challenge(), account, **more)
            return login.status

    assert [status(FIRST, name) for name in ("a", "b", None)] == [0, REFUSED, 0]
    assert [status(SECOND, name) for name in ("a", "b", None)] == [REFUSED, 0, 0]
    assert status((FIRST[0], "a-third-secret")) == REFUSED
    own = "0x" + "5a" * 16
    assert status(FIRST, CHAP_I="9", CHAP_C=own) == REFUSED  # "a" has no mutual account
    for wrong in ({"CHAP_I": "256"}, {"CHAP_I": "x"}, {"CHAP_C": "0xzz"}, {"CHAP_C": "0b\u00e9"}):
        assert status(SECOND, **{"CHAP_I": "9", "CHAP_C": own} | wrong) == REFUSED
    with Login(portal) as login:
        challenge = login.challenge()
        login.respond(challenge, SECOND, CHAP_I="9", CHAP_C=challenge["CHAP_C"])
        assert login.status == REFUSED
    with Login(portal) as login:  # it checks the target before it asks for the next stage
        challenge = login.challenge()
        response = bytes.fromhex(chap(int(challenge["CHAP_I"]), SECOND[1], challenge["CHAP_C"])[2:])
        keys = {"CHAP_N": SECOND[0], "CHAP_R": f"0b{base64.b64encode(response).decode()}"}
        found = login.step(SECURITY, **keys, CHAP_I="0x9", CHAP_C=own)
        assert (login.flags, found) == (0, {"CHAP_N": GATE[0], "CHAP_R": chap(9, GATE[1], own)})
        assert login.step(TO_OPERATIONAL) == {}
        assert "TargetName" in login.targets()
        assert login.status_numbers == list(range(6))

    assert discovered(portal) == ["b"]
    assert discovered(portal, FIRST) == ["a", "b"]  # libiscsi offers None as well
    iscsi.export_as_is("b", "--discovery-chap")
    with Login(portal) as login:
        login.step(TO_OPERATIONAL, AuthMethod="None")
        assert login.status == REFUSED
    assert discovered(portal, FIRST) == ["a", "b"]


def test_export_as_before_keeps_its_portal_and_access_under_a_new_name(iscsi: Iscsi, portal):
    iscsi.export_as_is("a", "--acl", "iqn.2026-11.test:raw")
    iscsi.command("unexport", "a")
    iscsi.command("export", "a", "--as-before", "--iqn", f"{PREFIX}:new")
    assert [answer(portal, name) for name in ("a", "new")] == [NOT_FOUND, "a"]
    assert iscsi.exports()["a"]["acl"] == ["iqn.2026-11.test:raw"]
