# SPDX-License-Identifier: BSD-3-Clause
"""An NBD client that reconnects by itself does not take its volume back from a newer writer."""

import contextlib
import errno
import os
import signal
import socket
import struct
import subprocess
from pathlib import Path
from unittest import mock

import pytest
from support.doors import DOORS, PLUGINS
from support.libnbd import close, connect, nbd
from support.nbd_tls import psk_uri
from support.process import runs, says
from support.stack import SHORT_LEASE_S
from support.tools import run
from support.waiting import wait_until

from gateway.attach import manager, notes
from gateway.base.session import Session

pytestmark = pytest.mark.shared_stack


@pytest.fixture
def other(stack):
    """The server of the other machine."""
    stack.create_volume("disk", "1G")
    return stack.gateway("disk")


@contextlib.contextmanager
def qemu(server):
    """Yields write(BYTE), which returns whether a QEMU that reconnects could write it."""
    address = (
        f"server.type=inet,server.host=127.0.0.1,server.port={server.port}"
        if server.port
        else f"server.type=unix,server.path={server.socket}"
    )
    image = f"driver=nbd,{address},export=disk,reconnect-delay=60"
    argv = ["stdbuf", "-oL", "qemu-io", "--image-opts", image]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as guest:

        def write(byte):
            print(f"write -P {byte} 0 4k", file=guest.stdin, flush=True)
            return "wrote" in next(x for x in guest.stdout if "wrote" in x or "failed" in x)

        try:
            yield write
        finally:
            guest.kill()


def writes(handle, data=b"x"):
    try:
        handle.pwrite(data, 0)
    except nbd.Error as error:
        if error.errnum != errno.ESHUTDOWN:
            raise
        return False
    return True


def writer(uri, data=b"x"):
    handle = connect(uri)
    handle.pwrite(data, 0)
    return handle


def sessions_of(stack, server):
    sessions = stack.copygate_json("status")["sessions"]
    return [session for session in sessions if session["pid"] == server.daemon.pid]


def restart(server, how="kill"):
    getattr(server.daemon, how)()
    server.daemon.start()


@pytest.mark.parametrize(
    ("door", "tcp", "how"),
    [
        ("core", False, "stop"),
        ("core", True, "kill"),
        ("c", False, "kill"),
        ("python", True, "kill"),
    ],
)
def test_fenced_qemu_stays_fenced_and_the_volume_migrates_back(stack, other, door, tcp, how):
    server = stack.gateway("disk", door=door, tcp=tcp)
    with contextlib.ExitStack() as guests:
        with qemu(server) as first:
            assert first(1)
            restart(server, how)
            assert first(2)
            second = guests.enter_context(qemu(other))
            assert second(3)
            assert not first(4)
            restart(server, how)
            run("nbdinfo", "--content", server.uri)  # a probe does not stand in for the client
            assert not first(5)
            assert second(6)
        wait_until(lambda: not run("nbdinfo", server.uri, status=None).returncode, "its exit")
        with qemu(server) as third:
            if tcp:  # it may be the fenced client, so the source must exit
                guests.close()
                wait_until(lambda: not sessions_of(stack, other), "the source's exit")
            assert third(7)
            assert tcp or not second(8)


def test_refusal_of_another_client_at_its_address_does_not_release_a_fenced_one(stack_factory):
    stack = stack_factory()
    stack.restart_mds(lease_s=SHORT_LEASE_S)
    stack.create_volume("disk", "1G")
    server, other = stack.gateway("disk", tcp=True), stack.gateway("disk")
    with qemu(server) as fenced:
        assert fenced(1)
        owner = writer(other.uri)
        restart(server, "stop")
        bystander = connect(server.uri)
        assert not writes(bystander)
        close(bystander)
        wait_until(lambda: not sessions_of(stack, server), "the refused client's exit")
        assert not fenced(2)
        assert writes(owner)
    other.daemon.kill()  # a writer that has crashed never closes the volume
    wait_until(lambda: not stack.copygate_json("status")["sessions"], "the end of its lease")
    assert writes(connect(server.uri))


def test_process_does_not_read_another_volume_that_has_taken_the_name(stack, other):
    lost = writer(other.uri)
    other.daemon.stop()
    stack.copygate("volume", "rename", "disk", "old")
    stack.create_volume("disk", "1G")
    other.daemon.start()
    with pytest.raises(nbd.Error, match="ESHUTDOWN"):
        connect(other.uri).pread(1, 0)
    del lost


@pytest.mark.parametrize("door", DOORS)
def test_process_stays_fenced_after_the_other_writer_has_closed(stack, other, door):
    server = stack.gateway("disk", door=door)
    lost = connect(server.uri)  # it need not have written
    server.daemon.kill()
    close(writer(other.uri, b"new"))
    server.daemon.start()
    returned = connect(server.uri)
    assert returned.pread(3, 0) == b"new"
    with qemu(server) as new_client:
        assert new_client(1)
        assert not writes(returned)
        with pytest.raises(nbd.Error, match="ESHUTDOWN"):
            returned.pread(3, 0)
        assert new_client(2)
    close(returned)
    wait_until(lambda: not sessions_of(stack, server), "the end of its connection")
    close(writer(server.uri))
    del lost


