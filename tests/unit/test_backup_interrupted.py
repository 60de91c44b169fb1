# SPDX-License-Identifier: BSD-3-Clause
"""A backup whose process dies before any of its requests goes on, and leaves nothing behind."""

import contextlib
import itertools
import os
import random
import socket
import threading
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from obstore.store import MemoryStore
from support.backup_records import backup_id
from support.memory_target import MemoryTarget, MemoryVolume

from gateway.backup import hold, layout
from gateway.backup.about import ABOUT
from gateway.backup.layout import Range
from gateway.backup.names import new_id
from gateway.backup.records import Backup, Plan
from gateway.backup.repository import Repository
from gateway.backup.target import Target
from gateway.backup.write import NOTE_PIECES, Writer
from gateway.errors import BusyError, NotFoundError, StorageError

BLOCK = 16 << 10
SIZE = 4 * NOTE_PIECES * BLOCK
A, B = backup_id(10), backup_id(11)


@pytest.fixture(autouse=True)
def _a_piece_for_each_block(monkeypatch):
    monkeypatch.setattr(layout, "SMALL", layout.PIECE // BLOCK)


class DeadError(Exception):
    """The process is no more."""


class Life:
    """Of so many requests."""

    def __init__(self, requests: int) -> None:
        self._left = requests
        self._lock = threading.Lock()

    def live(self) -> None:
        with self._lock:
            self._left -= 1
            if self._left < 0:
                raise DeadError


_PLAN_NUMBERS = itertools.count()


def restore(repository: Repository, backup: Backup, volume: MemoryVolume) -> None:
    for piece in repository.pieces(backup.id):
        content = memoryview(repository.content(piece))
        for part in piece.parts:
            volume.pwrite(content[part.start : part.start + part.length], part.offset)


def back_up(
    store: MemoryStore, number: int, volume: Any, changed: list[Range] | None, requests: int = 1000
) -> Backup:
    """As the command does it."""
    repository = Repository(MemoryTarget(store, Life(requests).live), None, create=True)
    plan = repository.resume("uuid", "/disk", {str(number)}, None)
    if plan is None:
        plan = Plan(
            **{"id": backup_id(next(_PLAN_NUMBERS)), "volume": "/disk"},
            **{"volume_uuid": "uuid", "size": SIZE, "snapshot": f"/disk@{number}", "base": ""},
            **{"snapshot_uuid": str(number), "snapshot_number": number, "taken": True},
            **{"created_us": number, "host": socket.gethostname(), "pid": os.getpid()},
        )
        plan = repository.begin_from(plan, reversed(repository.ids()))
    since = changed if plan.base else None
    return Writer(repository, plan, volume, streams=2, rate=0).run(since, lambda _: None)


def objects(store: MemoryStore) -> set[str]:
    return {one["path"] for one in store.list().collect()}


def needed(store: MemoryStore, kept: list[str]) -> set[str]:
    """All that there has to be for these backups."""
    found = Repository(MemoryTarget(store, lambda: None), None)
    pieces = {f"pieces/{piece.name}" for name in kept for piece in found.pieces(name)}
    return {ABOUT, *pieces} | {f"{k}/{n}" for k in ("backups", "maps") for n in kept}


def told(found: Repository) -> set[str]:
    """What `copygate backup check` finds when all that died is given up."""
    return {orphan.name for orphan in found.sweep(timedelta(0), look=True).objects}


def test_what_a_task_left_that_died_is_found_and_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A backup that nobody goes on with, and a pruning."""
    monkeypatch.setattr("gateway.backup.repository.SILENT", timedelta(0))
    volume = MemoryVolume(random.Random(1).randbytes(SIZE), BLOCK)
    changed = [(at, BLOCK) for at in range(0, SIZE // 2, BLOCK)]
    later = MemoryVolume(random.Random(2).randbytes(SIZE // 2) + volume.content[SIZE // 2 :], BLOCK)
    for requests in itertools.count():
        store, died = MemoryStore(), 0
        first = back_up(store, 1, volume, None).id
        with contextlib.suppress(DeadError):
            back_up(store, 2, later, changed, requests)
            died -= 1
        died += 1
        found = Repository(MemoryTarget(store, lambda: None), None)
        kept = found.ids()
        assert told(found) == objects(store) - needed(store, kept), f"after {requests} requests"
        with contextlib.suppress(DeadError):
            pruning = Repository(MemoryTarget(store, Life(requests).live), None)
            pruning.mark_deleted([first])
            pruning.sweep(timedelta(0))
            died -= 1
        died += 1
        left = found.ids()
        assert told(found) == objects(store) - needed(store, left), f"after {requests} requests"
        found.sweep(timedelta(0))
        assert objects(store) == needed(store, left), f"after {requests} requests"
        if not died:
            break
    assert requests > 30


def test_a_backup_that_died_goes_on_and_leaves_nothing() -> None:
    pick = random.Random(1)
    before = pick.randbytes(SIZE // 2) + bytes(SIZE // 2)
    changed = [(at, BLOCK) for at in range(SIZE // 4, SIZE, BLOCK)]
    after = before[: SIZE // 4] + pick.randbytes(SIZE // 4 * 3 - BLOCK) + bytes(BLOCK)
    for requests in itertools.count():
        store = MemoryStore()
        back_up(store, 1, MemoryVolume(before, BLOCK), None)
        volume = MemoryVolume(after, BLOCK)
        try:
            last = back_up(store, 2, volume, changed, requests)
            died = False
        except DeadError:
            last = back_up(store, 2, volume, changed)
            died = True
        repository = Repository(MemoryTarget(store, lambda: None), None)
        for name, content in ((repository.ids()[0], before), (last.id, after)):
            restored = MemoryVolume(bytes(SIZE), BLOCK)
            found = repository.backup(name)
            restore(repository, found, restored)
            assert restored.content == content, f"after {requests} requests"
        swept = repository.sweep(timedelta(days=1))
        # What is written again after an interruption replaces itself.
        assert (swept.objects, swept.unfinished) == ([], []), f"after {requests} requests"
        assert not repository.names("unfinished"), f"after {requests} requests"
        if not died:
            break
    assert requests > 30


def test_another_process_that_has_its_number_now_holds_nobody_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As after a restart of the machine."""
    target = Repository(MemoryTarget(MemoryStore(), lambda: None), None, create=True)
    target.begin(
        Plan(
            **{"id": A, "volume": "/disk", "volume_uuid": "uuid", "size": SIZE, "base": ""},
            **{"snapshot": "/disk@1", "snapshot_uuid": "1", "snapshot_number": 1, "taken": True},
            **{"created_us": 1, "host": socket.gethostname(), "pid": os.getppid()},
        )
    )
    target.note(A, [])
    with pytest.raises(BusyError):
        target.resume("uuid", "/disk", {"1"}, None)
    monkeypatch.setattr("gateway.backup.repository.SILENT", timedelta(0))
    found = target.resume("uuid", "/disk", {"1"}, None)
    assert found is not None
    assert found.id == A


def test_only_its_writer_releases_a_backup() -> None:
    target = Repository(MemoryTarget(MemoryStore(), lambda: None), None, create=True)
    plan = target.begin_from(replace(plan_of(A, "one"), host="elsewhere"), [])
    target.release(replace(plan, pid=1))
    with pytest.raises(BusyError):
        target.resume("one", "/one", {"1"}, None)
    target.release(plan)
    resumed = target.resume("one", "/one", {"1"}, None)
    assert resumed is not None
    assert (resumed.id, resumed.pid) == (A, os.getpid())
    target.abandon(A)
    with pytest.raises(NotFoundError):
        target.release(resumed)
    assert not target.names("unfinished")


def test_what_is_being_restored_is_not_pruned() -> None:
    store = MemoryStore()
    content = MemoryVolume(random.Random(5).randbytes(SIZE), BLOCK)
    backup = back_up(store, 1, content, None)
    repository = Repository(MemoryTarget(store, lambda: None), None)
    restored = MemoryVolume(bytes(SIZE), BLOCK)
    with hold.held(repository, backup):
        repository.mark_deleted([backup.id])
        assert repository.sweep(timedelta(days=1)).needed == [backup.id]
        restore(repository, backup, restored)
    assert restored.content == content.content
    with pytest.raises(NotFoundError), hold.held(repository, backup):
        pass
    repository.sweep(timedelta(days=1))
    assert not repository.names("pieces")
    assert not repository.names("unfinished")


def plan_of(name: str, volume: str) -> Plan:
    """Of a process that is no more."""
    return Plan(
        **{"id": name, "volume": f"/{volume}", "volume_uuid": volume, "size": 1, "base": ""},
        **{"snapshot": f"/{volume}@1", "snapshot_uuid": "1", "snapshot_number": 1, "taken": True},
        **{"created_us": 1, "host": socket.gethostname(), "pid": 2**22 - 5},
    )


def test_what_a_power_failure_left_empty_stands_in_nobody_s_way(tmp_path: Path) -> None:
    repository = Repository(Target(str(tmp_path)), None, create=True)
    repository.begin(plan_of(A, "one"))
    repository.note(A, [])
    (tmp_path / f"unfinished/{A}/plan").write_bytes(b"")
    assert repository.resume("two", "/two", {"1"}, None) is None
    repository.sweep(timedelta(0))
    repository.begin(plan_of(B, "one"))
    repository.note(B, [])
    note = next(p for p in (tmp_path / f"unfinished/{B}").iterdir() if p.name != "plan")
    note.write_bytes(b"")
    found = repository.resume("one", "/one", {"1"}, None)
    assert found is not None
    assert repository.noted(found.id) == []


def test_pruning_leaves_what_is_not_ours_alone(tmp_path: Path) -> None:
    repository = Repository(Target(str(tmp_path)), None, create=True)
    (tmp_path / "#recycle").mkdir()
    (tmp_path / "letters").mkdir()
    letter = tmp_path / "letters/invoice #12.pdf"
    letter.touch()
    rest = tmp_path / f"pieces/{A}/{64 * '0'}#1"
    rest.parent.mkdir(parents=True)
    rest.touch()
    for path in (tmp_path / "#recycle", letter, rest):
        os.utime(path, (1, 1))
    repository.sweep(timedelta(days=1))
    assert letter.exists()
    assert not rest.exists()


def test_loser_of_two_resuming_processes_gets_a_busy_error(tmp_path):
    repository = Repository(Target(str(tmp_path), create=True), None, create=True)
    plan = Plan(new_id(datetime.now(UTC)), "/v", "u", 4096, "/v@s", "s", 1, True, "", 0, "host", 1)
    repository.begin(replace(plan, pid=2))
    with pytest.raises(BusyError) as lost:
        repository.finish(Backup(**asdict(plan), read=0, added=0), [])
    assert isinstance(lost.value, StorageError)
    assert lost.value.exit_code == BusyError.exit_code
