# SPDX-License-Identifier: BSD-3-Clause
"""Long work succeeds while it advances, shows progress, and can be cancelled."""

import itertools
import threading
import tracemalloc
from types import SimpleNamespace

import pytest
from obstore.store import MemoryStore
from support.backup_records import backup_id
from support.memory_target import MemoryTarget, MemoryVolume
from support.waiting import wait_until

from gateway.api import images
from gateway.backup import repository, write
from gateway.base import timeouts
from gateway.base.progress import Monitor
from gateway.cli import progress
from gateway.core import Extent
from gateway.errors import BusyError, InvalidArgumentError, OperationCancelledError
from gateway.fs import stage
from gateway.proto import fs_pb2
from gateway.transfer.steps import Steps
from gateway.volume_rules import AWAITS_DELETION
from gateway.volumes import deletions, scanning, space

GIB, TIB = 1 << 30, 1 << 40


@pytest.fixture
def slow_clock(monkeypatch):
    """Ten seconds pass between two readings, and the waits do not sleep."""
    clock = SimpleNamespace(monotonic=itertools.count(0, 10).__next__, sleep=lambda _: None)
    for module in (timeouts, deletions, stage):
        monkeypatch.setattr(module, "time", clock)


class FullVolume:
    def __init__(self, size):
        self.size, self.asked = size, []

    def info(self):
        return self

    def data_extents(self, length, offset):
        self.asked.append((offset, length))
        for at in range(offset, offset + length, GIB):
            yield Extent(at, min(GIB, offset + length - at), False, False)

    def changes(self, since, length, offset):
        self.asked.append((offset, length))
        return [(offset, length)]


SCANS = {
    "data": lambda volume, monitor: [e[:2] for e in scanning.data(volume, monitor)],
    "changes": lambda volume, monitor: scanning.changes(volume, 1, volume.size, monitor),
}


@pytest.mark.parametrize("scan", SCANS.values(), ids=SCANS)
def test_scan_covers_the_volume_and_reports_progress(scan):
    shown, volume = [], FullVolume(TIB + 4096)
    assert scanning.gaps(scan(volume, Monitor(shown.append)), volume.size) == []
    done = [one.done for one in shown]
    assert len(done) > 3
    assert done == sorted(done)
    assert done[-1] == shown[-1].total == volume.size


@pytest.mark.parametrize("scan", SCANS.values(), ids=SCANS)
def test_scan_ends_when_it_is_cancelled(scan):
    cancel, shown = threading.Event(), []
    with pytest.raises(OperationCancelledError):
        scan(FullVolume(TIB), Monitor(lambda now: (shown.append(now), cancel.set()), cancel))
    assert shown[-1].done < TIB


def test_few_changes_need_few_queries():
    volume = FullVolume(64 * TIB)
    list(scanning.data(volume, near=[(0, 4096), (8192, 4096), (TIB, 4096)]))
    assert volume.asked == [(0, 12288), (TIB, 4096)]


def test_plan_of_a_copy_takes_no_memory_for_each_step():
    tracemalloc.start()
    try:
        steps = Steps(FullVolume(TIB), [(0, TIB)], Monitor())
        assert next(iter(steps)) == (0, 1 << 20, False)
        assert tracemalloc.get_traced_memory()[1] < steps.count == 1 << 20
    finally:
        tracemalloc.stop()


def test_query_draws_no_bar_until_it_is_slow(monkeypatch, capfd):
    monkeypatch.setattr(progress.os, "isatty", lambda _: True)
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    for delay_s, is_drawn in ((3600, False), (0, True)):
        monkeypatch.setattr(progress, "QUERY_DELAY_S", delay_s)
        with progress.query_bar(SimpleNamespace(json=False)) as bar:
            Monitor(bar).report("scan", 1, 2)
        assert ("scan" in capfd.readouterr().err) == is_drawn


def test_fluctuation_is_not_progress(slow_clock):
    deadline = timeouts.ProgressDeadline(25)
    assert not any(deadline.has_expired(left) for left in range(100, 0, -1))
    assert any(deadline.has_expired(left) for left in [5, 1] * 3)


def test_parent_waits_while_the_deletion_of_its_clone_advances(slow_clock):
    def refusing(positions):
        def delete():
            for position in positions:
                raise BusyError(f"{AWAITS_DELETION} (at {position} GiB)")

        return delete

    deletions.after_clones(refusing(step // 2 for step in range(100)), print)
    with pytest.raises(BusyError):
        deletions.after_clones(refusing(iter([7] * 100)), print)


def test_import_waits_while_space_is_being_freed(slow_clock, monkeypatch):
    free = itertools.count()
    monkeypatch.setattr(space, "free_bytes", lambda *_: next(free))
    monitor = SimpleNamespace(notify=print, sleep=lambda _: None)
    importer = SimpleNamespace(session=None, path="/v", monitor=monitor)
    images._Import._await_space(importer, SimpleNamespace(pool=None), 100)
    assert next(free) == 101


def test_stage_waits_while_deleted_files_are_being_removed(slow_clock):
    def describe(left):
        totals = fs_pb2.Totals(unlinked=fs_pb2.Usage(inodes=left))
        return fs_pb2.Description(stuck_slices=left, totals=totals)

    link = SimpleNamespace(describe=map(describe, range(100, -1, -1)).__next__)
    assert stage.stuck_slices(link, Monitor()) == 0


def new_repository():
    return repository.Repository(MemoryTarget(MemoryStore(), lambda: None), None, create=True)


def test_backup_shows_that_it_is_alive_during_a_long_scan(monkeypatch):
    monkeypatch.setattr(write, "NOTE_S", 0.001)
    target = new_repository()
    plan = repository.Plan(
        id=backup_id(1), volume="/v", volume_uuid="v", size=4096, snapshot="/v@1", base="",
        snapshot_uuid="1", snapshot_number=1, taken=True, created_us=1, host="h", pid=1,
    )  # fmt: skip
    target.begin(plan)

    class Slow(MemoryVolume):
        def data_extents(self, length, offset):
            before = target._notes(plan.id)
            wait_until(lambda: target._notes(plan.id) - before, "a sign of life")
            return super().data_extents(length, offset)

    writer = write.Writer(target, plan, Slow(b"x" * 4096, 4096), streams=1, rate=0)
    assert writer.run(None, print).read == 4096


def test_object_that_could_not_be_read_again_is_not_written(monkeypatch):
    assert repository.OBJECT_MAX > 140 * (
        64 * TIB // (4 << 20)
    )  # the map of a full volume of 64 TiB
    target = new_repository()
    monkeypatch.setattr(repository, "OBJECT_MAX", 10)
    with pytest.raises(InvalidArgumentError, match="too much data"):
        target.write("maps/x", bytes(11))
