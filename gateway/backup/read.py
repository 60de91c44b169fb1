# SPDX-License-Identifier: BSD-3-Clause
"""Backups are restored, and looked at whether they could be."""

from __future__ import annotations

import logging
import os
import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from gateway.backup.layout import Piece, Source
from gateway.backup.repository import Backup, Plan, Repository, new_id
from gateway.backup.streams import parallel
from gateway.errors import CopygateError, NotFoundError, StorageError

if TYPE_CHECKING:
    from gateway.core import Volume

log = logging.getLogger(__name__)

REPEAT_S = 3600
"""A hold that nobody has repeated for long is given up, as an interrupted backup is."""


@contextmanager
def held(repository: Repository, backup: Backup) -> Iterator[None]:
    """Meanwhile nobody deletes what the backup needs: for whoever prunes it looks as if another one
    were being built on it. Raises NotFoundError if it is being deleted already."""
    plan = Plan(**{field.name: getattr(backup, field.name) for field in fields(Plan)})
    # Of no volume: the next backup of that would wait for this one.
    plan = replace(plan, id=new_id(datetime.now(UTC)), volume_uuid="", base="")
    plan = replace(plan, host=socket.gethostname(), pid=os.getpid())
    over = threading.Event()

    def repeat() -> None:
        while not over.wait(REPEAT_S):
            with suppress(CopygateError):
                repository.begin(plan)

    try:
        plan = repository.begin_from(plan, [backup.id])
    except CopygateError as error:  # it may be full, or read-only
        log.warning("cannot lock the backup, so do not prune it during the restore: %s", error)
        yield
        return
    try:
        if not plan.base:
            raise NotFoundError("the backup is being deleted", context={"backup": backup.id})
        thread = threading.Thread(target=repeat, name="hold", daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
    finally:
        with suppress(CopygateError):
            repository.forget(plan.id)


def restore(
    repository: Source,
    backup: Backup,
    volume: Volume,
    *,
    streams: int,
    report: Callable[[int], None],
) -> int:
    """Writes a backup to a volume that is all zeros; returns how many bytes."""

    def write(piece: Piece) -> int:
        content = memoryview(repository.content(piece))
        for part in piece.parts:
            volume.pwrite(content[part.start : part.start + part.length], part.offset)
        return sum(part.length for part in piece.parts)

    pieces = repository.pieces(backup.id)
    written = 0
    for count, length in enumerate(parallel(write, pieces, streams), 1):
        written += length
        report(100 * count // len(pieces))
    volume.flush()
    return written


@dataclass(frozen=True, slots=True)
class Fault:
    """An object that is missing or damaged, and the backups that it makes worthless."""

    object: str
    problem: str
    backups: list[str]


def verify(
    repository: Repository,
    backups: Sequence[str],
    *,
    deep: bool,
    streams: int,
    report: Callable[[int], None],
) -> list[Fault]:
    """Looks whether all objects are there and have their sizes; ``deep``: and their contents."""
    faults = []
    pieces: dict[str, Piece] = {}
    users: dict[str, list[str]] = defaultdict(list)
    for backup in backups:
        try:
            repository.backup(backup)
            needed = {piece.name: piece for piece in repository.pieces(backup)}
        except (NotFoundError, StorageError) as error:
            faults.append(Fault(str(error.context["object"]), error.message, [backup]))
            continue
        pieces |= needed
        for name in needed:
            users[name].append(backup)
    sizes = {found.name: found.size for found in repository.target.list("pieces")}

    def problem(piece: Piece) -> str:
        size = sizes.get(f"pieces/{piece.name}")
        if size is None:
            return "the object is missing"
        if size != piece.stored:
            return f"the object has {size} bytes, expected {piece.stored}"
        if deep:
            try:
                repository.content(piece)
            except (NotFoundError, StorageError) as error:
                return error.message
        return ""

    # Closing stops the threads if `report` raises.
    with closing(parallel(problem, pieces.values(), streams)) as found:
        for count, (name, text) in enumerate(zip(pieces, found, strict=True), 1):
            if text:
                faults.append(Fault(f"pieces/{name}", text, users[name]))
            report(100 * count // len(pieces))
    return faults
