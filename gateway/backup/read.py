# SPDX-License-Identifier: BSD-3-Clause
"""Checks whether backups could be restored."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from gateway.backup import archive
from gateway.backup.layout import Piece
from gateway.backup.repository import Repository
from gateway.backup.store import ArchivedError
from gateway.base.streams import parallel
from gateway.errors import NotFoundError, StorageError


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
    """Reads every object once. Without ``deep``, pieces are judged by their sizes, and only those
    that are known to be damaged or found archived are read. The findings are recorded at the
    target."""
    faults = []
    pieces: dict[str, Piece] = {}
    users: dict[str, list[str]] = defaultdict(list)
    for backup in backups:
        try:
            repository.backup(backup)
            needed = {piece.name: piece for piece in repository.pieces(backup)}
            with suppress(NotFoundError):  # it is optional
                repository.read(f"pools/{backup}")
        except (NotFoundError, StorageError, ArchivedError) as error:
            faults.append(Fault(str(error.context["object"]), error.message, [backup]))
            continue
        pieces |= needed
        for name in needed:
            users[name].append(backup)
    listed = {f.name.removeprefix("pieces/"): f for f in repository.target.list("pieces")}
    damaged, frozen = repository.damage.pieces(), set[str]()
    if not deep:
        present = [found for name, found in listed.items() if name in pieces and found.size]
        frozen = archive.archived(repository.target, present)

    def problem(piece: Piece) -> str:
        found = listed.get(piece.name)
        if found is None:
            return "the object is missing"
        if found.size != piece.stored:
            return f"the object has {found.size} bytes, expected {piece.stored}"
        if deep or piece.name in damaged or found.name in frozen:
            try:
                repository.content(piece)
            except (NotFoundError, StorageError, ArchivedError) as error:
                return error.message
        return ""

    # Closing stops the threads if `report` raises.
    with closing(parallel(problem, pieces.values(), streams)) as found:
        for count, (name, text) in enumerate(zip(pieces, found, strict=True), 1):
            if text:
                faults.append(Fault(f"pieces/{name}", text, users[name]))
                repository.damage.record(name)
            elif name in damaged:
                repository.damage.clear(name)
            report(100 * count // len(pieces))
    return faults
