# SPDX-License-Identifier: BSD-3-Clause
"""Servers that are away, stopped or slow; a volume that grows while it is in use."""

import contextlib
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import copygate
import pytest
from support.cells import default_layout
from support.libnbd import close, connect, nbd
from support.stack import SHORT_LEASE_S, Stack, hanging
from support.waiting import wait_until
from support.writer import Writer

pytestmark = pytest.mark.timeout(120)

SIZE = 3 << 30


def _loaded(stack: Stack, door: str, **kwargs: object) -> Writer:
    stack.create_volume("disk", str(SIZE))
    gateway = stack.gateway("disk", door=door)
    writer = Writer(gateway.uri, default_layout(SIZE), seed=9, **kwargs).start()  # type: ignore[arg-type]
    wait_until(lambda: writer.stats.acknowledged > 2000, "load")
    return writer


def test_short_mds_outage_does_not_stop_io(stack: Stack, door: str) -> None:
    """IO to allocated segments does not need the MDS."""
    writer = _loaded(stack, door)
    stack.mds.kill()
    time.sleep(1.5)
    writer.prove_unblocked(500)
    stack.mds.start()
    time.sleep(2)
    before = writer.stats.acknowledged
    wait_until(lambda: writer.stats.acknowledged > before + 500, "IO after the MDS is back")
    writer.stop()


def test_mds_outage_longer_than_a_lease_is_no_error(stack: Stack) -> None:
    """IO to allocated segments goes on, for the chunkservers know who owns the volume. What needs
    the MDS waits for it. IO that needs the lease stops after three quarters of it."""
    stack.restart_mds(lease_s=SHORT_LEASE_S)
    writer = _loaded(stack, "c")
    stack.create_volume("new", "1G")
    handle = connect(stack.gateway("new").uri)
    stack.mds.kill()
    time.sleep(SHORT_LEASE_S)
    first = handle.aio_pwrite(b"first", 0)  # a segment has to be allocated
    before = writer.stats.acknowledged
    wait_until(lambda: writer.stats.acknowledged > before + 500, "IO without a lease")
    assert not handle.aio_command_completed(first)
    stack.mds.start()
    wait_until(lambda: handle.poll(100) >= 0 and handle.aio_command_completed(first), "IO")
    assert handle.pread(5, 0) == b"first"
    close(handle)
    writer.stop()


def test_stopped_chunkserver_delays_io_without_errors(stack: Stack, door: str) -> None:
    """SIGSTOP for four seconds: requests wait, are retried, and no retry is a second write."""
    writer = _loaded(stack, door)
    for _ in range(2):
        stack.chunkserver.send_signal(signal.SIGSTOP)
        time.sleep(4)
        stack.chunkserver.send_signal(signal.SIGCONT)
        before = writer.stats.acknowledged
        wait_until(lambda b=before: writer.stats.acknowledged > b + 500, "IO after SIGCONT")  # type: ignore[misc]
    writer.stop()


def test_stopped_mds_does_not_stop_io_within_the_lease(stack: Stack) -> None:
    """An MDS that hangs is like one that is away: nothing waits for it."""
    writer = _loaded(stack, "c")
    with hanging(stack.mds):
        time.sleep(4)
        writer.prove_unblocked()
    writer.stop()


def _await_attempts(port: int, count: int) -> None:
    """Listens in place of a dead server, and drops so many connections."""
    attempts = 0

    def enough() -> bool:
        nonlocal attempts
        with contextlib.suppress(BlockingIOError):
            listener.accept()[0].close()
            attempts += 1
        return attempts >= count

    with socket.create_server(("127.0.0.1", port)) as listener:
        listener.setblocking(False)
        wait_until(enough, f"{count} attempts to connect")


def test_chunkserver_outage_of_seconds_is_invisible_but_for_the_delay(
    stack: Stack, door: str
) -> None:
    """Killed and started some seconds later: the same requests succeed, none fails."""
    writer = _loaded(stack, door)
    stack.chunkserver.kill()
    time.sleep(1)
    # A gateway whose pauses between attempts grow to seconds would resume late. It does not reach
    # this count within the limit.
    _await_attempts(stack.chunkserver_port, 40)
    stack.chunkserver.start()
    writer.prove_unblocked(100)
    writer.stop()


def test_chunkserver_that_stays_away_gives_an_error_within_the_deadline(stack: Stack) -> None:
    """Who wants an error rather than a wait gets it when it was asked for."""
    stack.create_volume("disk", "1G")
    patient = connect(stack.gateway("disk", options=("--timeout", "3600")).uri)
    patient.pwrite(b"here", 0)
    handle = connect(stack.gateway("disk", options=("--timeout", "5")).uri)
    stack.chunkserver.kill()
    # This write is older than the read. It would fail first if a default were the deadline of both.
    older = patient.aio_pwrite(b"more", 4096)
    began = time.monotonic()
    with pytest.raises(nbd.Error):
        handle.pread(4, 0)
    assert time.monotonic() - began > 4
    stack.chunkserver.start()
    wait_until(lambda: patient.poll(100) >= 0 and patient.aio_command_completed(older), "the write")
    assert handle.pread(4, 0) == b"here"
    close(handle)
    close(patient)


def test_volume_grows_while_it_is_in_use(stack: Stack, door: str) -> None:
    """A resize while connected disturbs nobody; a new connection sees the new size."""
    writer = _loaded(stack, door)
    stack.copygate("volume", "resize", "disk", "5G")
    stack.copygate("volume", "info", "disk")

    def grown() -> bool:
        handle = connect(writer.uri)
        size = handle.get_size()
        close(handle)
        return bool(size == 5 << 30)

    wait_until(grown, "the new size", interval=0.2)
    handle = connect(writer.uri)
    handle.pwrite(b"beyond", 4 << 30)
    assert handle.pread(6, 4 << 30) == b"beyond"
    close(handle)
    writer.stop()


def test_pool_is_not_taken_for_full_before_its_chunkservers_have_reported(stack, tmp_path):
    image = tmp_path / "disk.raw"
    image.write_bytes(b"data" * 4096)
    stack.copygate("topology", "apply", "-", stdin=b'[[pool]]\nname = "fast"\n')
    late = stack.add_chunkserver("--pool", "fast")
    stack.wait_for_leaders()
    late.kill()
    stack.mds.kill()
    stack.mds.start()
    wait_until(lambda: stack.copygate("volume", "list", status=None).returncode == 0, "the MDS")
    grpc = f"127.0.0.1:{stack.grpc_port}"
    with (
        copygate.connect(stack.mds_address, mds_grpc=grpc) as site,
        ThreadPoolExecutor() as threads,
    ):
        imported = threads.submit(site.images.import_image, image, "disk", pool="fast")
        wait_until(lambda: imported.done() or site.volumes.list(), "the start of the import")
        late.start()
        imported.result()
        assert site.volumes.get("disk").size == 16384
