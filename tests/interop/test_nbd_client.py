# SPDX-License-Identifier: BSD-3-Clause
"""The handshake that attaching a volume begins with, against all servers that it may meet."""

from pathlib import Path

import pytest
from support.doors import DOORS
from support.libnbd import close, connect
from support.process import free_port
from support.rawnbd import WRITE, request
from support.stack import Gateway, Stack
from support.tools import RUN_FOLDER, copygate
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.attach.request import find_server
from gateway.errors import FencedError, NotFoundError, UnavailableError
from gateway.nbd.client import READ_ONLY, Connection
from gateway.rpc.endpoint import Endpoint

GIB = 1 << 30


@pytest.mark.parametrize("door", DOORS)
def test_it_is_told_size_and_flags(stack: Stack, door: str) -> None:
    stack.create_volume(f"disk-{door}", "1G")
    gateway = stack.gateway(f"disk-{door}", door=door, options=["--read-only"])
    with Connection(Endpoint(path=str(gateway.socket))) as connection:
        export = connection.go(f"disk-{door}")
    assert export.size == GIB
    assert export.flags & READ_ONLY


def test_a_connection_that_stays_is_told_when_the_volume_has_grown(stack: Stack) -> None:
    stack.create_volume("grows", "1G")
    gateway = stack.gateway("grows")
    with Connection(Endpoint(path=str(gateway.socket))) as connection:
        assert connection.info("grows").size == GIB
        stack.copygate("volume", "resize", "grows", "2G")
        wait_until(lambda: connection.info("grows").size == 2 * GIB, "the new size")


def test_what_is_wrong_is_said(stack: Stack, tmp_path: Path) -> None:
    stack.create_volume("disk", "1G")
    served = Endpoint(path=str(stack.gateway("disk").socket))
    with (
        Connection(served) as connection,
        pytest.raises(NotFoundError, match=r"refused volume other: .*this server exports only"),
    ):
        connection.go("other")
    for nobody in (Endpoint(path=str(tmp_path / "none")), Endpoint("127.0.0.1", free_port())):
        with pytest.raises(UnavailableError, match="does not respond"):
            Connection(nobody)


def _write(gateway: Gateway) -> None:
    handle = connect(gateway.uri)
    handle.pwrite(bytes(512), 0)
    close(handle)


def _restart(gateway: Gateway) -> None:
    gateway.daemon.kill()
    gateway.daemon.start()


def _served_twice(stack: Stack) -> tuple[Gateway, Gateway, Endpoint, bytes]:
    """A volume that the first server has written; where that is, and what a client has seen."""
    stack.create_volume("disk", "1G")
    server, elsewhere = stack.gateway("disk"), stack.gateway("disk")
    place = Endpoint(path=str(server.socket))
    with Connection(place) as connection:
        seen = connection.go("disk").seen
        _write(server)
    return server, elsewhere, place, seen


def test_who_comes_back_is_told_if_somebody_else_has_written(stack: Stack) -> None:
    """And goes on if nobody has: also when the server was killed twice, or others use it, too."""
    server, elsewhere, place, seen = _served_twice(stack)
    for _ in range(3):
        _restart(server)
        with Connection(place) as connection:
            again = connection.go("disk", seen).seen
            _write(server)
        with Connection(place) as connection:
            connection.go("disk", seen)
        seen = again
    server.daemon.kill()
    _write(elsewhere)
    server.daemon.start()
    with Connection(place) as connection:
        with pytest.raises(FencedError, match="another client has written to volume disk"):
            connection.go("disk", seen)
        seen = connection.go("disk").seen
        _write(server)
    _restart(server)
    with Connection(place) as connection:
        connection.go("disk", seen)


def test_who_comes_back_goes_on_after_a_restart_of_the_whole_store(tmp_path: Path) -> None:
    """Killed, or told to end."""
    with Up(tmp_path) as up:
        seen = b""
        for end in (up.daemon.kill, up.daemon.stop, up.daemon.kill):
            place = Endpoint(path=up.uri.rpartition("=")[2])
            with Connection(place) as connection:
                seen = connection.go("disk", seen).seen
                connection.socket.settimeout(LIMIT_S)
                connection.socket.sendall(request(WRITE, 0, 512, data=bytes(512)))
                assert connection.socket.recv(16)[4:8] == bytes(4)
            end()
            up.daemon.start()


def test_who_has_come_back_does_not_take_the_volume_from_who_writes_before(stack: Stack) -> None:
    """Whoever is new may, if they connected later."""
    server, elsewhere, place, seen = _served_twice(stack)
    early = connect(elsewhere.uri)
    _restart(server)
    with Connection(place) as connection:
        connection.go("disk", seen)
        early.pwrite(b"newer", 0)
        connection.socket.settimeout(LIMIT_S)
        connection.socket.sendall(request(WRITE, 0, 512, data=bytes(512)))
        assert connection.socket.recv(8)[4:] != bytes(4)
    assert early.pread(5, 0) == b"newer"
    early.pwrite(b"still", 0)
    close(early)


def test_this_machine_s_server_that_has_the_volume_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Servers of others are asked, too."""
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(RUN_FOLDER))
    with Up(tmp_path / "a") as a, Up(tmp_path / "b") as b:
        assert f"={find_server('disk').path}" in a.uri + b.uri
        copygate("--mds", b.ready["mds"], "volume", "create", "only-b", "1G")
        assert b.uri.endswith(f"={find_server('only-b').path}")
        with pytest.raises(
            UnavailableError, match="no NBD server on this machine exports volume none"
        ):
            find_server("none")
