# SPDX-License-Identifier: BSD-3-Clause
"""The IO core with an identity, against a secured cluster of real processes."""

import contextlib
import io
import math
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support.pki import Authority
from support.relay import Relay
from support.secured import SecuredStack, unix_socket
from support.stack import Stack
from support.waiting import wait_until

from gateway.api.images import Images
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.core import Client, Volume
from gateway.errors import AccessError, BusyError, ConfigError
from gateway.volumes import namespace

MIB = 1 << 20
MARK = b"a recognisable pattern of 32 B.."
PATTERN = MARK * (MIB // len(MARK))


@contextlib.contextmanager
def captured(stack: Stack) -> Iterator[list[bytearray]]:
    """Runs the stack with a recording relay between clients and its chunkserver."""
    relay = Relay(stack.chunkserver_port)
    relay.capture = []
    address = f"127.0.0.1:{wait(relay.start()).port}"
    stack.chunkserver.argv += ["--advertise", address]
    with socket.socket(socket.AF_UNIX) as shortcut:
        shortcut.bind(f"\0copygate-rpc/{address}")  # the name is taken, so clients use TCP
        try:
            with stack:
                yield relay.capture
        finally:
            wait(relay.close())


@pytest.fixture(scope="module")
def relayed(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[SecuredStack, list[bytearray]]]:
    stack = SecuredStack(tmp_path_factory.mktemp("secured"))
    with captured(stack) as capture:
        yield stack, capture


@pytest.fixture
def secured(relayed: tuple[SecuredStack, list[bytearray]]) -> SecuredStack:
    return relayed[0]


def writer(stack: SecuredStack, name: str) -> Path:
    """Creates a volume, and a user of the same name who may write it."""
    Volumes(stack.session).create(name, 1 << 30)
    return stack.user(name, write=[name])


@contextlib.contextmanager
def opened(stack: Stack, identity: Path | str, path: str, **options: bool) -> Iterator[Volume]:
    """IO has no deadline, so an error cannot be a time-out."""
    with (
        Client(stack.mds_address, identity=identity) as client,
        client.open_volume(path, io_timeout=math.inf, **options) as volume,
    ):
        yield volume


def is_denied(operation: Callable[[], object]) -> bool:
    try:
        operation()
    except AccessError:
        return True
    return False


def test_capture_lacks_the_pattern_on_a_secured_cluster(
    relayed: tuple[SecuredStack, list[bytearray]],
) -> None:
    stack, capture = relayed
    before = sum(map(len, capture))
    with opened(stack, writer(stack, "secret"), "secret") as volume:
        volume.pwrite(PATTERN, 0)
        for _ in range(3):
            assert volume.pread(MIB, 0) == PATTERN
        assert volume.stats().local_reads == 0
    assert sum(map(len, capture)) - before > 4 * MIB
    assert not any(MARK in stream for stream in capture)


def test_open_cluster_shows_the_pattern_and_needs_the_identity_none(
    secured: SecuredStack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Like CurveBS, an open cluster does not speak TLS. A default identity must not fall back."""
    monkeypatch.setenv("COPYGATE_IDENTITY", str(secured.admin))
    stack = Stack(tmp_path, env={"COPYGATE_IDENTITY": "none"})
    monkeypatch.setattr(stack, "wait_for_leaders", lambda: None)
    with captured(stack) as capture:
        stack.create_volume("disk", "1G")
        with Client(stack.mds_address) as client, pytest.raises(AccessError, match='"none"'):
            client.open_volume("disk")
        with opened(stack, "none", "disk") as volume:
            volume.pwrite(PATTERN, 0)
        assert any(PATTERN in stream for stream in capture)


def test_reader_exports_only_a_volume_without_a_writer(secured: SecuredStack) -> None:
    own, image = writer(secured, "exported"), io.BytesIO()
    reader = secured.user("reader", read=["exported"])
    with Session(secured.mds_address, secured.session.grpc_address, identity=reader) as session:
        with opened(secured, own, "exported") as volume:
            volume.pwrite(PATTERN, 0)
            with pytest.raises(BusyError, match="in use"):
                Images(session).export_image("exported", image, format="qcow2")
        assert Images(session).export_image("exported", image, format="qcow2").data_bytes == MIB


def test_open_fails_with_the_reason_when_the_identity_is_unsuitable(
    secured: SecuredStack, tmp_path: Path
) -> None:
    own = writer(secured, "own")
    Volumes(secured.session).create("other", 1 << 30)
    foreign = Authority().identity(tmp_path / "foreign", "admin", ["admin"]).directory
    for identity, reason in (("none", "identity|TLS"), (foreign, "cluster"), (own, "own")):
        with (
            Client(secured.mds_address, identity=identity) as client,
            pytest.raises(AccessError, match=f"access denied: .*({reason})"),
        ):
            client.open_volume("other", read_only=True)
    with Client(secured.mds_address, identity=own) as client:
        assert client.volume_names() == ["/own"]
    with pytest.raises(ConfigError, match="missing"):
        Client(secured.mds_address, identity=tmp_path / "missing")


def test_clone_is_read_through_a_parent_outside_the_scope(secured: SecuredStack) -> None:
    with opened(secured, writer(secured, "base"), "base") as volume:
        volume.pwrite(PATTERN, 0)
    Snapshots(secured.session).create("base@gold")
    namespace.clone(secured.session, "/base@gold", "/copy")
    with opened(secured, secured.user("copy", write=["copy"]), "copy") as volume:
        volume.pwrite(b"changed", 5000)
        assert volume.pread(MIB, 0) == PATTERN[:5000] + b"changed" + PATTERN[5007:]
    with opened(secured, secured.user("viewer", read=["base"]), "base@gold") as volume:
        assert volume.pread(MIB, 0) == PATTERN


@pytest.mark.parametrize("role", ["client", "gateway"])
def test_io_fails_while_the_user_is_disabled(
    secured: SecuredStack, role: str, capfd: pytest.CaptureFixture[str]
) -> None:
    name = f"disabled-{role}"
    Volumes(secured.session).create(name, 1 << 30)
    identity = secured.user(name, [role], write=[name] if role == "client" else [])
    with opened(secured, identity, name) as volume:
        volume.pwrite(MARK, 0)
        secured.users.disable(name)
        wait_until(lambda: is_denied(lambda: volume.pread(4096, 0)), "a denied read")
        assert is_denied(lambda: volume.pwrite(b"late", 0))
        assert is_denied(lambda: volume.pread(4096, 900 * MIB))
        assert "access denied" in capfd.readouterr().err
        secured.users.enable(name)
        wait_until(lambda: not is_denied(lambda: volume.pwrite(MARK, 32)), "a write")
        assert volume.pread(64, 0) == 2 * MARK


def test_outdated_ticket_is_replaced_and_a_narrower_scope_applies(secured: SecuredStack) -> None:
    with opened(secured, writer(secured, "scope"), "scope") as volume:
        volume.pwrite(MARK, 0)
        retries = volume.stats().retries
        secured.users.change("scope", read=["/elsewhere"])
        secured.users.change("scope", remove=["/elsewhere"])
        wait_until(
            lambda: volume.pwrite(MARK, 0) and volume.stats().retries > retries, "a new ticket"
        )
        secured.users.change("scope", read=["scope"])
        wait_until(lambda: is_denied(lambda: volume.pwrite(MARK, 0)), "a denied write")


def test_open_volume_continues_after_its_identity_is_rotated(secured: SecuredStack) -> None:
    identity = writer(secured, "rotated")
    with opened(secured, identity, "rotated") as volume:
        volume.pwrite(MARK, 0)
        retries = volume.stats().retries
        secured.users.rotate("rotated", output=identity)
        wait_until(
            lambda: volume.pwrite(MARK, 32) and volume.stats().retries > retries, "a reconnection"
        )
        assert volume.pread(64, 0) == 2 * MARK


def test_ticket_is_presented_again_without_a_refusal_after_a_restart(tmp_path: Path) -> None:
    with (
        SecuredStack(tmp_path, replicas=3) as stack,
        opened(stack, writer(stack, "disk"), "disk") as volume,
    ):
        offsets = range(0, 256 * MIB, 16 * MIB)
        for offset in offsets:
            volume.pwrite(MARK, offset)
        stack.chunkserver.kill()
        assert all(volume.pread(32, offset) == MARK for offset in offsets)
        stack.chunkserver.start()
        stack.chunkservers[1].kill()
        for offset in offsets:
            volume.pwrite(MARK, offset + 32)
        assert all(volume.pread(64, offset) == 2 * MARK for offset in offsets)
        audits = [folder / "audit.log" for folder in stack.data_folders]
        assert not any("ticket" in log.read_text() for log in audits if log.exists())

        # The MDS's socket admits a caller without an identity, but the chunkservers do not.
        with (
            Client(unix_socket(stack, stack.mds), identity="none") as client,
            client.open_volume("disk", read_only=True, io_timeout=math.inf) as plain,
        ):
            assert is_denied(lambda: plain.pread(32, 0))


def test_mds_with_an_identity_does_not_call_itself_open(secured: SecuredStack) -> None:
    secured.mds.stop()
    secured.mds.start()
    wait_until(lambda: secured.mds.log.read_text().count("MDS ready") == 2, "the MDS's message")
    secured.wait_for_leaders()
    _, before_init, after_init = secured.mds.log.read_text().split("MDS ready")
    assert "any client of" not in before_init
    assert "any client of" not in after_init
