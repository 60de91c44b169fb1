# SPDX-License-Identifier: BSD-3-Clause
"""A client that only queries an NBD server does not change which client may write a volume."""

import contextlib
import errno
import struct
from collections.abc import Iterator

import pytest
from support import rawnbd
from support.libnbd import close, connect, nbd
from support.stack import Gateway, Stack
from support.tools import run
from support.waiting import wait_until

from gateway.nbd.client import Connection
from gateway.rpc.endpoint import Endpoint

pytestmark = pytest.mark.shared_stack


@pytest.fixture
def servers(stack: Stack, door: str) -> tuple[Gateway, Gateway]:
    """Two servers of one volume, which has a snapshot."""
    stack.create_volume("disk", "1G")
    stack.copygate("snapshot", "create", "disk@monday")
    return stack.gateway("disk", door=door), stack.gateway("disk", door=door)


def negotiate(server: Gateway) -> nbd.NBD:
    """A handle that has sent every option that only queries, and has not chosen an export."""
    handle = nbd.NBD()
    handle.set_opt_mode(True)
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(server.uri)
    handle.opt_list(lambda name, description: 0)
    handle.opt_list_meta_context(lambda name: 0)
    handle.add_meta_context("qemu:dirty-bitmap:monday")
    handle.opt_info()  # also selects the context
    return handle


@contextlib.contextmanager
def queries(server: Gateway) -> Iterator[None]:
    """Queries the server in every way. Two of the clients stay connected inside the block."""
    run("nbdinfo", "--list", server.uri)
    run("nbdinfo", "--content", server.uri)
    run("nbdinfo", "--map", server.uri)
    run("qemu-img", "info", server.uri)
    negotiate(server).opt_abort()
    dropped = rawnbd.Raw(str(server.socket))
    dropped.go("disk")
    dropped.close()
    negotiating, reader = negotiate(server), connect(server.uri, block_status=True)
    reader.pread(4096, 0)
    reader.block_status(4096, 0, lambda *extents: 0)
    reader.flush()
    yield
    negotiating.opt_abort()
    close(reader)


def assert_refused(handle: nbd.NBD) -> None:
    with pytest.raises(nbd.Error) as refused:
        handle.pwrite(b"late", 0)
    assert refused.value.errnum == errno.ESHUTDOWN


def assert_writes(handle: nbd.NBD) -> None:
    handle.pwrite(b"mine", 0)
    assert handle.pread(4, 0) == b"mine"


@pytest.mark.parametrize("queried", ["before the first write", "after the first write"])
def test_sleeper_is_refused_after_queries(servers: tuple[Gateway, Gateway], queried: str) -> None:
    sleeper, writer = (connect(server.uri) for server in servers)
    if queried == "after the first write":
        assert_writes(writer)
    with queries(servers[0]):
        assert_writes(writer)
        assert_refused(sleeper)
        assert_writes(writer)


def test_migration_destination_takes_over_after_queries_at_the_source(
    servers: tuple[Gateway, Gateway],
) -> None:
    """The source writes for the first time after the queries, and keeps its earlier position."""
    source, destination = (connect(server.uri) for server in servers)
    with queries(servers[0]):
        assert_writes(source)
        assert_writes(destination)
        assert_refused(source)


@pytest.mark.parametrize("change", ["pwrite", "trim", "zero"])
def test_new_client_takes_over_beside_a_sleeper(
    servers: tuple[Gateway, Gateway], change: str
) -> None:
    sleeper, writer = (connect(server.uri) for server in servers)
    assert_writes(writer)
    newcomer = connect(servers[0].uri)
    getattr(newcomer, change)(b"new" if change == "pwrite" else 4096, 4096)
    assert_refused(writer)
    close(sleeper)


def test_second_sleeper_is_refused_if_the_writer_connected_later(
    servers: tuple[Gateway, Gateway],
) -> None:
    """Each of the two joins a handle that a reader has opened."""
    readers = [connect(server.uri) for server in servers]
    second = connect(servers[0].uri)
    writer = connect(servers[1].uri)
    assert_writes(writer)
    with queries(servers[0]):
        assert_refused(second)
    assert_writes(writer)
    for reader in readers:
        close(reader)


def test_sleeper_does_not_displace_a_writer_that_joined_a_reader(
    servers: tuple[Gateway, Gateway],
) -> None:
    """The writer does not get the early position of the reader that opened the volume."""
    reader, sleeper = (connect(server.uri) for server in servers)
    writer = connect(servers[0].uri)
    assert_writes(writer)
    assert_refused(sleeper)
    assert_writes(writer)
    close(reader)


def test_second_connection_of_a_client_does_not_block_a_migration(
    servers: tuple[Gateway, Gateway],
) -> None:
    first, second = connect(servers[0].uri), connect(servers[0].uri)
    destination = connect(servers[1].uri)
    assert_writes(second)
    assert_writes(destination)
    assert_refused(first)


def test_monitor_does_not_preserve_the_epoch_of_a_client_that_left(stack: Stack) -> None:
    """The monitor stays connected and repeats NBD_OPT_INFO. Built-in server only."""
    stack.create_volume("disk", "1G")
    here, elsewhere = stack.gateway("disk"), stack.gateway("disk")
    former = rawnbd.Raw(str(here.socket))
    former.go("disk")
    former.send(rawnbd.request(rawnbd.WRITE, 0, 512, data=bytes(512)))
    assert struct.unpack(">IIQ", former.receive(16))[1] == 0
    with Connection(Endpoint(path=str(here.socket))) as monitor:
        monitor.info("disk")
        former.close()
        wait_until(lambda: not stack.copygate_json("status")["sessions"], "the session's end")
        assert monitor.info("disk").size == 1 << 30
        sleeper, writer = connect(elsewhere.uri), connect(here.uri)
        assert_writes(writer)
        assert_refused(sleeper)
