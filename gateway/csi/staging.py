# SPDX-License-Identifier: BSD-3-Clause
"""Stages a volume on a node: attaches it, formats it if it is blank, and mounts it."""

from __future__ import annotations

import contextlib
import logging
import uuid
from functools import partial
from pathlib import Path

from gateway.csi import arguments, filesystems, mounts
from gateway.csi.catalog import Catalog
from gateway.csi.devices import Devices
from gateway.csi.programs import run
from gateway.csi.publications import Publications
from gateway.csi.staged import StagedVolumes
from gateway.csi.status import PreconditionError, message_of
from gateway.errors import CopygateError, ExistsError, FencedError, UnavailableError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import StagedRecord

log = logging.getLogger("gateway.csi")


class Staging:
    """The caller runs one operation at a time for each volume. Each can be repeated after an
    interruption at any point."""

    def __init__(self, catalog: Catalog, node: str, devices: Devices, state: Path) -> None:
        self.records = StagedVolumes(state)
        self._catalog = catalog
        self._publications = Publications(catalog)
        self._node = node
        self._devices = devices

    def resume(self) -> None:
        """Supervises the devices that an earlier run of the driver has left."""
        for record in self.records.all():
            if self._devices.path(record.volume_id) is not None:
                self._devices.supervise(record.volume_id, partial(self._admit, record))

    def stage(
        self, volume_id: str, path: Path, capability: csi.VolumeCapability, kind: str
    ) -> None:
        """`kind` is the wanted file system. If it is empty, an existing one is accepted."""
        self._catalog.volume(volume_id)
        grant = self._publications.grant(volume_id, self._node)
        if grant.block != capability.HasField("block"):
            raise PreconditionError(f"the volume {volume_id} is published with another access type")
        if (earlier := self.records.get(volume_id)) is not None:
            if earlier.grant.token == grant.token and self._is_intact(earlier):
                if (earlier.path, earlier.capability) != (str(path), capability):
                    raise ExistsError(f"the volume is staged at {earlier.path} in another way")
                return
            self.unstage(earlier)
        elif self._devices.path(volume_id) is not None:
            raise PreconditionError(
                f"the volume {volume_id} was attached on this node by another program",
                hint="detach it with `copygate detach`",
            )
        if mounts.is_mounted(path):
            raise ExistsError(f"another file system is mounted at {path}")
        record = StagedRecord(
            volume_id=volume_id, path=str(path), capability=capability, grant=grant
        )
        self.records.put(record)
        try:
            self._set_up(record, kind)
        except (CopygateError, OSError):
            # After a final error, the kubelet does not unstage the volume.
            with contextlib.suppress(CopygateError, OSError):
                self.unstage(record)
            raise
        record.complete = True
        self.records.put(record)

    def unstage(self, record: StagedRecord) -> None:
        """Does not need the cluster if no data remains to be written."""
        for target in record.targets:
            if mounts.is_mounted(Path(target)):
                raise PreconditionError(
                    f"the volume {record.volume_id} is still in use at {target}",
                    hint="delete the pod that uses it",
                )
        record.complete = False
        self.records.put(record)
        mounts.unmount(Path(record.path))
        device = self._devices.path(record.volume_id)
        for view in mounts.read_only_views(device) if device and record.grant.block else ():
            run("losetup", "--detach", view)
        self._devices.detach(record.volume_id)
        self.records.remove(record.volume_id)

    def problem(self, record: StagedRecord) -> str:
        """Why the staged volume cannot be used, or an empty string."""
        if not self._is_intact(record):
            return self._devices.trouble(record.volume_id) or "the volume is not staged completely"
        try:
            self._admit(record)
        except FencedError as error:
            return message_of(error)
        except UnavailableError:
            pass  # IO continues without an MDS
        return ""

    def expand(self, record: StagedRecord, size: int) -> None:
        """Grows the device and the file system to the volume's size."""
        device, path = self._devices.path(record.volume_id), Path(record.path)
        if device is None or not self._is_intact(record):
            raise PreconditionError(self.problem(record))
        if not record.grant.block and is_read_only(record):
            raise PreconditionError("a file system that is mounted read-only cannot grow")
        self._devices.grow(record.volume_id, size)
        if record.grant.block:
            for view in mounts.read_only_views(device):
                run("losetup", "--set-capacity", view)
        else:
            filesystems.grow(device, path, mounts.file_system_at(path) or "")

    def _admit(self, record: StagedRecord) -> None:
        self._publications.grant(record.volume_id, self._node, record.grant.token)

    def _is_intact(self, record: StagedRecord) -> bool:
        return (
            record.complete
            and self._devices.path(record.volume_id) is not None
            and not self._devices.trouble(record.volume_id)
            and (record.grant.block or mounts.is_mounted(Path(record.path)))
        )

    def _set_up(self, record: StagedRecord, kind: str) -> None:
        volume_id, read_only = record.volume_id, is_read_only(record)
        admit = partial(self._admit, record)
        device = self._devices.attach(volume_id, admit, read_only=record.grant.read_only)
        unfinished = self._publications.formatting(volume_id)
        if not record.grant.block:
            kind = self._file_system(record, device, kind, unfinished)
        # From here on the volume can hold the user's data, and must never be formatted again.
        if not record.grant.read_only:
            self._set_formatting(record, "")
        if not record.grant.block:
            Path(record.path).mkdir(mode=0o750, exist_ok=True)
            flags = arguments.mount_flags(record.capability)
            filesystems.mount(device, Path(record.path), kind, flags, read_only=read_only)

    def _file_system(self, record: StagedRecord, device: Path, wanted: str, unfinished: str) -> str:
        """Returns the type of the device's file system, which it creates if that is safe."""
        volume_id, found = record.volume_id, filesystems.probe(device)
        is_remains = bool(unfinished) and (found is None or found.uuid == unfinished)
        if found is not None and not is_remains:
            if found.kind not in ([wanted] if wanted else arguments.FILE_SYSTEMS):
                raise PreconditionError(
                    f"the volume {volume_id} contains {found.kind}, not {wanted or 'ext4 or xfs'}",
                    hint="it was not formatted; correct the file system type or the volume mode",
                )
            return found.kind
        if not is_remains and not filesystems.is_blank(self._catalog.session, volume_id):
            raise PreconditionError(
                f"the volume {volume_id} contains data, but no known file system",
                hint="it was not formatted; attach it with `copygate attach` to examine it",
            )
        if is_read_only(record):
            raise PreconditionError(f"the read-only volume {volume_id} has no file system")
        kind, identifier = wanted or arguments.FILE_SYSTEMS[0], unfinished or str(uuid.uuid4())
        log.info("formatting the volume %s with %s", volume_id, kind)
        self._set_formatting(record, identifier)
        filesystems.create(device, kind, identifier, blank=not is_remains)
        return kind

    def _set_formatting(self, record: StagedRecord, identifier: str) -> None:
        self._publications.set_formatting(
            record.volume_id, self._node, record.grant.token, identifier
        )


def is_read_only(record: StagedRecord) -> bool:
    """Whether the volume is staged without write access."""
    capability = record.capability
    asked = arguments.only_reads(capability) or "ro" in arguments.mount_flags(capability)
    return record.grant.read_only or asked
