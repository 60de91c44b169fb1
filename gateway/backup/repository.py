# SPDX-License-Identifier: BSD-3-Clause
"""The backups that a target has. Who writes one and who deletes old ones need no lock: each looks
for the other's mark after it has set its own (docs/internals/backup-format.md)."""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import secrets
import socket
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import TypeVar

from gateway.backup import layout
from gateway.backup.seal import Seal
from gateway.backup.target import Found, Target
from gateway.errors import AccessError, BusyError, NotFoundError, StorageError

log = logging.getLogger(__name__)

ABOUT = "copygate-backups.json"
FORMAT = 1
SILENT = timedelta(minutes=10)
"""A backup that has written nothing for so long has ended."""
_RELEASED = 0
"""The process ID in the plan of a backup whose writer has stopped."""

_Record = TypeVar("_Record", bound="Plan")


@dataclass(frozen=True, slots=True)
class Plan:
    """A backup that is being written, or was when its process ended."""

    id: str
    volume: str
    volume_uuid: str
    size: int
    snapshot: str
    snapshot_uuid: str
    snapshot_number: int
    taken: bool
    """The snapshot was taken for it."""
    base: str
    """The backup that it takes unchanged pieces from, or ""."""
    created_us: int
    host: str
    pid: int


@dataclass(frozen=True, slots=True)
class Backup(Plan):
    """A backup that is there."""

    read: int
    """Bytes that were read of the volume."""
    added: int
    """Bytes that it added to the target."""

    @property
    def created(self) -> datetime:
        """When its snapshot was taken."""
        return datetime.fromtimestamp(self.created_us / 1e6, UTC)


def in_order(backups: Sequence[Backup], now: datetime) -> list[Backup]:
    """Oldest first. One of a time to come was taken while a clock was wrong: it is older than
    those of its volume whose snapshots have higher numbers. Pure."""
    now_us = int(now.timestamp() * 1e6)
    times: dict[str, int] = {}
    later: dict[str, int] = {}
    for backup in sorted(backups, key=lambda b: b.snapshot_number, reverse=True):
        time_us = backup.created_us
        if time_us > now_us:
            time_us = min(time_us, later.get(backup.volume_uuid, time_us))
        times[backup.id] = time_us
        later[backup.volume_uuid] = min(time_us, later.get(backup.volume_uuid, time_us))
    return sorted(backups, key=lambda b: (times[b.id], b.snapshot_number))


def new_id(now: datetime) -> str:
    """The name of a backup, in the order of time."""
    return f"{now:%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