@pytest.mark.parametrize("plugin", PLUGINS)
def test_process_stays_fenced_after_nbdkit_was_stopped_and_queried(stack, other, plugin):
    server = stack.gateway("disk", door=plugin)
    lost = writer(server.uri)
    os.kill(server.daemon.pid, signal.SIGTERM)  # each of its threads exits after a request
    wait_until(lambda: is_disconnected(lost), "the shutdown")
    restart(server, "stop")
    close(writer(other.uri))
    query = nbd.NBD()
    query.set_opt_mode(True)
    query.connect_uri(server.uri)
    query.opt_info()
    query.opt_abort()
    wait_until(lambda: not sessions_of(stack, server), "the end of the query")
    assert not writes(connect(server.uri))


def is_disconnected(handle):
    with contextlib.suppress(nbd.Error):
        handle.flush()
    return handle.aio_is_dead() or handle.aio_is_closed()


@pytest.mark.parametrize("door", ["core", "c"])
def test_address_stays_fenced_after_the_other_writer_has_closed(stack, other, door):
    server = stack.gateway("disk", door=door, tcp=True)
    lost = writer(server.uri)
    restart(server)
    close(writer(other.uri))
    wait_until(lambda: not sessions_of(stack, other), "the other writer's exit")
    first = connect(server.uri)
    assert not writes(first)
    restart(server)
    second = connect(server.uri)
    assert not writes(second)
    close(second)
    wait_until(lambda: not sessions_of(stack, server), "the refused client's exit")
    assert writes(connect(server.uri))
    del lost


@pytest.mark.parametrize("door", ["core", "c"])
def test_client_at_a_lost_address_is_refused_although_it_came_before_the_close(stack, other, door):
    server = stack.gateway("disk", door=door, tcp=True)
    lost = writer(server.uri)
    server.daemon.kill()
    source = writer(other.uri)
    server.daemon.start()
    returned = connect(server.uri)
    assert returned.pread(1, 0)
    close(source)
    assert not writes(returned)
    close(returned)
    wait_until(lambda: not sessions_of(stack, server), "the refused client's exit")
    restarted = writer(server.uri, b"new")
    restart(server)
    assert writes(connect(server.uri))  # it is the writer now, although it has not closed
    del lost, restarted


def test_writer_continues_through_more_restarts_than_the_mds_remembers(stack, other):
    handles = [writer(other.uri)]
    for _ in range(9):
        restart(other)
        handles.append(writer(other.uri))


@pytest.mark.parametrize("door", ["core", "python"])
def test_client_whose_connection_was_reset_stays_fenced(stack, other, door):
    server = stack.gateway("disk", door=door, tcp=True)
    close(writer(server.uri))  # a client that leaves is forgotten
    close(writer(other.uri))
    wait_until(lambda: not sessions_of(stack, other), "the other writer's exit")
    lost = writer(server.uri)
    with socket.socket(fileno=os.dup(lost.aio_get_fd())) as link:
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    del lost
    wait_until(lambda: not sessions_of(stack, server), "the end of the connection")
    close(writer(other.uri, b"new"))
    wait_until(lambda: not sessions_of(stack, other), "the other writer's exit")
    assert not writes(connect(server.uri))
    assert connect(other.uri).pread(3, 0) == b"new"


def test_device_on_nbdkit_is_connected_by_the_process_that_reconnects_it(
    stack, other, tmp_path, monkeypatch
):
    server, kernel = stack.gateway("disk", door="c"), mock.Mock()
    monkeypatch.setattr(notes, "FOLDER", tmp_path)
    monkeypatch.setattr(manager, "Kernel", lambda: kernel)
    monkeypatch.setattr(manager, "_start_serving", start := mock.Mock())
    monkeypatch.setattr(manager, "describe", lambda device: device)
    manager.attach(Session(), "disk", server=f"unix:{server.socket}")
    start.assert_called_once()
    kernel.connect.assert_not_called()


def test_tls_client_stays_fenced(stack, other, tmp_path):
    keys = tmp_path / "keys.psk"
    keys.write_text(f"alice:{'ab' * 32}\n")
    keys.chmod(0o600)
    server = stack.gateway("disk", tcp=True, options=["--tls-psk", str(keys)])
    uri = psk_uri(server.port, "disk", "alice", keys)
    lost = writer(uri)
    owner = writer(other.uri)
    restart(server, "stop")
    assert not writes(connect(uri))
    assert writes(owner)
    del lost


def test_live_upgrade_keeps_the_record(stack, other):
    server = stack.gateway("disk")
    lost = writer(server.uri)
    restart(server)
    owner = writer(other.uri)
    returned = connect(server.uri)
    pid = stack.copygate_json("nbd", "upgrade", "--listen", f"unix:{server.socket}")["pid"]
    try:
        assert not writes(returned)
    finally:
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not runs(pid), "the successor's end")
    restart(server)
    assert not writes(connect(server.uri))
    assert writes(owner)
    del lost


def test_record_that_cannot_be_kept_is_logged_and_stops_no_client(stack, other, tmp_path):
    other.daemon.environment["STATE_DIRECTORY"] = str(tmp_path)
    restart(other)
    handle = writer(other.uri)
    [file] = tmp_path.glob("clients-*")
    close(handle)
    wait_until(lambda: not file.exists(), "the removal of the empty record")

    file.write_text("address:127.0.0.1 1 2")
    (blocker := Path(f"{file}.new")).mkdir()
    restart(other)
    handle = writer(other.uri)
    assert says(other.daemon.log, "damaged")
    assert says(other.daemon.log, "cannot write")
    blocker.rmdir()
    wait_until(lambda: "process:" in file.read_text(), "the repeated save")
    close(handle)
