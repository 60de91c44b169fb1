# SPDX-License-Identifier: BSD-3-Clause
"""Stages a volume on a node: attaches it, formats it if it is blank, and mounts it."""

import contextlib
import logging
import time
import uuid
from functools import partial
from pathlib import Path

from gateway.csi import arguments, filesystems, mounts, replay
from gateway.csi.catalog import Catalog
from gateway.csi.devices import Devices
from gateway.csi.programs import run
from gateway.csi.publications import Publications
from gateway.csi.staged import StagedVolumes
from gateway.csi.status import PreconditionError, message_of
from gateway.errors import BusyError, CopygateError, ExistsError, FencedError, UnavailableError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import StagedRecord
from gateway.units import format_size

log = logging.getLogger("gateway.csi")

RELEASE_TIMEOUT_S = 5.0
"""How long unstaging waits for other users of the device."""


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
            if self.device(record) is not None:
                self._devices.supervise(_attached(record), partial(self._admit, record))

    def device(self, record: StagedRecord) -> Path | None:
        return self._devices.path(_attached(record))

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
                is_same = arguments.same_access(earlier.capability, capability)
                if earlier.path != str(path) or not is_same:
                    raise ExistsError(
                        f"the volume is staged at {earlier.path} in another way",
                        hint="stop all pods that use it on this node",
                    )
                return
            self.unstage(earlier)
            if (device := self.device(earlier)) is not None:
                raise _held(volume_id, device)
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
        except CopygateError, OSError:
            # After a final error, the kubelet does not unstage the volume.
            with contextlib.suppress(CopygateError, OSError):
                self.unstage(record)
            raise
        record.complete = True
        self.records.put(record)

    def repair(self, record: StagedRecord, kind: str) -> StagedRecord:
        """Stages a volume again that has failed or is partly unstaged. A kubelet omits that."""
        if self._is_intact(record) or any(mounts.is_mounted(Path(one)) for one in record.targets):
            return record
        try:
            self.stage(record.volume_id, Path(record.path), record.capability, kind)
        finally:
            if self.records.get(record.volume_id) is None:  # the next call has to try again
                record.complete = False
                self.records.put(record)
        return self.records.get(record.volume_id) or record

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
        path, device = Path(record.path), self.device(record)
        if mounts.is_mounted(path):
            # Unmounting writes nothing while another mount exists. A fenced volume cannot sync.
            run("sync", "--file-system", path, accept=(0, 1))
            mounts.unmount(path)
        mounts.drop_copies(path)
        for view in mounts.read_only_views(device) if device and record.grant.block else ():
            run("losetup", "--detach", view)
        self._detach(record)
        if self.device(record) is None:
            self.records.remove(record.volume_id)

    def _detach(self, record: StagedRecord) -> None:
        """A file system was synced, so its remaining users can be cut off. What the user of a raw
        device has yet to write is unknown."""
        deadline = time.monotonic() + RELEASE_TIMEOUT_S
        while True:
            with contextlib.suppress(BusyError):
                self._devices.detach(_attached(record))
                return
            if time.monotonic() > deadline:
                break
            time.sleep(0.2)
        held = _held(record.volume_id, self.device(record))
        if record.grant.block:
            raise held
        log.warning("%s; disconnecting the device", held)
        self._devices.detach(_attached(record), force=True)

    def problem(self, record: StagedRecord) -> str:
        """Why the staged volume cannot be used, or an empty string."""
        if not self._is_intact(record):
            return self._devices.trouble(_attached(record)) or (
                "the volume has failed or is not staged completely; stop its pods on this node"
            )
        try:
            self._admit(record)
        except FencedError as error:
            return message_of(error)
        except UnavailableError:
            pass  # IO continues without an MDS
        return ""

    def expand(self, record: StagedRecord, size: int) -> None:
        """Grows the device and the file system to the volume's size."""
        device, path = self.device(record), Path(record.path)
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
        path, read_only = Path(record.path), is_read_only(record)
        if not record.complete or not self.device(record):
            return False
        return not self._devices.trouble(_attached(record)) and (
            record.grant.block
            or (mounts.is_mounted(path) and not filesystems.has_failed(path, read_only=read_only))
        )

    def _set_up(self, record: StagedRecord, kind: str) -> None:
        volume_id, admit = record.volume_id, partial(self._admit, record)
        device = self._devices.attach(volume_id, admit, read_only=record.grant.read_only)
        unfinished = self._publications.formatting(volume_id)
        if not record.grant.block:
            kind = self._file_system(record, device, kind, unfinished)
        # From here on the volume can hold the user's data, and must never be formatted again.
        if not record.grant.read_only:
            self._set_formatting(record, "")
        if not record.grant.block:
            self._mount(record, device, kind)

    def _mount(self, record: StagedRecord, device: Path, kind: str) -> None:
        path, read_only = Path(record.path), is_read_only(record)
        flags = arguments.mount_flags(record.capability)
        mount = partial(filesystems.mount, path=path, kind=kind, read_only=read_only)
        path.mkdir(mode=0o750, exist_ok=True)
        if kind == "ext4" and not read_only and self._catalog.volume_record(record.volume_id):
            filesystems.add_journal(device)
        if record.grant.read_only:
            # Skipping the replay hides synced files, so it is the last resort.
            replaying = [flag for flag in flags if flag not in filesystems.SKIP_REPLAY]
            with contextlib.suppress(filesystems.MountError):
                return mount(device, flags=replaying)
            device = self._attach_replay_clone(record)
            if replaying != flags:
                with contextlib.suppress(filesystems.MountError):
                    return mount(device, flags=replaying)
        return mount(device, flags=flags)

    def _attach_replay_clone(self, record: StagedRecord) -> Path:
        """Replaces the read-only device, on which the kernel cannot replay a journal."""
        self._detach(record)
        clone = replay.create_clone(self._catalog, record.volume_id, self._node, record.grant.token)
        record.attached = clone
        self.records.put(record)
        return self._devices.attach(clone, partial(self._admit, record), read_only=False)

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
        if filesystems.size_of(device) < (least := arguments.SIZE_MIN[kind]):
            raise PreconditionError(
                f"the volume {volume_id} is too small for {kind} with a journal",
                hint=f"expand it to at least {format_size(least)}",
            )
        log.info("formatting the volume %s with %s", volume_id, kind)
        self._set_formatting(record, identifier)
        filesystems.create(device, kind, identifier, blank=not is_remains)
        return kind

    def _set_formatting(self, record: StagedRecord, identifier: str) -> None:
        self._publications.set_formatting(
            record.volume_id, self._node, record.grant.token, identifier
        )


def _attached(record: StagedRecord) -> str:
    """The volume that has the device."""
    return record.attached or record.volume_id


def _held(volume_id: str, device: Path | None) -> BusyError:
    return BusyError(
        f"the device {device} of the volume {volume_id} is still held on this node",
        hint="stop the pod or process that has it open, or deactivate what lsblk shows on it",
    )


def is_read_only(record: StagedRecord) -> bool:
    """Whether the volume is staged without write access."""
    capability = record.capability
    asked = arguments.only_reads(capability) or "ro" in arguments.mount_flags(capability)
    return record.grant.read_only or asked
