# SPDX-License-Identifier: BSD-3-Clause
"""The Node service: checks requests, and publishes staged volumes to pods."""

import contextlib
import os
from pathlib import Path

from gateway import filestat
from gateway.csi import arguments, filesystems, mounts
from gateway.csi.arguments import Mode, require
from gateway.csi.catalog import ID_MAX, Catalog
from gateway.csi.devices import Devices
from gateway.csi.publications import Publications
from gateway.csi.registration import Registration
from gateway.csi.staging import Staging, is_read_only
from gateway.csi.status import PreconditionError, RangeError
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import StagedRecord
from gateway.units import format_size

VOLUMES_MAX = 500
"""An NBD server accepts 1024 connections, and a device briefly needs two."""
_SEVERAL_TARGETS = (Mode.SINGLE_NODE_MULTI_WRITER, Mode.MULTI_NODE_READER_ONLY)


class Node:
    """Each public method but `resume` is the RPC of the same name."""

    def __init__(self, catalog: Catalog, node_id: str, devices: Devices, state: Path) -> None:
        if not 0 < len(node_id.encode()) <= ID_MAX:
            raise InvalidArgumentError(f"the node ID must have 1 to {ID_MAX} bytes")
        self._catalog = catalog
        self._id = node_id
        self._registration = Registration(Publications(catalog), node_id)
        self._staging = Staging(catalog, node_id, devices, state)
        self._records = self._staging.records

    def resume(self) -> None:
        """Takes over the volumes of an earlier run. Does not wait for the cluster."""
        self._staging.resume()

    def node_get_capabilities(self, _: object) -> csi.NodeGetCapabilitiesResponse:
        response = csi.NodeGetCapabilitiesResponse()
        for kind in filter(None, csi.NodeServiceCapability.RPC.Type.values()):
            response.capabilities.add().rpc.type = kind
        return response

    def node_get_info(self, _: object) -> csi.NodeGetInfoResponse:
        self._registration.start()
        return csi.NodeGetInfoResponse(node_id=self._id, max_volumes_per_node=VOLUMES_MAX)

    def node_stage_volume(self, request: csi.NodeStageVolumeRequest) -> csi.NodeStageVolumeResponse:
        require(request, "volume_id", "staging_target_path", "volume_capability")
        capability = request.volume_capability
        _check_capability(capability)
        kind = arguments.file_system(capability, request.volume_context)
        path = mounts.resolve(request.staging_target_path)
        self._staging.stage(request.volume_id, path, capability, kind)
        return csi.NodeStageVolumeResponse()

    def node_unstage_volume(
        self, request: csi.NodeUnstageVolumeRequest
    ) -> csi.NodeUnstageVolumeResponse:
        require(request, "volume_id", "staging_target_path")
        path = mounts.resolve(request.staging_target_path)
        record = self._records.get(request.volume_id)
        if record is not None and record.path == str(path):
            self._staging.unstage(record)
        elif mounts.is_mounted(path):
            raise PreconditionError(f"the mount at {path} is not known as that of this volume")
        return csi.NodeUnstageVolumeResponse()

    def node_publish_volume(
        self, request: csi.NodePublishVolumeRequest
    ) -> csi.NodePublishVolumeResponse:
        require(request, "volume_id", "target_path", "volume_capability")
        _check_capability(request.volume_capability)
        target, record = mounts.resolve(request.target_path), self._staged_for(request)
        wanted = StagedRecord.Target(
            capability=request.volume_capability, read_only=request.readonly
        )
        if mounts.is_mounted(target):
            earlier = record.targets.get(str(target))
            if (
                earlier is None
                or earlier.read_only != wanted.read_only
                or not arguments.same_access(earlier.capability, wanted.capability)
            ):
                raise ExistsError(f"{target} is in use with another volume or other options")
            return csi.NodePublishVolumeResponse()
        for path, other in record.targets.items():
            modes = {one.capability.access_mode.mode for one in (wanted, other)}
            if not modes.issubset(_SEVERAL_TARGETS) and mounts.is_mounted(Path(path)):
                raise PreconditionError(f"the volume is for one pod, and is in use at {path}")
        record.targets[str(target)].CopyFrom(wanted)
        self._records.put(record)
        self._bind(record, target, wanted)
        return csi.NodePublishVolumeResponse()

    def node_unpublish_volume(
        self, request: csi.NodeUnpublishVolumeRequest
    ) -> csi.NodeUnpublishVolumeResponse:
        require(request, "volume_id", "target_path")
        target, record = mounts.resolve(request.target_path), self._records.get(request.volume_id)
        is_ours = record is not None and str(target) in record.targets
        if not is_ours and mounts.is_mounted(target):
            raise PreconditionError(f"the mount at {target} is not known as one of this volume")
        mounts.unmount(target)
        with contextlib.suppress(FileNotFoundError):
            if filestat.is_file(target) and not target.stat().st_size:
                target.unlink()
            else:
                target.rmdir()
        if record is not None and is_ours:
            del record.targets[str(target)]
            self._records.put(record)
        return csi.NodeUnpublishVolumeResponse()

    def node_expand_volume(
        self, request: csi.NodeExpandVolumeRequest
    ) -> csi.NodeExpandVolumeResponse:
        require(request, "volume_id", "volume_path")
        record = self._staged_at(
            request.volume_id, request.volume_path, request.staging_target_path
        )
        size = self._catalog.volume(request.volume_id).size
        if not arguments.fits(size, request.capacity_range):
            raise RangeError(f"the volume has a size of {format_size(size)}")
        self._staging.expand(record, size)
        return csi.NodeExpandVolumeResponse(capacity_bytes=size)

    def node_get_volume_stats(
        self, request: csi.NodeGetVolumeStatsRequest
    ) -> csi.NodeGetVolumeStatsResponse:
        require(request, "volume_id", "volume_path")
        record = self._staged_at(request.volume_id, request.volume_path)
        problem, device = self._staging.problem(record), self._staging.device(record)
        response = csi.NodeGetVolumeStatsResponse()
        response.volume_condition.abnormal = bool(problem)
        response.volume_condition.message = problem or "the volume is usable"
        if problem or device is None:
            return response
        if record.grant.block:
            response.usage.add(unit=csi.VolumeUsage.BYTES, total=filesystems.size_of(device))
        else:
            response.usage.extend(_usage(os.statvfs(record.path)))
        return response

    def _staged_for(self, request: csi.NodePublishVolumeRequest) -> StagedRecord:
        if not request.staging_target_path:
            raise PreconditionError("the field staging_target_path is required")
        record = self._records.get(request.volume_id)
        if record is None or record.path != str(mounts.resolve(request.staging_target_path)):
            self._catalog.volume(request.volume_id)
            raise PreconditionError(f"the volume is not staged at {request.staging_target_path}")
        if record.grant.block != request.volume_capability.HasField("block"):
            raise PreconditionError("the volume is staged with another access type")
        kind = arguments.file_system(record.capability, request.volume_context)
        record = self._staging.repair(record, kind)
        if problem := self._staging.problem(record):
            raise PreconditionError(problem)
        return record

    def _staged_at(self, volume_id: str, text: str, staging: str = "") -> StagedRecord:
        """For a raw volume, a kubelet also passes paths of its own, and those of former pods."""
        record = self._records.get(volume_id)
        if record is not None and text.startswith("/"):
            paths = {str(mounts.resolve(one)) for one in (text, staging) if one}
            if record.grant.block or paths & {record.path, *record.targets}:
                return record
        raise NotFoundError(f"the volume {volume_id[:ID_MAX]!r} is not at {text[:ID_MAX]!r}")

    def _bind(self, record: StagedRecord, target: Path, wanted: StagedRecord.Target) -> None:
        flags = arguments.mount_flags(wanted.capability)
        read_only = wanted.read_only or arguments.only_reads(wanted.capability)
        read_only |= is_read_only(record)
        if not record.grant.block:
            target.mkdir(mode=0o750, exist_ok=True)
            mounts.bind(Path(record.path), target, [*flags, "ro"] if read_only else flags)
            return
        device = self._staging.device(record)
        if device is None:
            raise PreconditionError("the volume has no device on this node")
        if read_only and not record.grant.read_only:
            device = mounts.read_only_view(device)
        target.touch(mode=0o600)
        mounts.bind(device, target, ())


def _check_capability(capability: csi.VolumeCapability) -> None:
    """A node reports a capability that is complete but not supported with another code."""
    try:
        arguments.check_capability(capability)
    except InvalidArgumentError as error:
        if capability.WhichOneof("access_type") and capability.access_mode.mode:
            raise PreconditionError(error.message, hint=error.hint) from error
        raise


def _usage(found: os.statvfs_result) -> list[csi.VolumeUsage]:
    space = csi.VolumeUsage(
        unit=csi.VolumeUsage.BYTES,
        total=found.f_blocks * found.f_frsize,
        available=found.f_bavail * found.f_frsize,
        used=(found.f_blocks - found.f_bfree) * found.f_frsize,
    )
    inodes = csi.VolumeUsage(
        unit=csi.VolumeUsage.INODES,
        total=found.f_files,
        available=found.f_favail,
        used=found.f_files - found.f_ffree,
    )
    return [space, inodes]
