# SPDX-License-Identifier: BSD-3-Clause
"""The Node service for shared claims, behind a Router."""

import contextlib
import logging
import threading
import time
from pathlib import Path

from gateway.csi import mounts, shared
from gateway.csi import shared_staging as staging
from gateway.csi.arguments import Mode, require
from gateway.csi.server import Turns
from gateway.csi.shared_staging import FailedMountError
from gateway.csi.staged import StagedVolumes
from gateway.csi.status import PreconditionError, message_of
from gateway.daemon.folder import make_folder
from gateway.errors import CopygateError, ExistsError, NotFoundError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import StagedRecord

log = logging.getLogger("gateway.csi")

CHECK_S = 5.0


class SharedNode:
    """Each public method but `resume` is the RPC of the same name."""

    def __init__(self, state: Path) -> None:
        self._state = state
        self._records = StagedVolumes(make_folder(state / "shared", "the state directory", None))
        self._turns = Turns()

    def resume(self) -> None:
        """Starts to replace failed mounts. A kubelet does not stage a volume that is in use."""
        threading.Thread(target=self._supervise, name="shared", daemon=True).start()

    def node_stage_volume(self, request: csi.NodeStageVolumeRequest) -> csi.NodeStageVolumeResponse:
        """Changed mount options apply when the volume has been unstaged."""
        require(request, "staging_target_path", "volume_capability")
        shared.check_capability(request.volume_capability)
        path = str(mounts.resolve(request.staging_target_path))
        with self._turns.take(request.volume_id):
            record = self._records.get(request.volume_id) or StagedRecord(
                volume_id=request.volume_id, path=path, capability=request.volume_capability
            )
            if record.path != path:
                raise ExistsError(f"the volume is staged at {record.path}")
            staging.mount(self._state, record)
            self._records.put(record)
        return csi.NodeStageVolumeResponse()

    def node_unstage_volume(
        self, request: csi.NodeUnstageVolumeRequest
    ) -> csi.NodeUnstageVolumeResponse:
        require(request, "staging_target_path")
        path = mounts.resolve(request.staging_target_path)
        with self._turns.take(request.volume_id):
            staging.has_mount(request.volume_id, path)
            record = self._records.get(request.volume_id)
            if record is not None and record.path == str(path):
                if targets := _targets(record):
                    raise PreconditionError(f"the volume is still published at {targets[0]}")
                self._records.remove(request.volume_id)
            staging.unmount(self._state, request.volume_id, path)
        return csi.NodeUnstageVolumeResponse()

    def node_publish_volume(
        self, request: csi.NodePublishVolumeRequest
    ) -> csi.NodePublishVolumeResponse:
        require(request, "target_path", "volume_capability", "staging_target_path")
        capability, target = request.volume_capability, mounts.resolve(request.target_path)
        shared.check_capability(capability)
        with self._turns.take(request.volume_id):
            record = self._records.get(request.volume_id)
            if record is None or record.path != str(mounts.resolve(request.staging_target_path)):
                raise PreconditionError(
                    f"the volume is not staged at {request.staging_target_path}"
                )
            if mounts.is_mounted(target):
                known = record.targets.get(str(target))
                if known is None or known.read_only != request.readonly:
                    raise ExistsError(f"{target} is in use with another volume or other options")
            elif capability.access_mode.mode == Mode.SINGLE_NODE_SINGLE_WRITER and _targets(record):
                raise PreconditionError("the volume is for one pod, and is in use")
            staging.mount(self._state, record)
            wanted = StagedRecord.Target(capability=capability, read_only=request.readonly)
            record.targets[str(target)].CopyFrom(wanted)
            self._records.put(record)
            staging.bind(record, target)
        return csi.NodePublishVolumeResponse()

    def node_unpublish_volume(
        self, request: csi.NodeUnpublishVolumeRequest
    ) -> csi.NodeUnpublishVolumeResponse:
        require(request, "target_path")
        target = mounts.resolve(request.target_path)
        with self._turns.take(request.volume_id):
            staging.detach(request.volume_id, target)
            with contextlib.suppress(FileNotFoundError):
                target.rmdir()
            record = self._records.get(request.volume_id)
            if record is not None and str(target) in record.targets:
                del record.targets[str(target)]
                self._records.put(record)
        return csi.NodeUnpublishVolumeResponse()

    def node_expand_volume(
        self, request: csi.NodeExpandVolumeRequest
    ) -> csi.NodeExpandVolumeResponse:
        """A mount follows the capacity by itself."""
        self._path(request)
        return csi.NodeExpandVolumeResponse()

    def node_get_volume_stats(
        self, request: csi.NodeGetVolumeStatsRequest
    ) -> csi.NodeGetVolumeStatsResponse:
        path, response = self._path(request), csi.NodeGetVolumeStatsResponse()
        try:
            text = staging.stat(request.volume_id, path, "--file-system", "--format=%S %b %a %c %d")
        except CopygateError as error:
            response.volume_condition.abnormal = True
            response.volume_condition.message = message_of(error)
            return response
        response.volume_condition.message = "the volume is usable"
        size, blocks, free_blocks, inodes, free_inodes = map(int, text.split())
        for unit, total, free in (
            (csi.VolumeUsage.BYTES, size * blocks, size * free_blocks),
            (csi.VolumeUsage.INODES, inodes, free_inodes),
        ):
            response.usage.add(unit=unit, total=total, available=free, used=total - free)
        return response

    def _path(self, request: csi.NodeExpandVolumeRequest | csi.NodeGetVolumeStatsRequest) -> Path:
        require(request, "volume_path")
        record = self._records.get(request.volume_id)
        if record is not None and request.volume_path.startswith("/"):
            path = mounts.resolve(request.volume_path)
            if str(path) in (record.path, *record.targets):
                return path
        raise NotFoundError(f"the volume is not at {request.volume_path[:256]!r}")

    def _supervise(self) -> None:
        known: set[str] = set()
        while True:
            problems = set()
            with contextlib.suppress(FileNotFoundError):  # a volume was unstaged meanwhile
                for record in self._records.all():
                    try:
                        self._repair(record)
                    except (CopygateError, OSError) as error:
                        problems.add(f"{record.volume_id}: {message_of(error)}")
            for problem in problems - known:
                log.warning("%s", problem)
            known = problems
            time.sleep(CHECK_S)

    def _repair(self, seen: StagedRecord) -> None:
        with contextlib.suppress(FailedMountError):
            staging.stat(seen.volume_id, Path(seen.path))
            if staging.is_current(seen, *_targets(seen)):
                return
        with self._turns.take(seen.volume_id):
            record = self._records.get(seen.volume_id)
            if record is not None and (targets := _targets(record)):
                staging.mount(self._state, record)
                for target in targets:
                    staging.bind(record, target)
                log.warning("%s is mounted again; restart its containers", record.volume_id)


def _targets(record: StagedRecord) -> list[Path]:
    return [path for path in map(Path, record.targets) if mounts.is_mounted(path)]
