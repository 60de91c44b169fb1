# SPDX-License-Identifier: BSD-3-Clause
"""Creates, expands, lists and deletes the volumes that Kubernetes knows."""

import contextlib
from collections.abc import Iterator, Mapping

from gateway.api.clones import Clones
from gateway.api.volumes import OVERCOMMIT_MAX
from gateway.csi import arguments
from gateway.csi import catalog as keys
from gateway.csi.catalog import GARBAGE, PUBLISHED, VOLUME, Catalog
from gateway.csi.publications import withdrawal_hint
from gateway.csi.reaper import Reaper
from gateway.csi.snapshots import Snapshots, take
from gateway.csi.status import AbortedError, PreconditionError, RangeError, is_final
from gateway.errors import CopygateError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import GarbageRecord, PublicationRecord, VolumeRecord
from gateway.units import format_size
from gateway.volumes import namespace, space
from gateway.volumes.names import MARK


class Volumes:
    """Each method can be repeated after an interruption at any point."""

    def __init__(self, catalog: Catalog, snapshots: Snapshots, reaper: Reaper) -> None:
        self._catalog = catalog
        self._snapshots = snapshots
        self._reaper = reaper

    def create(self, request: csi.CreateVolumeRequest, parameters: Mapping[str, str]) -> csi.Volume:
        """Claims the name, builds the volume in repeatable steps, and marks it as ready."""
        wanted = VolumeRecord(parameters=parameters)
        if request.HasField("volume_content_source"):
            wanted.source.CopyFrom(request.volume_content_source)
        key = VOLUME + keys.stem_of_name(request.name)
        stored = self._claim(key, wanted)
        record = VolumeRecord.FromString(stored)
        if (record.parameters, record.source) != (wanted.parameters, wanted.source):
            raise ExistsError("a volume with this name exists with other parameters or content")
        if not record.ready:
            try:
                self._build(record, request)
            except CopygateError as error:
                if is_final(error):
                    self._discard(key, stored)
                raise
            record.ready = True
            if not self._catalog.change({key: record.SerializeToString()}, expect={key: stored}):
                self._resolve_race(key, record)
        size = self._catalog.volume(record.id).size
        if not arguments.fits(size, request.capacity_range):
            raise ExistsError(f"a volume with this name exists with a size of {format_size(size)}")
        return _describe(record, size)

    def delete(self, volume_id: str) -> None:
        """The volume stays in the cluster while snapshots or clones depend on it."""
        key = VOLUME + keys.stem_of_id(volume_id)
        while (stored := self._catalog.volume_record(volume_id)) is not None:
            if published := self._catalog.get(PUBLISHED + volume_id):
                nodes = sorted(PublicationRecord.FromString(published).nodes)
                raise PreconditionError(
                    f"the volume {volume_id} is published on {', '.join(nodes)}",
                    hint=withdrawal_hint(self._catalog, volume_id, nodes[0]),
                )
            if self._discard(key, stored):
                return
        with contextlib.suppress(NotFoundError):
            self._catalog.volume(volume_id)
            raise PreconditionError(
                f"the volume {volume_id} was not created by this driver",
                hint="delete it with `copygate volume delete`",
            )

    def expand(self, volume_id: str, wanted: csi.CapacityRange) -> int:
        """Returns the new size."""
        current = self._catalog.volume(volume_id).size
        size = arguments.size(wanted, least=current, default=current)
        if size > current:
            try:
                self._catalog.volumes.resize(volume_id, size)
            except InvalidArgumentError as error:
                raise RangeError(error.message, hint=error.hint) from error
        return size

    def parameters(self, volume_id: str) -> Mapping[str, str] | None:
        """Those with which the volume was created. None: the driver has not created it."""
        stored = self._catalog.volume_record(volume_id)
        return None if stored is None else dict(VolumeRecord.FromString(stored).parameters)

    def list(self, after: str) -> Iterator[tuple[str, csi.Volume]]:
        """The volumes, each with the position for `after`."""
        for position, stored in self._catalog.scan(VOLUME, after):
            record = VolumeRecord.FromString(stored)
            if record.ready and (found := namespace.find(self._catalog.session, record.id)):
                yield position, _describe(record, found.size)

    def make_room_for_journal(self, volume_id: str) -> None:
        """Grows a volume that an earlier release has created too small for a journal."""
        is_small = self._catalog.volume(volume_id).size < arguments.SIZE_MIN["ext4"]
        if is_small and self._catalog.volume_record(volume_id):
            self._catalog.volumes.resize(volume_id, arguments.SIZE_TO_ADD_JOURNAL, force=True)

    def size_max(self, pool: str | None) -> int:
        """The size beyond which a request counts as a mistake, as it does for an expansion."""
        capacity = space.capacity_bytes(self._catalog.session, pool) or arguments.SIZE_MAX
        return min(OVERCOMMIT_MAX * capacity, arguments.SIZE_MAX)

    def _check_size(self, size: int, pool: str | None) -> None:
        if size > (limit := self.size_max(pool)):
            raise RangeError(
                f"{format_size(size)} is more than {OVERCOMMIT_MAX} times the capacity of the "
                "pool, and a volume cannot shrink",
                hint=f"request at most {format_size(limit)}",
            )

    def _claim(self, key: str, wanted: VolumeRecord) -> bytes:
        while (stored := self._catalog.get(key)) is None:
            wanted.id = f"{self._catalog.directory}/{keys.unique_name(key.removeprefix(VOLUME))}"
            stored = wanted.SerializeToString()
            if self._catalog.change({key: stored}, expect={key: None}):
                break
        return stored

    def _build(self, record: VolumeRecord, request: csi.CreateVolumeRequest) -> None:
        session, pool = self._catalog.session, record.parameters.get("pool")
        has_source = record.HasField("source")
        try:
            if has_source:
                self._clone(record, request.capacity_range, pool)
            else:
                size = _new_size(record, request)
                self._check_size(size, pool)
                with contextlib.suppress(ExistsError):
                    self._catalog.volumes.create(record.id, size, pool=pool)
        except NotFoundError as error:
            if error.context.get("code") == "kPoolsetNotExist":
                raise InvalidArgumentError(error.message) from error
            raise
        limits = arguments.limits(record.parameters)
        if limits.put or has_source:  # a clone has inherited the limits of another StorageClass
            session.run(lambda mds: mds.set_limits(record.id, limits))

    def _clone(self, record: VolumeRecord, wanted: csi.CapacityRange, pool: str | None) -> None:
        session, temporary = self._catalog.session, _temporary_snapshot(record)
        if namespace.find(session, record.id) is None:
            if temporary:
                self._catalog.volume(record.source.volume.volume_id)
                take(self._catalog, temporary)
            parent = temporary or self._snapshots.path(record.source.snapshot.snapshot_id)
            with contextlib.suppress(ExistsError):
                Clones(session).create(parent, record.id, pool=pool)
        volume = self._catalog.volumes.get(record.id)
        if temporary:
            self._catalog.change({GARBAGE + temporary: b""})
        size = arguments.size(wanted, least=volume.size, default=volume.size)
        if size > volume.size:
            self._check_size(size, volume.pool)
            self._catalog.volumes.resize(record.id, size, force=True)

    def _resolve_race(self, key: str, record: VolumeRecord) -> None:
        """Another call has completed the volume, or has given it up."""
        if VolumeRecord.FromString(self._catalog.get(key) or b"").id != record.id:
            self._catalog.change({GARBAGE + record.id: b""})
            self._reaper.remove(record.id)
            raise AbortedError("the volume was deleted while it was being created")

    def _discard(self, key: str, stored: bytes) -> bool:
        record = VolumeRecord.FromString(stored)
        found = namespace.find(self._catalog.session, record.id)
        mark = GarbageRecord(uuid=found.uuid if found else b"")
        changes = {key: None, GARBAGE + record.id: mark.SerializeToString()}
        source = record.source.volume.volume_id
        if keys.is_path(source):
            changes[GARBAGE + _temporary_snapshot(record)] = b""
        expect = {key: stored, PUBLISHED + record.id: None}
        if discarded := self._catalog.change(changes, expect=expect):
            self._reaper.remove(record.id)
        return discarded


def _temporary_snapshot(record: VolumeRecord) -> str:
    """The parent of a clone of a volume. Empty for a volume that is not such a clone."""
    source = record.source.volume.volume_id
    return source and f"{source}{MARK}for-{record.id.rpartition('/')[2]}"


def _new_size(record: VolumeRecord, request: csi.CreateVolumeRequest) -> int:
    least = arguments.BLOCK
    for capability in request.volume_capabilities:
        if capability.HasField("mount"):
            kind = arguments.file_system(capability, record.parameters) or arguments.FILE_SYSTEMS[0]
            least = max(least, arguments.SIZE_MIN[kind])
    return arguments.size(request.capacity_range, least)


def _describe(record: VolumeRecord, size: int) -> csi.Volume:
    volume = csi.Volume(volume_id=record.id, capacity_bytes=size)
    if "fs_type" in record.parameters:
        volume.volume_context["fs_type"] = record.parameters["fs_type"]
    if record.HasField("source"):
        volume.content_source.CopyFrom(record.source)
    return volume
