# SPDX-License-Identifier: BSD-3-Clause
"""Restores a backup in place: like a rollback, but the data comes from a backup target.

The volume's mark names the backup, so that any machine can resume the restore.
"""

import contextlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from gateway.backup import assemble
from gateway.backup.layout import Piece, Range, covered, intersection, union
from gateway.backup.serve import Content
from gateway.base.streams import parallel
from gateway.client._capabilities import Capability
from gateway.errors import BusyError, InvalidArgumentError
from gateway.images import sectors
from gateway.proto.cluster_pb2 import SetBlockSizeRequest
from gateway.transfer import rollback
from gateway.unfinished import BACKUP_SOURCE, RESTORE, restore_command
from gateway.units import format_size
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission, rewriting, scanning
from gateway.volumes.names import MARK
from gateway.volumes.writing import open_for_writing, refuse_in_use
lazy from gateway.backup.layout import Source
lazy from gateway.backup.records import Backup
lazy from gateway.base.progress import Monitor
lazy from gateway.base.session import Session
lazy from gateway.core import Volume
lazy from gateway.records import Snapshot
lazy from gateway.records import Volume as VolumeRecord

_ERASE_MAX = 1 << 30


def check_restore(
    session: Session, path: str, *, take_over: bool, if_id: int | None
) -> VolumeRecord:
    """Returns the volume if its state permits a restore in place."""
    session.capabilities.require(Capability.SNAPSHOTS, "a restore in place")
    record = namespace.get(session, path)
    if MARK in path or record.is_folder:
        raise InvalidArgumentError(f"{path} is not a volume")
    namespace.check_id(record, path, if_id)
    if record.link is not None:  # the refusal says what to use instead
        permission.check(session, path, Operation.REPLACE)
    rewriting.check(session, path, take_over=take_over)
    if not record.rewrite:
        permission.check(session, path, Operation.SNAPSHOT)
    refuse_in_use(session, path, take_over=take_over)
    return record


def begun_backup(record: VolumeRecord) -> str:
    """The ID of the backup with which the volume is partially overwritten, or ""."""
    source = record.rewrite_source
    return source.removeprefix(BACKUP_SOURCE) if source.startswith(BACKUP_SOURCE) else ""


@dataclass(frozen=True, slots=True)
class Restore:
    """Replaces the content of the volume `record`, which has the name `path`, with a backup."""

    session: Session
    path: str
    record: VolumeRecord
    source: Source
    backup: Backup
    pieces: Sequence[Piece]
    streams: int
    monitor: Monitor

    def run(self, block_size: int, *, take_over: bool) -> tuple[int, Snapshot | None]:
        """Returns how many bytes were written, and the snapshot of the former content.

        `block_size` is that of the backup, or 0. Once writing has begun, any exception carries a
        note that says how to resume or undo.
        """
        session, path, monitor = self.session, self.path, self.monitor
        self._check_size()
        content = Content(self.source, self.pieces)
        block_size = self._new_block_size(block_size, content)
        data = covered(self.pieces)
        monitor.check()  # opening the volume may fence its client
        with (
            session.core() as client,
            open_for_writing(
                session, client, path, take_over=take_over, allow_mixed=True
            ) as volume,
        ):
            namespace.check_id(namespace.get(session, path), path, self.record.id)
            present = union((e.offset, e.length) for e in scanning.data(volume, monitor))
            rollback.check_space(
                session, path, volume, content.read, data, monitor, keep=True, hint="free up space"
            )
            with rollback.replacing(
                session, path, volume, RESTORE, BACKUP_SOURCE + self.backup.id, monitor,
                keep=True, take_over=take_over, resume=restore_command(path, self.backup.id),
            ) as kept:  # fmt: skip
                if block_size:
                    session.call(SetBlockSizeRequest(fileName=path, block_size=block_size))
                self._erase(volume, intersection(present, scanning.gaps(data, volume.info().size)))
                written = self._write(volume)
        return written, kept

    def _check_size(self) -> None:
        if self.record.size < self.backup.size:
            raise InvalidArgumentError(
                f"the backup is larger than the volume: backup {format_size(self.backup.size)}, "
                f"volume {format_size(self.record.size)}",
                context={"volume": self.path},
                hint=f"run `copygate volume resize {self.path} {self.backup.size}`",
            )

    def _new_block_size(self, stored: int, content: Content) -> int:
        """The block size that the volume needs for the backup's content. 0: it keeps its own."""
        present, wanted = self.record.block_size, stored
        if present and not stored:
            wanted = sectors.detect(lambda size, at: content.read(at, size), self.backup.size) or 0
        if wanted in (0, present):
            return 0
        try:
            permission.check(self.session, self.path, Operation.SET_BLOCK_SIZE)
        except BusyError as error:
            raise BusyError(
                f"the backup has blocks of {wanted} bytes, but {self.path} is exported with "
                f"{present}",
                hint=f"run `copygate iscsi unexport {self.path}`, restore the backup, and run "
                f"`copygate iscsi export {self.path} --as-before`",
            ) from error
        return wanted

    def _erase(self, volume: Volume, ranges: Iterable[Range]) -> None:
        steps = (
            (start, min(_ERASE_MAX, offset + length - start))
            for offset, length in ranges
            for start in range(offset, offset + length, _ERASE_MAX)
        )
        erased = parallel(lambda step: volume.write_zeroes(step[1], step[0]), steps, self.streams)
        with contextlib.closing(erased):
            for _ in erased:
                self.monitor.check()

    def _write(self, volume: Volume) -> int:
        def write(data: bytes | memoryview, offset: int) -> int:
            return rollback.write_differences(volume, bytes(data), offset)

        return assemble.restore(
            self.pieces, self.source.content, write, streams=self.streams, monitor=self.monitor
        )