class Repository:
    """``create`` makes one where there is none. Raises NotFoundError if there is none, AccessError
    if the key is another one."""

    def __init__(self, target: Target, key: bytes | None, *, create: bool = False) -> None:
        self.target = target
        self.seal = Seal(key)
        self.is_new = False
        """There were no backups, and no key."""
        self.id = self._open(create=create)

    def _open(self, *, create: bool = False) -> str:
        """Looks whether we know the format and have the key; returns the target's id."""
        try:
            about = json.loads(self.target.get(ABOUT, first=True))
        except NotFoundError as error:
            if not create:
                raise NotFoundError(
                    "there are no backups at the target", context={"target": self.target.url}
                ) from error
            self._make()
            return self._open()
        except ValueError as error:
            raise StorageError(
                f"{ABOUT} is damaged: {error}", context={"target": self.target.url}
            ) from error
        if about["format"] != FORMAT:
            raise StorageError(
                f"the backups have format {about['format']}, but this version reads {FORMAT}",
                context={"target": self.target.url},
                hint="upgrade Copygate",
            )
        if about["key"] != self.seal.check:
            wrong = (
                "they were encrypted with another key" if about["key"] else "they are not encrypted"
            )
            if about["key"] and not self.seal.check:
                wrong = "they are encrypted"
            raise AccessError(
                f"the key does not match the backups: {wrong}",
                context={"target": self.target.url},
                hint="use the same --key-file setting as for the first backup to this target",
            )
        return str(about["id"])

    def _make(self) -> None:
        """Somebody else may do the same now: one of them makes it, and the others take that. Where
        the store cannot tell who was first, all write the same; but for the key: see finish."""
        self.is_new = True
        about = {"format": FORMAT, "id": secrets.token_hex(4), "key": self.seal.check}
        if not self.target.put_first(ABOUT, json.dumps(about).encode()):
            about["id"] = hashlib.sha256(self.target.place.encode()).hexdigest()[:8]
            self.target.put(ABOUT, json.dumps(about).encode())

    def read(self, name: str) -> bytes:
        """The content of an object."""
        return self.seal.open(name, self.target.get(name))

    def write(self, name: str, content: bytes) -> None:
        """Writes an object."""
        self.target.put(name, self.seal.close(name, content))

    def write_piece(self, name: str, content: bytes | memoryview) -> int:
        """Returns how many bytes it takes. Its name says what is in it, better than a checksum."""
        name = f"pieces/{name}"
        sealed = self.seal.close(name, content, checksum=False)
        self.target.put(name, sealed)
        return len(sealed)

    # Backups

    def ids(self) -> list[str]:
        """The names of the backups that are there and not marked as deleted, in their order."""
        deleted = self.names("deleted")  # first: a mark goes after its backup
        return sorted(self.names("backups") - deleted)

    def backups(self) -> list[Backup]:
        """Those that are there and not marked as deleted, oldest first. A damaged record hides that
        backup alone, which is logged."""
        found = []
        for name in self.ids():
            record = f"backups/{name}"
            try:
                sealed = self.target.get(record)
            except NotFoundError:  # it is being deleted
                continue
            try:
                found.append(self._parsed(record, sealed, Backup))
            except StorageError as error:
                log.warning("skipping backup %s: %s", name, error)
        return in_order(found, datetime.now(UTC))

    def backup(self, name: str) -> Backup:
        """A backup by its name. Raises NotFoundError."""
        return self._record(f"backups/{name}", Backup)

    def pieces(self, name: str) -> list[layout.Piece]:
        """The pieces that a backup needs."""
        return self._listed(f"maps/{name}")

    def lost(self, pieces: Sequence[layout.Piece]) -> set[str]:
        """The names of those that somebody has deleted, or that are not whole."""
        writers = {piece.name.partition("/")[0] for piece in pieces}
        sizes = {f.name: f.size for name in writers for f in self.target.list(f"pieces/{name}")}
        return {p.name for p in pieces if sizes.get(f"pieces/{p.name}") != p.stored}

    def content(self, piece: layout.Piece) -> bytes:
        """What is in a piece. Raises StorageError if that is not what was written."""
        name = f"pieces/{piece.name}"
        content = self.seal.open(name, self.target.get(name), layout.PIECE)
        if piece.name.rpartition("/")[2] != self.seal.digest(content):
            raise StorageError(
                "a backup object is damaged: its content does not match the hash in its name",
                context={"object": name},
            )
        return content

    def is_kept(self, name: str) -> bool:
        """Whether a backup is there and is not marked as deleted."""
        # In this order: the mark goes after the backup.
        return not self.target.has(f"deleted/{name}") and self.target.has(f"backups/{name}")

    def names(self, folder: str) -> set[str]:
        """The names in "backups", "deleted" or "unfinished"."""
        return {_owner(found) for found in self.target.list(folder)}

    def _record(self, name: str, kind: type[_Record]) -> _Record:
        return self._parsed(name, self.target.get(name), kind)

    def _parsed(self, name: str, sealed: bytes, kind: type[_Record]) -> _Record:
        with _sensible(name):
            return kind(**json.loads(self.seal.open(name, sealed)))

    def _listed(self, name: str) -> list[layout.Piece]:
        with _sensible(name):
            return layout.decode(self.read(name))

    # A backup that is being written

    def begin(self, plan: Plan) -> None:
        """From now on nobody deletes what the backup writes, or its base's pieces."""
        self.write(f"unfinished/{plan.id}/plan", json.dumps(asdict(plan)).encode())

    def begin_from(self, plan: Plan, bases: Iterable[str]) -> Plan:
        """Begins with the first of these backups that is still there as the base."""
        for name in bases:
            based = replace(plan, base=name)
            self.begin(based)
            if self.is_kept(name):
                self.note(plan.id, [])  # by which resume knows that it was not given up
                return based
        self.begin(plan)
        self.note(plan.id, [])
        return plan

    def resume(
        self, uuid: str, volume: str, snapshots: Container[str], wanted: str | None
    ) -> Plan | None:
        """The interrupted backup of a volume to go on with: of the snapshot ``wanted``, or of one
        that was taken for it. That has to be among ``snapshots``. Others of the volume are given
        up. Raises BusyError if one is being written."""
        found = None
        for name, (plan, last) in self.unfinished().items():
            if plan.volume_uuid != uuid:
                continue
            if _is_alive(plan, last):
                raise BusyError(
                    "another backup of the volume is in progress",
                    context={"backup": name, "host": plan.host, "pid": plan.pid},
                    hint="wait until that backup has finished",
                )
            mine = _adopted(plan, volume)
            fits = mine.snapshot == wanted if wanted else plan.taken
            if self.target.has(f"backups/{name}"):
                self.forget(name)
            elif (
                found is None and fits and plan.snapshot_uuid in snapshots and self._take_over(mine)
            ):
                found = mine
            else:
                self.abandon(name)
        return found

    def release(self, plan: Plan) -> None:
        """Records that the backup's writer has stopped, so that any process can resume it now.
        Raises NotFoundError if the backup has finished or was abandoned."""
        stored = self._record(f"unfinished/{plan.id}/plan", Plan)
        if (stored.host, stored.pid) == (plan.host, plan.pid):
            self.begin(replace(stored, pid=_RELEASED))

    def _take_over(self, plan: Plan) -> bool:
        """Begins again what was interrupted. False: a pruning gives it up now. That deletes the
        notes before the plan: either they are gone now, or the plan will be when we finish."""
        notes = self._notes(plan.id)
        self.begin(plan)
        return bool(notes) and notes <= self._notes(plan.id)

    def _notes(self, name: str) -> set[str]:
        found = {found.name for found in self.target.list(f"unfinished/{name}")}
        return found - {f"unfinished/{name}/plan"}

    def unfinished(self) -> dict[str, tuple[Plan, datetime]]:
        """By name; and when each has written last."""
        last: dict[str, datetime] = {}
        for found in self.target.list("unfinished"):
            name = _owner(found)
            last[name] = max(found.modified, last.get(name, found.modified))
        plans = {}
        for name, modified in last.items():
            try:
                plans[name] = self._record(f"unfinished/{name}/plan", Plan), modified
            except NotFoundError:  # it has ended meanwhile; a rest of its notes does no harm
                continue
            except StorageError as error:  # the power failed
                log.warning("abandoning unfinished backup %s: %s", name, error)
        return plans

    def note(self, name: str, pieces: Sequence[layout.Piece]) -> None:
        """Notes what a backup has written, for when it is interrupted."""
        self.write(f"unfinished/{name}/{secrets.token_hex(8)}", layout.encode(pieces))

    def noted(self, name: str) -> list[layout.Piece]:
        """What an unfinished backup had written."""
        found: list[layout.Piece] = []
        for note in self._notes(name):
            try:
                found += self._listed(note)
            except StorageError as error:  # the power failed: its pieces are written again
                log.warning("skipping a progress record of unfinished backup %s: %s", name, error)
        return found

    def finish(self, backup: Backup, pieces: Sequence[layout.Piece]) -> None:
        """The backup is there from now on. Raises StorageError if it was taken for dead meanwhile:
        what it had written may be deleted, or another process goes on with it."""
        given_up = StorageError(
            "the backup was inactive for too long and was abandoned, or another process has "
            "resumed it",
            context={"backup": backup.id},
            hint="run the backup again",
        )
        try:
            plan = self._record(f"unfinished/{backup.id}/plan", Plan)
        except NotFoundError as error:
            raise given_up from error
        if (plan.host, plan.pid) != (backup.host, backup.pid):
            raise given_up
        self._open()  # somebody else may have made the target at the same moment, with another key
        self.write(f"maps/{backup.id}", layout.encode(pieces))
        self.write(f"backups/{backup.id}", json.dumps(asdict(backup)).encode())
        if not self.target.has(f"unfinished/{backup.id}/plan"):
            self.target.delete([f"backups/{backup.id}", f"maps/{backup.id}"])
            raise given_up
        self.forget(backup.id)

    def forget(self, name: str) -> None:
        """Deletes the notes of a backup."""
        self.target.delete(sorted(self._notes(name)))
        # The plan last, see _take_over; and without it nobody would know what the others are.
        self.target.delete([f"unfinished/{name}/plan"])

    def abandon(self, name: str) -> None:
        """Deletes what an interrupted backup had written: nobody else can need it."""
        self.target.delete([found.name for found in self.target.list(f"pieces/{name}")])
        self.target.delete([f"maps/{name}"])
        self.forget(name)

    # What nobody needs

    def mark_deleted(self, backups: Iterable[str]) -> None:
        """They are not listed any more, and sweep deletes them."""
        for name in backups:
            self.target.put(f"deleted/{name}", b"")

    def sweep(self, silent: timedelta, *, look: bool = False) -> Orphans:
        """Deletes what no backup needs, or with ``look`` only tells. Unfinished backups that have
        written nothing for ``silent`` are given up."""
        # In this order: a backup that begins now sees the marks, and what it writes is not among
        # the objects; one that ends now is in one of the later lists.
        marks = {_owner(found): found for found in self.target.list("deleted")}
        objects = {f.name: f for kind in ("pieces", "maps") for f in self.target.list(kind)}
        notes = list(self.target.list("unfinished"))
        working = self._working(silent, look=look)
        backups = {_owner(found): found for found in self.target.list("backups")}
        gone = (backups.keys() & marks) - {plan.base for plan in working.values()}
        for name in backups.keys() - gone:
            objects.pop(f"maps/{name}", None)
            needed = self._needed(name)
            if needed is None:
                # One that is being written may have built on it: begin again, with what is now.
                return self.sweep(silent, look=look)
            for piece in needed:
                objects.pop(f"pieces/{piece.name}", None)
        unused = [f for f in (*objects.values(), *notes) if _owner(f) not in working]
        records = [backups[name] for name in sorted(gone)]
        ended = [marks[name] for name in sorted((marks.keys() - backups.keys()) | gone)]
        if not look:
            # A backup goes before what it needs, and its mark last.
            for found in (records, unused, ended):
                self.target.delete([one.name for one in found])
            self.target.delete_parts(silent)
        kept = sorted((backups.keys() & marks) - gone)
        return Orphans([*records, *unused, *ended], sorted(working), kept)

    def _needed(self, name: str) -> list[layout.Piece] | None:
        """The pieces of a backup; None: somebody else has deleted it."""
        try:
            return self.pieces(name)
        except (NotFoundError, StorageError) as error:
            if not self.target.has(f"backups/{name}"):
                return None
            raise StorageError(
                f"nothing was deleted: cannot list the objects of a backup: {error.message}",
                context={"backup": name},
                hint=f"delete this unrestorable backup with `copygate backup prune TARGET {name}`",
            ) from error

    def _working(self, silent: timedelta, *, look: bool) -> dict[str, Plan]:
        """The unfinished backups that are not given up."""
        now = datetime.now(UTC)
        ended = {_owner(f): f.modified for f in self.target.list("backups")}
        working = {}
        for name, (plan, last) in self.unfinished().items():
            # One that is there may be about to look whether it was given up: see finish.
            end = ended.get(name)
            if now - end < SILENT if end else now - last < silent:
                working[name] = plan
            elif not look:
                self.forget(name)
        return working


