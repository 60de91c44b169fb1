# SPDX-License-Identifier: BSD-3-Clause
"""Creates, expands, lists and deletes the file systems of shared claims.

The catalog has a VolumeRecord at shared/STEM for each. Once that is ready, its parameter `uuid`
distinguishes the file system from a later one with the same name.
"""

import contextlib
import hashlib
import logging
from collections.abc import Iterator, Mapping

from gateway.csi import arguments, shared
from gateway.csi import catalog as keys
from gateway.csi.catalog import Catalog
from gateway.csi.status import AbortedError, PreconditionError, is_final
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.fs import manage
from gateway.fs.report import FileSystemInfo
from gateway.library.filesystems import FileSystems
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import VolumeRecord

log = logging.getLogger("gateway.csi")

SHARED = "shared/"


def key_of(name: str) -> str:
    """The key for the name in a request. File systems allow fewer characters than volumes."""
    is_plain = keys.stem_of_name(name) == name and "~" not in name
    return SHARED + (name if is_plain else hashlib.sha256(name.encode()).hexdigest()[:50])


class Claims:
    """Each method can be repeated after an interruption. With `keep`, deleting a claim leaves its
    file system to the administrator."""

    def __init__(self, catalog: Catalog, *, keep: bool) -> None:
        self._catalog = catalog
        self._systems = FileSystems(catalog.session)
        self._keep = keep

    def get(self, volume_id: str) -> FileSystemInfo:
        """The file system need not be the driver's. Raises NotFoundError."""
        try:
            return self._systems.get(shared.name_of(volume_id))
        except InvalidArgumentError as error:
            raise NotFoundError(error.message) from error

    def create(
        self, name: str, wanted: csi.CapacityRange, parameters: Mapping[str, str]
    ) -> csi.Volume:
        key, size = key_of(name), arguments.size(wanted)
        while (stored := self._catalog.get(key)) is None:
            volume_id = shared.PREFIX + keys.unique_name(key.removeprefix(SHARED))
            record = VolumeRecord(id=volume_id, parameters=parameters)
            self._catalog.change({key: record.SerializeToString()}, expect={key: None})
        record = VolumeRecord.FromString(stored)
        if any(record.parameters[one] != parameters[one] for one in parameters):
            raise ExistsError("a volume with this name exists with other parameters")
        if not record.ready:
            try:
                self._build(record, size)
            except CopygateError as error:
                if is_final(error):
                    self._catalog.change({key: None}, expect={key: stored})
                raise
            record.ready, record.parameters["uuid"] = True, self.get(record.id).uuid
            if not self._catalog.change({key: record.SerializeToString()}, expect={key: stored}):
                raise AbortedError("another call has changed the volume meanwhile")
        capacity = self.get(record.id).capacity or size
        if not arguments.fits(capacity, wanted):
            raise ExistsError("a volume with this name exists with another size")
        return csi.Volume(volume_id=record.id, capacity_bytes=capacity)

    def expand(self, volume_id: str, wanted: csi.CapacityRange) -> int:
        """Returns the new capacity. A file system without one stays unlimited."""
        found = self.get(volume_id)
        if found.capacity is None:
            return arguments.size(wanted)
        size = arguments.size(wanted, least=found.capacity, default=found.capacity)
        if size > found.capacity:
            self._systems.set(found.name, capacity=size)
        return size

    def list(self, after: str) -> Iterator[tuple[str, csi.Volume]]:
        """The claims, each with the position for `after`."""
        for position, stored in self._catalog.scan(SHARED, after):
            if (record := VolumeRecord.FromString(stored)).ready:
                with contextlib.suppress(NotFoundError):
                    capacity = self.get(record.id).capacity or 0
                    yield position, csi.Volume(volume_id=record.id, capacity_bytes=capacity)

    def delete(self, volume_id: str) -> None:
        key = SHARED + keys.stem_of_id(volume_id)
        stored = self._catalog.get(key)
        record = VolumeRecord.FromString(stored or b"")
        with contextlib.suppress(NotFoundError):
            found = self.get(volume_id)
            if self._keep:
                log.info("the file system %s stays until `copygate fs delete`", found.name)
            elif record.parameters.get("uuid") == found.uuid:
                self._destroy(found)
            else:
                raise PreconditionError(
                    f"the file system {found.name} was not created by this driver",
                    hint="delete it with `copygate fs delete`",
                )
        if record.id == volume_id:
            self._catalog.change({key: None}, expect={key: stored})

    def _build(self, record: VolumeRecord, size: int) -> None:
        wanted = manage.Place(pool=record.parameters["pool"]).record(shared.name_of(record.id))
        wanted.capacity, wanted.trash_s = size, int(record.parameters["trash"])
        try:
            with (
                contextlib.suppress(ExistsError),
                manage.creating(self._catalog.session, wanted) as (link, system),
            ):
                manage.activate(link, system, owner=(0, 0))
        except AccessError as error:
            error.hint = "for shared claims, the driver's user needs `--write filesystems`"
            raise
        except NotFoundError as error:
            if error.context.get("code") == "kPoolsetNotExist":
                raise InvalidArgumentError(error.message) from error
            raise

    def _destroy(self, found: FileSystemInfo) -> None:
        with contextlib.suppress(NotFoundError):
            if self._catalog.snapshots.list(found.data.removeprefix("volume ")):
                raise PreconditionError(
                    f"the {found.data} has snapshots that this driver has not created",
                    hint="delete them with `copygate snapshot delete`",
                )
        try:
            self._systems.delete(found.name)
        except BusyError as error:
            hint = "a killed mount counts until its lease expires"
            raise PreconditionError(error.message, hint=hint) from error
