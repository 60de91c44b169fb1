# SPDX-License-Identifier: BSD-3-Clause
"""The backups that a target has. Who writes one and who deletes old ones need no lock: each looks
for the other's mark after it has set its own (docs/internals/backup-format.md)."""

import contextlib
import json
import logging
import os
import secrets
import socket
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial

from gateway.backup import archive, history, layout
from gateway.backup.about import open_target
from gateway.backup.damage import Damage
from gateway.backup.history import in_order
from gateway.backup.names import is_id, ours, owner
from gateway.backup.records import Backup, Plan
from gateway.backup.seal import Seal
from gateway.backup.store import ArchivedError, Found
from gateway.backup.target import Target
from gateway.base.streams import parallel
from gateway.errors import (
    BusyError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    StorageError,
)

log = logging.getLogger(__name__)

SILENT = timedelta(minutes=10)
"""A backup that has written nothing for so long has ended."""
OBJECT_MAX = 1 << 32
"""Bytes of an unpacked object. The map of a backup takes about 35 MB for each TiB of data."""
_RELEASED = 0
"""The process ID in the plan of a backup whose writer has stopped."""
_CLAIM = "cluster_"
_STREAMS = 16
"""Concurrent requests for records and listings. In a bucket, each takes a round trip."""


class SupersededError(BusyError, StorageError):
    """Another process has resumed or abandoned the backup. The target has not failed."""


