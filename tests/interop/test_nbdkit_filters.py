# SPDX-License-Identifier: BSD-3-Clause
"""Both nbdkit plugins behind nbdkit's filters."""

import contextlib
import errno
import re
import urllib.request

import pytest
from support.doors import Server
from support.libnbd import close, connect, nbd
from support.process import free_port
from support.stack import Stack
from support.waiting import wait_until

pytestmark = pytest.mark.shared_stack

MIB = 1 << 20
RETRY = ("retries=1", "retry-delay=1")


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("stack")) as stack:
        for name in ("one", "two", "unwritten"):
            stack.create_volume(name, "1G")
        yield stack


def serve(store: Stack, plugin: str, filters: str = "", *options: str) -> Server:
    flags = [f"--filter={name}" for name in filters.split()]
    return Server(store.folder, plugin, f"mds={store.mds_address}", *options, flags=flags)


def write(handle: nbd.NBD, byte: bytes) -> int:
    """The errno of a write to the first block, or 0."""
    try:
        handle.pwrite(byte * 4096, 0)
    except nbd.Error as error:
        return error.errnum
    return 0


def connect_when_accepted(uri: str) -> nbd.NBD:
    def attempt() -> nbd.NBD | None:
        with contextlib.suppress(nbd.Error):
            return connect(uri)
        return None

    return wait_until(attempt)


@pytest.mark.parametrize(
    ("filters", "options"),
    [
        ("retry", RETRY),
        ("retry", (*RETRY, "retry-readonly=true")),
        ("retry-request retry", (*RETRY, "retry-request-retries=1", "retry-request-delay=1")),
    ],
    ids=["retry", "retry-readonly", "retry-request"],
)
def test_fenced_client_stays_fenced_until_it_reconnects(store, plugin, filters, options):
    with serve(store, plugin, filters, *options) as server, serve(store, "c") as other:
        old, bystander = connect(server.uri("one")), connect(server.uri("two"))
        assert write(old, b"1") == 0
        new = connect(other.uri("one"))
        assert write(new, b"2") == 0

        assert write(old, b"3") in (errno.ESHUTDOWN, errno.EPERM)
        assert new.pread(4096, 0) == b"2" * 4096
        assert write(new, b"4") == 0
        assert write(bystander, b"5") == 0

        close(old)
        again = connect_when_accepted(server.uri("one"))
        assert write(again, b"6") == 0
        assert write(new, b"7") == errno.ESHUTDOWN
        for handle in (again, new, bystander):
            close(handle)


def test_connection_stays_fenced_after_its_sibling_has_closed(store, plugin):
    with serve(store, plugin, "multi-conn retry", *RETRY) as server, serve(store, "c") as other:
        first, second = connect(server.uri("one")), connect(server.uri("one"))
        assert write(first, b"1") == 0
        new = connect(other.uri("one"))
        assert write(new, b"2") == 0
        assert write(first, b"3") == errno.ESHUTDOWN
        close(first)
        assert write(second, b"3") == errno.ESHUTDOWN
        assert new.pread(4096, 0) == b"2" * 4096
        close(second)
        close(new)


def test_reopen_does_not_advance_idle_client_in_connection_order(store, plugin, tmp_path):
    """The error filter fails the request, so the plugin sees only a close and an open."""
    trigger = tmp_path / "fail"
    errors = ("error-pread-rate=1", f"error-pread-file={trigger}")
    with serve(store, plugin, "retry error", *RETRY, *errors) as server, serve(store, "c") as other:
        idle = connect(server.uri("one"))
        writer = connect(other.uri("one"))
        assert write(writer, b"1") == 0
        trigger.touch()
        with pytest.raises(nbd.Error):
            idle.pread(4096, 0)
        assert write(idle, b"2") == errno.ESHUTDOWN
        assert write(writer, b"3") == 0
        close(idle)
        close(writer)


def test_client_gets_the_export_it_chose_after_querying_another(store, plugin):
    with serve(store, plugin, "retry", *RETRY) as server:
        handle = nbd.NBD()
        handle.set_opt_mode(True)
        handle.connect_uri(server.uri("unwritten"))
        handle.opt_info()
        handle.set_export_name("two")
        handle.opt_go()
        assert write(handle, b"2") == 0
        close(handle)
        for name, byte in (("unwritten", b"\0"), ("two", b"2")):
            reader = connect(server.uri(name))
            assert reader.pread(4096, 0) == byte * 4096
            close(reader)
        assert server.daemon.stop() == 0


@pytest.mark.parametrize("name", ["readahead", "scan"])
def test_filter_reads_ahead(store, plugin, name):
    server, address = serve(store, plugin, name, "volume=one"), f"127.0.0.1:{free_port()}"
    server.daemon.environment["COPYGATE_METRICS"] = address

    def bytes_read() -> int:
        with urllib.request.urlopen(f"http://{address}/metrics") as reply:
            found = re.findall(r"(?m)^\S*read\S*bytes\S* (\d+)$", reply.read().decode())
        return sum(map(int, found))

    with server:
        handle = connect(server.uri(""))
        assert handle.can_cache()
        handle.pread(4096, 0)
        assert "warning" not in server.logged()
        wait_until(lambda: bytes_read() > 4096, "the readahead")
        assert "warning" not in server.logged()
        close(handle)


def test_readahead_of_fenced_client_does_not_crash_nbdkit(store, plugin):
    with serve(store, plugin, "readahead") as server, serve(store, "c") as other:
        old = connect(server.uri("one"))
        assert write(old, b"1") == 0
        new = connect(other.uri("one"))
        assert write(new, b"2") == 0
        assert write(old, b"3") == errno.ESHUTDOWN
        with pytest.raises(nbd.Error):
            old.pread(4096, 0)
        old.cache(MIB, MIB)
        close(old)
        close(connect_when_accepted(server.uri("one")))
        close(new)
        assert server.daemon.stop() == 0