@dataclass(frozen=True, slots=True)
class Orphans:
    """What a sweep found."""

    objects: list[Found]
    unfinished: list[str]
    """Backups that are being written, or can be gone on with."""
    needed: list[str]
    """Deleted backups that one of these still needs."""


def _owner(found: Found) -> str:
    """The backup that an object is of."""
    return found.name.split("/")[1]


@contextlib.contextmanager
def _sensible(name: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError) as error:
        raise StorageError(
            f"a backup object is malformed: {error}", context={"object": name}
        ) from error


def _is_alive(plan: Plan, last: datetime) -> bool:
    """Whether an unfinished backup is still being written, as far as can be told from here. After a
    restart of its machine another process may have its number."""
    if plan.pid == _RELEASED:
        return False
    if plan.host == socket.gethostname():
        if plan.pid == os.getpid():
            return False
        try:
            os.kill(plan.pid, 0)
        except ProcessLookupError:
            return False
        except PermissionError:
            pass
    return datetime.now(UTC) - last < SILENT


def _adopted(plan: Plan, volume: str) -> Plan:
    """The plan for this process; the volume may have another name now."""
    snapshot = f"{volume}@{plan.snapshot.rpartition('@')[2]}"
    return replace(
        plan, volume=volume, snapshot=snapshot, host=socket.gethostname(), pid=os.getpid()
    )
