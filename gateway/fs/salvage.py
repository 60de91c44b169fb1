# SPDX-License-Identifier: BSD-3-Clause
"""Reads the data for a backup or a check, passes over damaged slices, and names their files."""

import logging
import os
from collections.abc import Iterator
from dataclasses import dataclass

from gateway.fs import structure
from gateway.fs.data.backend import DamagedError, PassingError, UnreadableError
from gateway.fs.data.slices import Slices
from gateway.fs.moment import Moment
from gateway.mds.store import Space
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

ATTEMPTS = 2
"""Data can also be altered on its way."""
UNANSWERED_MAX = 16
"""Each such slice takes minutes. If there are more, a part of the store is down."""

Paths = dict[int, bytes]
"""By inode."""


@dataclass(frozen=True)
class Damage:
    """The paths of the files whose data is incomplete in a backup."""

    damaged_files: tuple[str, ...] = ()
    damaged_deleted_files: tuple[str, ...] = ()
    """They were in the trash, or deleted and still open."""

    @staticmethod
    def of(head: pb.BackupHead) -> Damage:
        lists = head.damaged_files, head.damaged_deleted_files
        return Damage(*(tuple(map(os.fsdecode, paths)) for paths in lists))


class Salvage:
    """Threads can share it. Errors other than damage, such as an outage, are raised."""

    def __init__(self, slices: Slices) -> None:
        self._slices = slices
        self._lost: set[bytes] = set()  # keys of chunks
        self._failure: BaseException | None = None  # of the last unreadable slice
        self._reasons: set[str] = set()
        self._unanswered = 0
        self._has_read = False

    @property
    def is_complete(self) -> bool:
        return not self._lost

    def read(self, record: pb.Record) -> Iterator[bytes]:
        """The data of each slice of a chunk. That of a damaged slice is empty."""
        for part in pb.Chunk.FromString(record.value).slices:
            if not (data := self.read_slice(part)):
                self._lost.add(record.key)
            yield data

    def read_slice(self, part: pb.Slice) -> bytes:
        """Empty if the slice is damaged or unreadable. Call `rule_out_outage` after the last."""
        for _ in range(ATTEMPTS):
            try:
                data = bytes(self._slices.read(part, 0, part.length))
            except DamagedError:
                continue
            except UnreadableError as error:
                self._pass_over(error)
                break
            self._has_read = True
            return data
        return b""

    def _pass_over(self, error: UnreadableError) -> None:
        self._failure = error.__cause__ or error
        self._unanswered += isinstance(self._failure, PassingError)
        if self._unanswered > UNANSWERED_MAX:
            raise self._failure
        if error.message not in self._reasons:
            self._reasons.add(error.message)
            log.warning("%s", "; ".join(filter(None, (str(self._failure), error.hint))))

    def rule_out_outage(self) -> None:
        """Raises the store's error if it has refused slices and given out none."""
        if self._failure is not None and not self._has_read:
            raise self._failure

    def damaged(self, moment: Moment) -> tuple[Paths, Paths]:
        """The damaged files that have a name, and those that are deleted."""
        if self.is_complete:
            return {}, {}
        self.rule_out_outage()
        moment.step(pb.Dump.HOLD)  # raises if the service has deleted the data rightly
        found = structure.Structure(moment.records, moment.description)
        lost = (record for record in moment.records(Space.FS_CHUNKS) if record.key in self._lost)
        numbers = {n for n, chunk in structure.chunks(lambda _: lost) if not found.is_cut(n, chunk)}
        paths = {number: os.fsencode(path) for number, path in found.paths(numbers).items()}
        deleted = {number: path for number, path in paths.items() if not path.startswith(b"/")}
        for record in moment.records(Space.FS_TRASH):
            if (entry := pb.TrashEntry.FromString(record.value)).inode in deleted:
                deleted[entry.inode] = b"/" + entry.path.removeprefix(b"/")
        return {number: paths[number] for number in paths.keys() - deleted.keys()}, deleted
