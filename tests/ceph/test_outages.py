# SPDX-License-Identifier: BSD-3-Clause
"""Daemons of a Ceph cluster with three OSDs fail under a load that checks every answer."""

import contextlib
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.ceph import Ceph
from support.stack import hanging
from support.waiting import wait_until

from gateway import core, errors

pytestmark = pytest.mark.timeout(600)

CELLS = 8
OBJECT = 4 << 20


@pytest.fixture(scope="module")
def ceph(tmp_path_factory):
    with Ceph(tmp_path_factory.mktemp("ceph"), osds=3, durable=True) as cluster:
        yield cluster
    shutil.rmtree(cluster.folder)


class Cell:
    """One block. It holds the last acknowledged write, or a later one that timed out."""

    def __init__(self, offset):
        self.offset, self.allowed = offset, {bytes(4096)}
        self.rounds = self.timeouts = 0

    def run(self, volume, stop):
        while not stop.wait(0.05):
            data = random.randbytes(4096)
            try:
                assert volume.pread(4096, self.offset) in self.allowed
                self.allowed.add(data)
                volume.pwrite(data, self.offset)
                self.allowed = {data}
                self.rounds += 1
            except errors.DeadlineError:
                self.timeouts += 1


@contextlib.contextmanager
def _load(stack, **options):
    stack.create_volume("disk", CELLS * OBJECT)
    cells, stop = [Cell(i * OBJECT) for i in range(CELLS)], threading.Event()
    with core.Client(stack.mds_address) as client:
        with client.open_volume("disk", **options) as volume, ThreadPoolExecutor(CELLS) as pool:
            threads = [pool.submit(cell.run, volume, stop) for cell in cells]
            try:
                _await_all(cells, "rounds")
                yield cells
                _await_all(cells, "rounds")
            finally:
                stop.set()
                for thread in threads:
                    thread.result()
        with client.open_volume("disk", read_only=True) as volume:
            assert all(volume.pread(4096, cell.offset) in cell.allowed for cell in cells)


def _await_all(cells, counter):
    goals = {cell: getattr(cell, counter) + 2 for cell in cells}
    wait_until(lambda: all(getattr(c, counter) >= n for c, n in goals.items()), counter, limits=3)


def test_default_timeout_outlasts_a_frozen_osd_and_monitor(stack, ceph):
    with _load(stack) as cells:
        with hanging(ceph.mon):
            _await_all(cells, "rounds")
        with hanging(ceph.osds[0]):
            _await_all(cells, "rounds")
    assert not any(cell.timeouts for cell in cells)


def test_every_request_ends_when_an_osd_dies_while_the_monitor_is_frozen(stack, ceph):
    with _load(stack, io_timeout=3) as cells:
        with hanging(ceph.mon):
            ceph.osds[1].kill()
            _await_all(cells, "timeouts")
        _await_all(cells, "rounds")
        ceph.osds[1].start()


def test_acknowledged_writes_survive_a_kill_of_all_osds(stack, ceph):
    with _load(stack):
        for osd in ceph.osds:
            osd.kill()
        for osd in ceph.osds:
            osd.start()
