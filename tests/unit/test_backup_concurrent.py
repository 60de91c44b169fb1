# SPDX-License-Identifier: BSD-3-Clause
"""Backups are written and deleted at the same time, in every order that a seed gives: what is
listed can always be restored."""

import os
import random
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from obstore.store import MemoryStore
from support.backup_records import backup_id
from support.memory_target import MemoryTarget

from gateway.backup.layout import Part, Piece
from gateway.backup.records import Backup, Plan
from gateway.backup.repository import Repository
from gateway.errors import StorageError

DAY = timedelta(days=1)


class Turns:
    """Several threads, of which one runs at a time: at each request to the target the seed says
    which goes on."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._condition = threading.Condition()
        self._running: set[int] = set()
        self._next = 0

    def run(self, functions: Sequence[Callable[[], None]]) -> None:
        """Runs them to their ends. An error of one is raised."""
        errors: list[BaseException] = []

        def call(number: int, function: Callable[[], None]) -> None:
            try:
                self._wait(number)
                function()
            except BaseException as error:  # noqa: BLE001 - for the main thread
                errors.append(error)
            finally:
                with self._condition:
                    self._running.discard(number)
                    self._choose()

        threads = [
            threading.Thread(target=call, args=(i, function), name=str(i))
            for i, function in enumerate(functions)
        ]
        self._running = set(range(len(threads)))
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if errors:
            raise errors[0]

    def step(self) -> None:
        """Called by a thread before each request."""
        if self._running:
            with self._condition:
                self._choose()
            self._wait(int(threading.current_thread().name))

    def _choose(self) -> None:
        # Most often the same goes on: so one stands still while another does a lot.
        if self._running and (self._next not in self._running or self._random.random() < 0.2):
            self._next = self._random.choice(sorted(self._running))
        self._condition.notify_all()

    def _wait(self, number: int) -> None:
        with self._condition:
            self._condition.wait_for(lambda: self._next == number)


def back_up(repository: Repository, number: int) -> None:
    """A backup that needs half of the last one's pieces, and a new one."""
    plan = Plan(
        id=backup_id(number),
        **{"volume": "/disk", "volume_uuid": "uuid", "size": 0, "snapshot": ""},
        **{"snapshot_uuid": "", "snapshot_number": number, "taken": True, "base": ""},
        **{"created_us": number, "host": "", "pid": os.getpid()},
    )
    plan = repository.begin_from(plan, reversed(repository.ids()))
    base = repository.pieces(plan.base) if plan.base else []
    pieces = [piece for piece in base if random.Random(f"{number} {piece.name}").random() < 0.5]
    content = str(number).encode()
    name = f"{plan.id}/{repository.seal.digest(content)}"
    stored = repository.write_piece(name, content)
    made = Piece(name, stored, len(content), (Part(number, 1, 0),))
    values = {name: getattr(plan, name) for name in Plan.__slots__}
    repository.finish(Backup(**values, read=0, added=0), [*pieces, made])


def prune(repository: Repository, give_up: timedelta = DAY, keep: int = 1) -> None:
    ids = repository.ids()
    repository.mark_deleted(ids[: len(ids) - keep])
    repository.sweep(give_up)


def two_backups(seed: int) -> tuple[Turns, Repository]:
    turns = Turns(seed)
    repository = Repository(MemoryTarget(MemoryStore(), turns.step), None, create=True)
    back_up(repository, 1)
    back_up(repository, 2)
    return turns, repository


def several(*calls: Any) -> None:
    for function, *arguments in calls:
        function(*arguments)


def check_all(repository: Repository) -> None:
    for name in repository.ids():
        repository.backup(name)
        for piece in repository.pieces(name):
            repository.content(piece)


@pytest.mark.parametrize("part", range(4))
def test_no_piece_is_lost_and_none_is_left(part: int) -> None:
    for seed in range(part * 100, part * 100 + 100):
        turns, repository = two_backups(seed)
        turns.run(
            [
                partial(several, (back_up, repository, 3)),
                partial(several, (back_up, repository, 4), (back_up, repository, 5)),
                partial(several, (prune, repository), (prune, repository)),
                partial(prune, repository, keep=0),
            ]
        )
        check_all(repository)
        repository.mark_deleted(repository.ids())
        repository.sweep(DAY)
        left = [f.name for kind in ("pieces", "maps", "backups", "deleted", "unfinished")
                for f in repository.target.list(kind)]  # fmt: skip
        assert not left, f"seed {seed}"


def test_who_was_given_up_says_so_and_loses_only_its_own_backup() -> None:
    given_up = 0
    for seed in range(200):
        turns, repository = two_backups(seed)
        try:
            turns.run([partial(back_up, repository, 3), partial(prune, repository, timedelta())])
        except StorageError as error:
            assert "was abandoned" in error.message
            given_up += 1
        check_all(repository)
        assert repository.ids(), f"seed {seed}"
    assert given_up


def test_no_piece_is_lost_when_a_full_target_is_pruned_without_marks() -> None:
    for seed in range(200):
        turns, repository = two_backups(seed)
        turns.run(
            [
                partial(back_up, repository, 3),
                partial(repository.delete_records, repository.ids()),
                partial(several, (repository.sweep, DAY), (repository.sweep, DAY)),
            ]
        )
        check_all(repository)
