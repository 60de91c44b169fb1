# SPDX-License-Identifier: BSD-3-Clause
"""When a disk counts as slow."""

import asyncio
import os
import threading
from types import SimpleNamespace

import pytest
from gateway.proto.cluster_pb2 import PACE_DOUBTFUL, PACE_QUICK, PACE_SLOW
from support.waiting import eventually

from gateway.chunkserver import pace
from gateway.chunkserver.pace import CHECK_S, Pace, Probes

MIB = 1 << 20


class Disk:
    def __init__(self):
        self.pace, self.now_s, self.written = Pace(), 0, 0

    def run(self, seconds, write_s, mib_per_s=0):
        """Returns each verdict of this time."""
        seen, end_s = [], self.now_s + seconds
        while self.now_s < end_s:
            for is_pending in [True] * int(write_s / CHECK_S) + [False]:
                self.now_s += CHECK_S
                self.written += mib_per_s * MIB * CHECK_S
                self.pace.check(self.now_s, self.written, is_pending=is_pending)
                seen.append(self.pace.value)
        return seen


@pytest.fixture
def disk():
    made = Disk()
    assert made.pace.value == PACE_DOUBTFUL  # or a restart would bring a slow disk back
    assert set(made.run(10, 0.01)) == {PACE_QUICK}
    return made


@pytest.mark.parametrize("write_s", [1.1, 3, 100])
def test_disk_is_slow_after_ten_seconds_of_late_writes_until_they_end(disk, write_s):
    assert 9 < disk.run(20, write_s, mib_per_s=5).index(PACE_SLOW) * CHECK_S < 15
    for _ in range(5):
        assert set(disk.run(2, 0.01) + disk.run(10, write_s, mib_per_s=100)) == {PACE_SLOW}
    assert disk.run(10, 0.01)[-2:] == [PACE_SLOW, PACE_QUICK]


def test_busy_disk_is_not_slow(disk):
    assert set(disk.run(600, 0.9)) == {PACE_QUICK}
    assert PACE_SLOW not in disk.run(600, 3, mib_per_s=20)


def test_occasional_stalls_do_not_add_up(disk):
    for _ in range(20):
        assert PACE_SLOW not in disk.run(1, 8) + disk.run(10, 0.01)


async def test_probes_time_the_real_write_and_ignore_its_errors(tmp_path, monkeypatch):
    responds, changes = threading.Event(), []
    probes = Probes(tmp_path, lambda: True, lambda: changes.append(probes.pace.value))

    def pwrite(*_):
        responds.wait()
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(pace, "CHECK_S", 0.01)
    monkeypatch.setattr(os, "pwrite", pwrite)
    running = asyncio.create_task(probes.run())
    try:
        await eventually(lambda: PACE_SLOW in changes, "a slow disk")
        responds.set()
        await eventually(lambda: PACE_QUICK in changes, "a quick disk")
    finally:
        responds.set()
        running.cancel()


@pytest.mark.parametrize("period_s", [1.7, 3.03, 3.3, 3.9])
async def test_disk_that_stalls_periodically_is_slow_in_any_phase(tmp_path, monkeypatch, period_s):
    """Writes end only at the end of a period. The clock is simulated."""

    async def sleep(seconds):
        disk.now_s += seconds
        if disk.now_s > 25:
            raise TimeoutError

    async def probe():
        write_s = (phase_s - disk.now_s) % period_s
        end_s = disk.now_s + write_s
        disk.run(CHECK_S / 2, write_s)
        disk.now_s = end_s

    monkeypatch.setattr(pace, "asyncio", SimpleNamespace(sleep=sleep))
    for phase_s in (period_s * tenth / 10 for tenth in range(10)):
        disk, probes = Disk(), Probes(tmp_path, lambda: True, lambda: None)
        disk.pace = probes.pace
        disk.run(CHECK_S, 0)
        monkeypatch.setattr(probes, "_probe", probe)
        with pytest.raises(TimeoutError):
            await probes.run()
        assert probes.pace.value == PACE_SLOW, phase_s
