# SPDX-License-Identifier: BSD-3-Clause
"""A busy volume beside a quiet one, with real processes. The C test `fair` checks the rates."""

import contextlib
import os
import re
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import libnbd
from support.libnbd import nbd
from support.process import free_address
from support.tools import same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

DEPTH = 32
SIZE = 64 << 10


@contextlib.contextmanager
def quiet_writer(uri):
    client, done = libnbd.connect(uri), threading.Event()

    def write():
        while not done.is_set():
            client.pwrite(bytes(4096), 0)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writing.result()
    libnbd.close(client)


def send_burst(client, fill):
    data = nbd.Buffer.from_bytearray(bytearray([fill]) * SIZE)
    return [client.aio_pwrite(data, number * SIZE) for number in range(DEPTH)]


def write_burst(client, fill):
    for cookie in send_burst(client, fill):
        while not client.aio_command_completed(cookie):
            client.poll(-1)


def test_writes_that_wait_end_with_their_gateway_and_spare_the_next_writer(stack_factory):
    stack = stack_factory()
    for name in ("quiet", "busy"):
        stack.create_volume(name, "1G")
    first = stack.gateway("busy")
    client = libnbd.connect(first.uri)

    def some_waited():
        write_burst(client, 1)
        return stack.chunkserver_metric("delayed_writes_total") > 0

    with quiet_writer(stack.gateway("quiet").uri):
        wait_until(some_waited, "a delayed write", interval=0)
        last, *_ = send_burst(client, 2)
        while not client.aio_command_completed(last):
            client.poll(-1)
        first.daemon.kill()
        successor = libnbd.connect(stack.gateway("busy").uri)
        write_burst(successor, 3)
    assert same(successor.pread(DEPTH * SIZE, 0), bytes([3]) * (DEPTH * SIZE))


def test_uncached_local_reads_of_a_quiet_volume_delay_a_busy_one(stack_factory):
    stack = stack_factory()
    for name in ("quiet", "busy"):
        stack.create_volume(name, "1G")
    reader, busy = (libnbd.connect(stack.gateway(name).uri) for name in ("quiet", "busy"))
    reader.pwrite(b"\7" * (8 << 20), 0)
    files = wait_until(lambda: list(stack.folder.glob("chunkserver*/chunks/*/chunk_*")))
    for _ in range(10):  # the gateway gets the file
        reader.pread(4096, 0)
    done = threading.Event()

    def read():
        while not done.is_set():
            for path in files:
                with path.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            for offset in reversed(range(0, 8 << 20, 1 << 20)):
                assert reader.pread(4096, offset) == b"\7" * 4096

    def some_waited():
        for _ in range(20):
            write_burst(busy, 1)
        return stack.chunkserver_metric("delayed_writes_total") > 10 * DEPTH

    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read)
        try:
            wait_until(some_waited, "delayed writes", interval=0)
        finally:
            done.set()
        reading.result()


@pytest.mark.parametrize("is_on", [True, False])
def test_up_delays_writes_unless_told_not_to(tmp_path, is_on):
    address = free_address()
    options = ("--metrics", address, *(() if is_on else ("--no-fair-admission",)))

    def delayed_after_bursts():
        for _ in range(50):
            write_burst(client, 1)
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=LIMIT_S) as page:
            text = page.read().decode()
        return float(re.findall(r"^\w+_delayed_writes_total\S* (.+)$", text, re.MULTILINE)[0])

    with Up(tmp_path, *options, volumes=("disk:1G", "quiet:1G")) as up:
        client = libnbd.connect(up.uri)
        with quiet_writer(up.ready["volumes"]["quiet"]):
            if is_on:
                wait_until(delayed_after_bursts, "a delayed write", interval=0)
            else:
                assert delayed_after_bursts() == 0
