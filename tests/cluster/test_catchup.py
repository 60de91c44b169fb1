# SPDX-License-Identifier: BSD-3-Clause
"""Replicas copy what the others' logs do not have any more, and repair each other's damage, while a
verified load goes on. Afterwards they are the same, byte for byte."""

import contextlib
import ctypes
import os
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from chaos import replicas
from support.advice import await_health
from support.cells import default_layout
from support.libnbd import close, connect
from support.stack import Stack
from support.waiting import wait_until
from support.web import Web
from support.writer import Writer

from gateway.core import Client
from gateway.health import health

pytestmark = pytest.mark.timeout(240)

SIZE = 1 << 30
MIB = 1 << 20
CHUNK = 16 * MIB
IN_OPEN = 0x20
DATA_OFFSET = 65536  # of block 0 in a chunk file
WRITTEN = 64 * MIB
FIGURES = r"\d replicas?, [\d.]+ MiB left, [\d.]+ [KMiB]+/s, about \d+ (s|min)"


@pytest.fixture
def trio(stack_factory: Callable[..., Stack]) -> Stack:
    """Three chunkservers with short logs, and slow copies."""
    return stack_factory(
        replicas=3,
        chunkserver_options=("--wal-size", "64M", "--copy-rate", "8M", "--scrub-rate", "64M"),
        mds_options=("--copysets", "2"),
    )


