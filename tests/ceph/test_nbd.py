# SPDX-License-Identifier: BSD-3-Clause
"""The NBD server and both nbdkit plugins on linked volumes."""

import pytest
from interop.test_nbdkit_startup import background, directory, start, uri  # noqa: F401
from support import nbdkit, rawnbd
from support.blockmodel import RandomIO
from support.libnbd import close, connect, nbd
from support.waiting import LIMIT_S

from gateway.nbd.client import Connection
from gateway.rpc.endpoint import Endpoint

OBJECT = 4 << 20


def test_block_status_reports_a_trimmed_object_as_a_hole(gateway):
    handle = connect(gateway.uri, block_status=True)

    def state(offset):
        found = []
        handle.block_status(4096, offset, lambda _c, _o, entries, _e: found.append(entries[1]))
        return found[0]

    hole = nbd.STATE_HOLE | nbd.STATE_ZERO
    handle.pwrite(b"x" * 4096, OBJECT)
    assert [state(n * OBJECT) for n in range(3)] == [hole, 0, hole]
    handle.trim(OBJECT, OBJECT)
    assert state(OBJECT) == hole
    close(handle)


def test_clean_restart_keeps_the_data_and_blocklists_nothing(ceph, stack, gateway):
    blocked = ceph.ceph("osd", "blocklist", "ls")
    io = RandomIO(connect(gateway.uri), OBJECT - 1_000_000, 2_000_000, seed=5)
    for _ in range(100):
        io.step()
    close(io.handle)
    for daemon in (gateway.daemon, stack.mds):
        assert daemon.stop() == 0
    assert ceph.rbd("lock", "list", stack.images["disk"]) == ""
    for daemon in (stack.mds, gateway.daemon):
        daemon.start()
    io.handle = connect(gateway.uri)
    io.check_all()
    io.handle.pwrite(b"x", 0)
    close(io.handle)
    assert ceph.ceph("osd", "blocklist", "ls") == blocked


def test_nbdkit_serves_after_forking_into_the_background(ceph, stack, plugin, directory):  # noqa: F811
    """The parent has used librbd for its check. CEPH_CONF is relative, and nbdkit changes to /."""
    stack.create_volume("disk", "1M")
    options = ("volume=disk", f"mds={stack.mds_address}")
    command = nbdkit.command(plugin, *options, nbdkit=background(directory))
    done = start(command, ceph.folder, CEPH_CONF=ceph.conf.name)
    assert done.returncode == 0, done.stderr
    handle = connect(uri(directory))
    handle.pwrite(b"forked", 0)
    close(handle)
    assert ceph.rbd("export", stack.images["disk"], "-").rstrip("\0") == "forked"


def test_shared_export_is_refused(stack, door):
    stack.create_volume("disk", "1M")
    gateway = stack.gateway("disk", door=door, options=["--shared"])
    with pytest.raises(nbd.Error):
        connect(gateway.uri)
    assert "cannot share" in gateway.daemon.log.read_text()


def test_live_upgrade_is_refused_and_io_continues(stack):
    stack.create_volume("disk", "1M")
    gateway = stack.gateway("disk")
    handle = connect(gateway.uri)
    handle.pwrite(b"before", 0)
    done = stack.copygate("nbd", "upgrade", "--listen", f"unix:{gateway.socket}", status=None)
    assert done.returncode != 0
    assert "restart the server" in done.stderr
    handle.pwrite(b" and after", 6)
    other = connect(gateway.uri)
    assert other.pread(16, 0) == b"before and after"
    close(other)
    close(handle)


def test_reconnected_client_writes_while_the_killed_server_is_still_a_watcher(ceph, stack):
    """A restart of rbd-nbd leaves file systems read-only (ceph-csi#2204), or stalls IO until the
    old watch has expired after 30 s (ceph-csi#5068). Here, that watch never expires."""
    stack.create_volume("disk", "1M")
    gateway = stack.gateway("disk")
    place = Endpoint(path=str(gateway.socket))
    seen = None
    ceph.ceph("config", "set", "osd", "osd_client_watch_timeout", "86400")
    try:
        for number, letter in enumerate((b"a", b"b", b"c")):
            with Connection(place) as connection:  # as the supervisor of `attach` does
                seen = connection.go("disk", seen).seen
                connection.socket.settimeout(LIMIT_S)
                write = rawnbd.request(rawnbd.WRITE, number * 512, 512, data=letter * 512)
                connection.socket.sendall(write)
                assert connection.socket.recv(8)[4:] == bytes(4)
                gateway.daemon.kill()
            gateway.daemon.start()
    finally:
        ceph.ceph("config", "rm", "osd", "osd_client_watch_timeout")
    assert ceph.rbd("export", stack.images["disk"], "-")[:1536:256] == "aabbcc"