class Repository:
    """``create`` makes one where there is none. Raises NotFoundError if there is none, AccessError
    if the key is another one."""

    def __init__(
        self,
        target: Target,
        key: bytes | None,
        *,
        create: bool = False,
        no_encryption: bool = False,
    ) -> None:
        self.target = target
        self.seal = Seal(key)
        self.damage = Damage(target)
        self._records: dict[Found, Backup] = {}
        """What `backups` has read. A record never changes, and each backup needs all of them."""
        self.id, self.is_new = open_target(
            target, self.seal, create=create, no_encryption=no_encryption
        )

    def read(self, name: str) -> bytes:
        """The content of an object."""
        return self.seal.open(name, self.target.get(name), OBJECT_MAX)

    def write(self, name: str, content: bytes) -> None:
        """Writes an object. Refuses one that could not be read again."""
        if len(content) > OBJECT_MAX:
            raise InvalidArgumentError(
                "the volume has too much data for one backup",
                context={"object": name, "bytes": len(content), "limit": OBJECT_MAX},
                hint="spread the data over several volumes",
            )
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
        return list(self._kept())

    def backups(self) -> list[Backup]:
        """Those that are there and not marked as deleted, oldest first. A damaged record hides that
        backup alone, which is logged."""
        listed, known = self._kept().values(), self._records
        new = [one for one in listed if one not in known]
        read = dict(zip(new, parallel(self._readable, new, _STREAMS), strict=True))
        records = {one: backup for one in listed if (backup := known.get(one) or read[one])}
        self._records = records
        origins = [one.name for one in ours(self.target, "history")]
        return in_order(history.with_origins(list(records.values()), origins), datetime.now(UTC))

    def _kept(self) -> dict[str, Found]:
        deleted = self.names("deleted")  # first: a mark goes after its backup
        listed = self._by_id("backups")
        return {name: listed[name] for name in sorted(listed.keys() - deleted)}

    def _readable(self, record: Found) -> Backup | None:
        try:
            sealed = self.target.get(record.name)
        except NotFoundError:  # it is being deleted
            return None
        try:
            return self._parsed(record.name, sealed, Backup)
        except StorageError as error:
            log.warning("skipping backup %s: %s", owner(record.name), error)
            return None

    def backup(self, name: str) -> Backup:
        """A backup by its name, without its origin. Raises NotFoundError."""
        return self._record(f"backups/{name}", Backup)

    def pieces(self, name: str) -> list[layout.Piece]:
        """The pieces that a backup needs."""
        return self._listed(f"maps/{name}")

    def lost(self, pieces: Sequence[layout.Piece]) -> set[str]:
        """The names of those that are missing, archived or known to be damaged."""
        writers = {piece.name.partition("/")[0] for piece in pieces}
        listings = parallel(
            lambda name: list(ours(self.target, f"pieces/{name}")), writers, _STREAMS
        )
        listed = {found.name: found for listing in listings for found in listing}
        whole = {
            piece.name: found
            for piece in pieces
            if (found := listed.get(f"pieces/{piece.name}")) and found.size == piece.stored
        }
        if frozen := archive.archived(self.target, list(whole.values())):
            log.warning(
                "%d objects at %s are in an archive storage class; exclude the target from the "
                "lifecycle rules that archive objects",
                len(frozen),
                self.target.url,
            )
        usable = {name for name, found in whole.items() if found.name not in frozen}
        return {piece.name for piece in pieces} - (usable - self.damage.pieces())

    def content(self, piece: layout.Piece) -> bytes:
        """What is in a piece. Raises StorageError or ArchivedError, and records the piece then."""
        name = f"pieces/{piece.name}"
        try:
            content = self.seal.open(name, self.target.get(name), layout.PIECE)
            if piece.name.rpartition("/")[2] == self.seal.digest(content):
                return content
        except StorageError, ArchivedError:
            self.damage.record(piece.name)
            raise
        self.damage.record(piece.name)
        raise StorageError(
            "a backup object is damaged: its content does not match the hash in its name",
            context={"object": name},
        )

    def repair(self, piece: layout.Piece, content: bytes | memoryview) -> bool:
        """Writes a lost piece again. False: it would not have the size that the maps state."""
        name = f"pieces/{piece.name}"
        sealed = self.seal.close(name, content, checksum=False)
        if len(sealed) != piece.stored:
            return False
        self.target.put(name, sealed)
        self.damage.clear(piece.name)
        return True

    def is_kept(self, name: str) -> bool:
        """Whether a backup is there and is not marked as deleted."""
        # In this order: the mark goes after the backup.
        return not self.target.has(f"deleted/{name}") and self.target.has(f"backups/{name}")

    def names(self, folder: str) -> set[str]:
        """The names in "backups", "deleted" or "unfinished"."""
        return set(self._by_id(folder))

    def _record[Record: Plan](self, name: str, kind: type[Record]) -> Record:
        return self._parsed(name, self.target.get(name), kind)

    def _parsed[Record: Plan](self, name: str, sealed: bytes, kind: type[Record]) -> Record:
        with _sensible(name):
            return kind(**json.loads(self.seal.open(name, sealed)))

    def _listed(self, name: str) -> list[layout.Piece]:
        with _sensible(name):
            return layout.decode(self.read(name))

    # A backup that is being written

    def begin(self, plan: Plan) -> None:
        """From now on nobody deletes what the backup writes, or its base's pieces."""
        if not is_id(plan.id):
            raise InvalidArgumentError(f"'{plan.id}' is not a backup ID", hint="use new_id()")
        self.write(f"unfinished/{plan.id}/plan", json.dumps(asdict(plan)).encode())

    def claim(self, name: str, cluster: str) -> None:
        """Records whose backup or restore has begun, so that no other cluster gives it up."""
        with contextlib.suppress(NoSpaceError):  # a restore must work from a full target
            self.target.put(f"unfinished/{name}/{_CLAIM}{cluster}", b"")

    def claims(self) -> dict[str, str]:
        """The cluster of each unfinished backup or restore that has recorded it."""
        names = (found.name for found in ours(self.target, "unfinished"))
        return {owner(name): name.partition(_CLAIM)[2] for name in names if _CLAIM in name}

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
        return {found for found in self._beside_plan(name) if _CLAIM not in found}

    def _beside_plan(self, name: str) -> set[str]:
        found = {found.name for found in ours(self.target, f"unfinished/{name}")}
        return found - {f"unfinished/{name}/plan"}

    def unfinished(self) -> dict[str, tuple[Plan, datetime]]:
        """By name; and when each has written last."""
        last: dict[str, datetime] = {}
        for found in ours(self.target, "unfinished"):
            name = owner(found.name)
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
        """The backup is there from now on. Raises SupersededError if it was taken for dead:
        what it had written may be deleted, or another process goes on with it."""
        given_up = SupersededError(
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
        # Somebody else may have made the target at the same moment, with another key.
        open_target(self.target, self.seal, create=True, no_encryption=not self.seal.key)
        self.write(f"maps/{backup.id}", layout.encode(pieces))
        record = asdict(backup)
        if any(record.pop("origin").values()):
            self.target.put(history.object_name(backup.id, backup.origin), b"")
        self.write(f"backups/{backup.id}", json.dumps(record).encode())
        if not self.target.has(f"unfinished/{backup.id}/plan"):
            self.target.delete([f"backups/{backup.id}", f"maps/{backup.id}"])
            raise given_up
        self.forget(backup.id)

    def forget(self, name: str) -> None:
        """Deletes the notes of a backup."""
        self.target.delete(sorted(self._beside_plan(name)))
        # The plan last, see _take_over; and without it nobody would know what the others are.
        self.target.delete([f"unfinished/{name}/plan"])

    def abandon(self, name: str) -> None:
        """Deletes what an interrupted backup had written: nobody else can need it."""
        self.target.delete([found.name for found in ours(self.target, f"pieces/{name}")])
        self.target.delete([f"maps/{name}", f"pools/{name}"])
        self.forget(name)

    # What nobody needs

    def mark_deleted(self, backups: Iterable[str]) -> None:
        """They are not listed any more, and sweep deletes them."""
        for name in backups:
            self.target.put(f"deleted/{name}", b"")

    def delete_records(self, backups: Container[str]) -> list[Found]:
        """Replaces mark_deleted on a full target. Skips the backups that are in use."""
        used = {plan.base for plan, _ in self.unfinished().values()}
        records = [
            found
            for name, found in self._by_id("backups").items()
            if name in backups and name not in used
        ]
        self.target.delete([found.name for found in records])
        return records

    def sweep(
        self,
        silent: timedelta,
        *,
        look: bool = False,
        deleting: Iterable[str] = (),
        restores: bool = False,
        only: Container[str] | None = None,
    ) -> Orphans:
        """Deletes what no backup needs, or with ``look`` only tells. Unfinished backups that have
        written nothing for ``silent`` are given up, and with ``restores`` so are such restores.
        ``only`` limits that to these IDs. With ``look``, ``deleting`` count as marked."""
        again = partial(
            self.sweep, silent, look=look, deleting=deleting, restores=restores, only=only
        )
        # In this order: a backup that begins now sees the marks, and what it writes is not among
        # the objects; one that ends now is in one of the later lists.
        marks = self._by_id("deleted")
        marked = marks.keys() | set(deleting if look else ())
        kinds = ("pieces", "damaged", "maps", "history", "pools", "unfinished")
        objects = {f.name: f for kind in kinds for f in ours(self.target, kind)}
        before = self.names("backups")
        working = self._working(silent, look=look, restores=restores, only=only)
        backups = self._by_id("backups")
        if before - backups.keys():  # see delete_records: a plan that we missed may build on it
            return again()
        bases = {plan.base for plan in working.values()} - {""}
        gone = (backups.keys() & marked) - bases
        staying = (backups.keys() - gone) | bases
        for name in staying:
            needed = self._needed(name)
            if needed is None and name in backups:
                # One that is being written may have built on it: begin again, with what is now.
                return again()
            for piece in needed or ():
                objects.pop(f"pieces/{piece.name}", None)
                objects.pop(f"damaged/{piece.name}", None)
        unused = [
            found
            for name, found in objects.items()
            if owner(name) not in working
            and not (name.startswith(("maps/", "history/", "pools/")) and owner(name) in staying)
        ]
        records = [backups[name] for name in sorted(gone)]
        ended = [marks[name] for name in sorted(marks.keys() - (backups.keys() - gone))]
        if not look:
            # A backup goes before what it needs, and its mark last.
            for found in (records, unused, ended):
                self.target.delete([one.name for one in found])
            self.target.delete_parts(max(silent, SILENT) if working else silent)
        kept = sorted((backups.keys() & marked) - gone)
        return Orphans([*records, *unused, *ended], sorted(working), kept)

    def _by_id(self, folder: str) -> dict[str, Found]:
        return {owner(found.name): found for found in ours(self.target, folder)}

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

    def _working(
        self, silent: timedelta, *, look: bool, restores: bool, only: Container[str] | None
    ) -> dict[str, Plan]:
        """The unfinished backups that are not given up."""
        now = datetime.now(UTC)
        ended = {owner(f.name): f.modified for f in ours(self.target, "backups")}
        working = {}
        for name, (plan, last) in self.unfinished().items():
            # One that is there may be about to look whether it was given up: see finish.
            end = ended.get(name)
            is_recent = now - end < SILENT if end else now - last < silent
            is_spared = not end and only is not None and name not in only
            if is_recent or is_spared or (plan.is_restore and not restores):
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