@pytest.fixture
def filled(trio: Stack) -> tuple[Stack, Writer]:
    """A volume with some data in each chunk, a part of which is written all the time.

    Most of the data is in the chunks that are copied last, so a copy is unfinished for a long time.
    """
    trio.create_volume("disk", str(SIZE))
    gateway = trio.gateway("disk")
    handle = connect(gateway.uri)
    for offset in range(SIZE // 2, SIZE, CHUNK):
        handle.pwrite(os.urandom(MIB // 4 if offset < SIZE * 3 // 4 else 4 * MIB), offset)
    close(handle)
    writer = Writer(gateway.uri, default_layout(SIZE // 2), seed=8).start()
    wait_until(lambda: writer.stats.acknowledged > 300, "load")
    return trio, writer


def _chunks(folder: Path) -> list[Path]:
    return sorted(folder.glob("chunks/1-*/chunk_*"))


def _members(stack: Stack, copyset: str) -> set[int]:
    found = stack.copygate_json("copyset", "show", copyset)
    return {m["chunkserver"] for m in found["members"] if m["role"] != "learner"}


def _settled(stack: Stack) -> bool:
    return all(
        found["state"] == "healthy"
        and found["change"] is None
        and found["last_index"] == found["applied_index"]
        and all(m["role"] == "leader" or m["behind"] == 0 for m in found["members"])
        for found in stack.copysets()
    )


def _compare(stack: Stack) -> None:
    """Stops the chunkservers in order, and compares their files."""
    wait_until(lambda: _settled(stack), "settling", interval=0.2)
    expected = {
        found["copyset"]: {f"chunkserver-{m['chunkserver']}" for m in found["members"]}
        for found in stack.copysets()
    }
    for daemon in stack.chunkservers:
        assert daemon.stop() == 0
    folders = {folder.name: folder for folder in stack.data_folders}
    assert replicas.compare(folders, expected) == []
    assert replicas.count(folders)[0] > 0


def test_a_copy_that_is_killed_again_and_again_is_completed(
    filled: tuple[Stack, Writer],
) -> None:
    stack, writer = filled
    for daemon in stack.chunkservers:  # without a checkpoint, the log would supply the data
        daemon.stop()
        daemon.start()
    target = stack.add_chunkserver("--copy-rate", "2M")
    stack.copygate("copyset", "move", "1-1", "--from", "1", "--to", "4")
    copy = stack.data_folders[3] / "chunks" / "1-1"
    for chunks in (2, 4, 6, 8):
        wait_until(lambda n=chunks: len(list(copy.glob("chunk_*"))) >= n, "some chunks")
        target.kill()
        assert (copy / "copy").exists(), "the replica is not marked as a copy"
        if chunks == 8:
            target.argv += ["--copy-rate", "100M"]
        target.start()
    wait_until(lambda: _members(stack, "1-1") == {2, 3, 4}, "the move", interval=0.2)
    writer.check()
    assert not writer.stats.errors
    writer.verify()
    writer.stop()
    _compare(stack)


def test_a_replica_that_was_away_copies_only_the_changed_blocks(
    stack_factory: Callable[..., Stack],
) -> None:
    options = ("--wal-size", "32M", "--copy-rate", "8M")
    stack = stack_factory(replicas=3, chunkserver_options=options, mds_options=("--copysets", "4"))
    stack.create_volume("disk", str(SIZE))
    handle = connect(stack.gateway("disk").uri)
    chunks = range(0, 8 * CHUNK, CHUNK)
    for offset in chunks:
        handle.pwrite(os.urandom(8 * MIB), offset)
    stack.copygate("snapshot", "create", "disk@before")
    _await_equal_logs(stack)
    away = stack.chunkservers[2]
    assert away.stop() == 0
    for offset in chunks:
        handle.pwrite(os.urandom(4096), offset + 2 * MIB)
        handle.trim(8192, offset + 3 * MIB)
    for number in range(2000):  # twice the log, in one small range of each chunk
        handle.pwrite(os.urandom(32 << 10), chunks[number % len(chunks)])
    away.start()
    wait_until(lambda: _settled(stack), "catching up", interval=0.2)
    close(handle)
    # It has the snapshot's versions already, also those of the trimmed blocks.
    assert 0 < stack.chunkserver_metric("copied_bytes_total", 2) <= len(chunks) * 9 * 4096
    assert "bad block" not in stack.logs()
    _compare(stack)


@pytest.fixture
def idle(stack_factory: Callable[..., Stack]) -> Stack:
    """A volume with 1 MiB in each of eight chunks, which no scrub reads."""
    options = ("--wal-size", "16M", "--scrub-rate", "0")
    stack = stack_factory(replicas=3, chunkserver_options=options, mds_options=("--copysets", "4"))
    stack.create_volume("disk", str(SIZE))
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for offset in range(0, 8 * CHUNK, CHUNK):
            volume.pwrite(os.urandom(MIB), offset)
    _await_equal_logs(stack)
    return stack


def _await_equal_logs(stack: Stack) -> None:
    """Asks the chunkservers, because the MDS's reports may be older than a write or a restart."""

    def equal(copyset: str) -> bool:
        label = '{{pool="{}",copyset="{}"}}'.format(*copyset.split("-"))
        names = (f"copyset_last_index{label}", f"copyset_applied_index{label}")
        servers = range(len(stack.chunkservers))
        return any(stack.chunkserver_metric(f"copyset_serves{label}", i) for i in servers) and (
            len({stack.chunkserver_metric(name, i) for name in names for i in servers}) == 1
        )

    copysets = [found["copyset"] for found in stack.copysets()]
    wait_until(lambda: all(map(equal, copysets)), "replicas that have applied everything")


def test_replica_copies_only_the_changed_blocks_after_the_others_restarted(idle: Stack) -> None:
    *others, away = idle.chunkservers
    assert away.stop() == 0
    chunks = range(0, 8 * CHUNK, CHUNK)
    with Client(idle.mds_address) as client, client.open_volume("disk") as volume:
        for number in range(1024):  # twice the log
            volume.pwrite(os.urandom(32 << 10), chunks[number % len(chunks)])
    for daemon in others:
        assert daemon.stop() == 0
    for daemon in idle.chunkservers:
        daemon.start()
    _await_equal_logs(idle)
    assert 0 < idle.chunkserver_metric("copied_bytes_total", 2) <= len(chunks) * (32 << 10)
    _compare(idle)


@contextlib.contextmanager
def _unopened(paths: list[Path]) -> Iterator[None]:
    """Fails if any process opens one of the files."""
    libc = ctypes.CDLL(None)
    with os.fdopen(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as events:
        for path in paths:
            assert libc.inotify_add_watch(events.fileno(), bytes(path), IN_OPEN) > 0
        yield
        assert events.read(4096) is None, "a chunk file was opened"


def test_no_replica_compares_chunks_after_a_clean_restart_of_an_idle_cluster(idle: Stack) -> None:
    """The first to stop and last to start lacks the entries of the others' elections."""
    for daemon in (*idle.chunkservers, idle.mds):
        assert daemon.stop() == 0
    chunks = [path for folder in idle.data_folders for path in _chunks(folder)]
    assert len(chunks) == 3 * 8
    with _unopened(chunks):
        for daemon in (idle.mds, *reversed(idle.chunkservers)):
            daemon.start()
        _await_equal_logs(idle)
    assert [idle.chunkserver_metric("copied_bytes_total", i) for i in range(3)] == [0, 0, 0]


def _flip(path: Path, offset: int) -> None:
    fd = os.open(path, os.O_RDWR)
    try:
        byte = os.pread(fd, 1, offset)[0]
        os.pwrite(fd, bytes([byte ^ 4]), offset)
        os.fsync(fd)
    finally:
        os.close(fd)


def _bad_blocks(stack: Stack) -> int:
    servers: list[dict[str, Any]] = stack.copygate_json("status")["chunkservers"]
    return sum(server["scrub"]["bad_blocks"] for server in servers)


def _repaired(stack: Stack) -> int:
    return sum(daemon.log.read_text().count("repaired: chunk") for daemon in stack.chunkservers)


def test_flipped_bits_are_found_by_the_scrub_and_repaired_from_the_majority(trio: Stack) -> None:
    """A busy leader gives the scrub a sixteenth of its time, so there is little data to check."""
    stack = trio
    stack.create_volume("disk", str(SIZE))
    uri = stack.gateway("disk").uri
    handle = connect(uri)
    handle.pwrite(os.urandom(2 * MIB), SIZE // 2)
    close(handle)
    wait_until(lambda: _settled(stack), "settling", interval=0.2)
    stack.copygate("scrub", "--wait")  # it begins with a checkpoint
    for number, folder in enumerate(stack.data_folders):
        (path,) = _chunks(folder)
        _flip(path, DATA_OFFSET + (100 * number + 7) * 4096 + 99)
    writer = Writer(uri, default_layout(SIZE // 2, cells=64), seed=8).start()
    writer.advance(100)
    stack.copygate("scrub")
    wait_until(lambda: _repaired(stack) >= 3, "repairing", interval=0.2)
    wait_until(lambda: _bad_blocks(stack) == 0, "a heartbeat", interval=0.2)
    writer.check()
    assert not writer.stats.errors
    writer.verify()
    writer.stop()
    _compare(stack)


def _write_volume(stack):
    with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
        for offset in range(0, WRITTEN, MIB):
            volume.pwrite(os.urandom(MIB), offset)


def _watch_repair(stack, session, web):
    def measured():
        repair = health.status(session).repair
        is_copying = repair and repair.seconds_left and repair.rate > MIB // 4  # not just listing
        return repair if is_copying else None

    repair = wait_until(measured, "a rate and a time", interval=0.2)
    assert (repair.replicas, repair.unmeasured, repair.stalls) == (2, 0, ())
    assert WRITTEN // 2 < repair.left < 2 * WRITTEN  # more than the copyset whose turn it is
    assert repair.seconds_left >= repair.left // repair.rate
    assert re.search(FIGURES, web.api().get("/").text)
    assert re.search(f"repair: +{FIGURES}", stack.copygate("status").stdout)
    assert stack.copygate_json("status")["repair"]["seconds_left"]
    stack.copygate("cluster", "balance", "--copy-rate", "0")
    wait_until(lambda: not health.status(session).repair, "the end", interval=0.2)


def test_catch_up_and_rebuild_show_their_progress(stack_factory):
    stack = stack_factory(
        replicas=3, chunkserver_options=("--wal-size", "32M"), mds_options=("--copysets", "2")
    )
    stack.create_volume("disk", "1G")
    _write_volume(stack)
    *others, third = stack.chunkservers
    with Web(stack) as web, stack.new_session() as session:
        third.kill()
        _write_volume(stack)
        for daemon in others:  # after a checkpoint, the log no longer has the entries
            daemon.stop()
            daemon.start()
        stack.copygate("cluster", "balance", "--copy-rate", "1M")
        third.start()
        _watch_repair(stack, session, web)
        await_health(stack)

        third.kill()
        stack.copygate("cluster", "balance", "--copy-rate", "1M")
        shutil.rmtree(stack.data_folders[2])
        third.start()
        wait_until(lambda: len(health.status(session).chunkservers) == 4, "the empty disk")
        stack.copygate("retire", "3", "--to", "4")
        _watch_repair(stack, session, web)
