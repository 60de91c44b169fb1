# SPDX-License-Identifier: BSD-3-Clause
"""The order of notifications and of replies that tell the kernel a size."""

import asyncio
import subprocess
import threading
import time
from types import SimpleNamespace

import pytest
from support.waiting import LIMIT_S, wait_until

from gateway.fs.client import callers, pages
from gateway.proto import fs_pb2 as pb


class Kernel:
    size = 0

    async def finish_raises(self, number):
        pass

    async def drop_pages(self, number):
        pass

    async def raise_size(self, number, size):
        self.size = size()


def grow(file, size):
    file.inode, file.size = pb.Inode(id=1, size=size, version=size, data_version=size), size
    return file.inode


@pytest.fixture
def cache():
    return pages.Pages(Kernel())


@pytest.fixture
def file(cache):
    made = SimpleNamespace(unapplied=None)
    cache.assume(grow(made, 10))
    return made


async def test_reply_has_the_size_that_the_kernel_got_after_the_change(cache, file):
    result = grow(file, 20)
    grow(file, 30)
    assert await cache.prepare_reply(file, result, 0) == cache.kernel.size == 30


@pytest.mark.parametrize("thread", ["running", "hidden"])
async def test_size_is_not_raised_while_a_reply_could_lower_it_again(cache, file, busy, thread):
    began_s, pid = time.monotonic(), busy.pid if thread == "running" else 0
    await cache.prepare_reply(file, file.inode, pid)
    grow(file, 20)
    await cache.refresh(file)
    assert time.monotonic() >= began_s + (pages.APPLY_S / 2 if pid else pages.APPLY_HIDDEN_S)
    assert cache.kernel.size == 20


async def test_thread_that_gets_no_cpu_is_awaited(cache, file, monkeypatch):
    """As one whose control group is throttled."""
    monkeypatch.setattr(pages, "APPLY_S", 0.01)
    monkeypatch.setattr(callers, "cpu_seconds", lambda _: used_s)
    used_s = 1.0
    await cache.prepare_reply(file, file.inode, threading.get_native_id())
    grow(file, 20)
    refreshing = asyncio.ensure_future(cache.refresh(file))
    await asyncio.wait([refreshing], timeout=20 * pages.APPLY_S)
    assert cache.kernel.size < 20
    used_s += 1
    await asyncio.wait_for(refreshing, LIMIT_S)
    assert cache.kernel.size == 20


@pytest.fixture
def busy():
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as child:
        wait_until(lambda: callers.cpu_seconds(child.pid))
        yield child
        child.kill()


@pytest.fixture
def sleeper():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        wait_until(lambda: not callers.find(child.pid).is_running)
        yield child


@pytest.mark.parametrize("is_gone", [False, True])
async def test_thread_that_has_run_delays_nothing(cache, file, sleeper, is_gone, monkeypatch):
    monkeypatch.setattr(pages, "APPLY_S", float("inf"))
    monkeypatch.setattr(pages, "APPLY_HIDDEN_S", float("inf"))
    await cache.prepare_reply(file, file.inode, sleeper.pid)
    if is_gone:
        sleeper.communicate()
    grow(file, 20)
    await asyncio.wait_for(cache.refresh(file), LIMIT_S)
    assert cache.kernel.size == 20
