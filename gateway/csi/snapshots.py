# SPDX-License-Identifier: BSD-3-Clause
"""Creates, finds and deletes the snapshots that Kubernetes knows.

The ID of a snapshot that the driver has created is its name in the cluster. Any other snapshot can
be used as a source under the ID VOLUME@NAME.
"""

import contextlib
from collections.abc import Iterator

from gateway.csi import catalog as keys
from gateway.csi.catalog import GARBAGE, HOLD, SNAPSHOT, Catalog, hold_key
from gateway.csi.reaper import Reaper
from gateway.csi.status import AbortedError, PreconditionError, is_final
from gateway.errors import (
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import SnapshotRecord
from gateway.volumes.names import MARK


class Snapshots:
    """Each method can be repeated after an interruption at any point."""

    def __init__(self, catalog: Catalog, reaper: Reaper) -> None:
        self._catalog = catalog
        self._reaper = reaper

    def create(self, name: str, volume_id: str) -> csi.Snapshot:
        key = SNAPSHOT + keys.stem_of_name(name)
        stored = self._claim(key, volume_id)
        record = SnapshotRecord.FromString(stored)
        if record.volume_id != volume_id:
            raise ExistsError(f"a snapshot with this name exists of the volume {record.volume_id}")
        if not record.ready:
            try:
                take(self._catalog, _path(record))
            except CopygateError as error:
                if is_final(error) or isinstance(error, NoSpaceError):
                    self._discard(key, stored)
                raise
            record.ready = True
            if not self._catalog.change({key: record.SerializeToString()}, expect={key: stored}):
                self._resolve_race(record)
        return self._describe(record.id, _path(record))

    def delete(self, snapshot_id: str) -> None:
        key = SNAPSHOT + keys.stem_of_id(snapshot_id)
        while stored := self._catalog.get(key):
            if SnapshotRecord.FromString(stored).id != snapshot_id or self._discard(key, stored):
                return
        if MARK in snapshot_id and self.find(snapshot_id) is not None:
            raise PreconditionError(
                f"the snapshot {snapshot_id} was not created by this driver",
                hint="delete it with `copygate snapshot delete`",
            )

    def path(self, snapshot_id: str) -> str:
        """The snapshot's path in the cluster. Raises NotFoundError."""
        volume_id, mark, name = snapshot_id.partition(MARK)
        if mark and keys.is_path(volume_id) and keys.is_path(name):
            if self._catalog.get(GARBAGE + snapshot_id) is None:
                return snapshot_id
        elif (record := self._record(snapshot_id)) is not None and record.ready:
            return _path(record)
        raise NotFoundError(f"there is no snapshot with the ID {snapshot_id[: keys.ID_MAX]!r}")

    def find(self, snapshot_id: str) -> csi.Snapshot | None:
        with contextlib.suppress(NotFoundError):
            return self._describe(snapshot_id, self.path(snapshot_id))
        return None

    def list(self, volume_id: str, after: str) -> Iterator[tuple[str, csi.Snapshot]]:
        """The snapshots of one volume or of all, each with the position for `after`."""
        if volume_id and not keys.is_path(volume_id):
            return
        for position, _ in self._catalog.scan(hold_key(volume_id) if volume_id else HOLD, after):
            if (found := self.find(position.rpartition(MARK)[2])) is not None:
                yield position, found

    def _claim(self, key: str, volume_id: str) -> bytes:
        while (stored := self._catalog.get(key)) is None:
            self._catalog.volume(volume_id)
            name = keys.unique_name(key.removeprefix(SNAPSHOT))
            stored = SnapshotRecord(id=name, volume_id=volume_id).SerializeToString()
            claim = {key: stored, hold_key(volume_id, name): b""}
            if self._catalog.change(claim, expect={key: None, GARBAGE + volume_id: None}):
                break
        return stored

    def _record(self, snapshot_id: str) -> SnapshotRecord | None:
        stored = self._catalog.get(SNAPSHOT + keys.stem_of_id(snapshot_id))
        record = SnapshotRecord.FromString(stored or b"")
        return record if stored and record.id == snapshot_id else None

    def _resolve_race(self, record: SnapshotRecord) -> None:
        """Another call has completed the snapshot, or has given it up."""
        if self._record(record.id) is None:
            self._catalog.change({GARBAGE + _path(record): b""})
            self._reaper.remove(_path(record))
            raise AbortedError("the snapshot was deleted while it was being created")

    def _discard(self, key: str, stored: bytes) -> bool:
        record = SnapshotRecord.FromString(stored)
        hold, path = hold_key(record.volume_id, record.id), _path(record)
        changes = {key: None, hold: None, GARBAGE + path: b""}
        if discarded := self._catalog.change(changes, expect={key: stored}):
            self._reaper.remove(path)
        return discarded

    def _describe(self, snapshot_id: str, path: str) -> csi.Snapshot:
        found = self._catalog.snapshots.get(path)
        seconds = int(found.created.timestamp())
        return csi.Snapshot(
            snapshot_id=snapshot_id,
            source_volume_id=path.partition(MARK)[0],
            size_bytes=found.size,
            ready_to_use=not found.pending,
            creation_time=csi.Timestamp(seconds=seconds, nanos=1000 * found.created.microsecond),
        )


def take(catalog: Catalog, path: str) -> None:
    """Ensures that the snapshot VOLUME@NAME exists and that its content is final."""
    try:
        taken = catalog.snapshots.create(path)
    except ExistsError:
        taken = catalog.snapshots.get(path)
    except InvalidArgumentError as error:
        if error.context.get("code") == "kNotSupported":  # too many snapshots
            raise NoSpaceError(error.message) from error
        raise
    if taken.pending:
        raise UnavailableError(f"the node that writes the volume has not confirmed {path} yet")


def _path(record: SnapshotRecord) -> str:
    return f"{record.volume_id}{MARK}{record.id}"
