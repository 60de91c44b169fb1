# SPDX-License-Identifier: BSD-3-Clause
"""The mount points of shared claims: one FUSE mount on a node, and a bind mount for each pod."""

import os
import subprocess
from pathlib import Path

import grpc
from google.protobuf.message import Message

from gateway.csi import arguments, mounts, shared
from gateway.csi.programs import run
from gateway.csi.shared_mounts import endpoint_in
from gateway.csi.status import PreconditionError
from gateway.errors import AccessError, CopygateError, NotFoundError, UnavailableError
from gateway.fs import mountpoints
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import StagedRecord
from gateway.rpc.sockets import accepts

STAT_TIMEOUT_S = 10.0
CALL_TIMEOUT_S = 600.0

_ERRORS: dict[grpc.StatusCode, type[CopygateError]] = {
    grpc.StatusCode.NOT_FOUND: NotFoundError,
    grpc.StatusCode.PERMISSION_DENIED: AccessError,
}


class FailedMountError(PreconditionError):
    """The mount is gone, has no process or has lost its lease."""


def has_mount(volume_id: str, path: Path) -> bool:
    """Raises PreconditionError if something else is mounted there."""
    found = mountpoints.find(path)
    if found is not None and not (found.is_ours and found.source == shared.name_of(volume_id)):
        raise PreconditionError(f"the mount at {path} is not one of this volume")
    return found is not None


def stat(volume_id: str, path: Path, *options: str) -> str:
    """Runs stat(1), because a thread that waits for a mount could keep the driver from exiting.

    Raises FailedMountError, or UnavailableError if the mount waits for the cluster.
    """
    if not has_mount(volume_id, path):
        raise FailedMountError("the file system is not mounted")
    child = subprocess.Popen(
        ["/usr/bin/stat", "--cached=never", *options, path],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        env={**os.environ, "LC_ALL": "C"},
    )
    try:
        output = child.communicate(timeout=STAT_TIMEOUT_S)[0]
    except subprocess.TimeoutExpired:
        child.kill()
        raise UnavailableError(
            "the file system does not respond", hint="see `copygate status`"
        ) from None
    if child.returncode:
        raise FailedMountError(f"the mount has failed: {output.rpartition(':')[2].strip()}")
    return output


def mount(state: Path, record: StagedRecord) -> None:
    """Mounts at the staging path, unless a mount works there."""
    path = Path(record.path)
    try:
        stat(record.volume_id, path)
    except FailedMountError:
        if not accepts(endpoint_in(state)):
            raise UnavailableError(
                "`copygate csi mounts` does not run on this node",
                hint="set shared.enabled in the chart, and check the node's container `mounts`",
            ) from None
        if not mounts.is_mounted(path):
            path.mkdir(mode=0o750, exist_ok=True)
        request = csi.NodeStageVolumeRequest(
            volume_id=record.volume_id,
            staging_target_path=record.path,
            volume_capability=record.capability,
        )
        _call(state, "NodeStageVolume", request)
        stat(record.volume_id, path)


def unmount(state: Path, volume_id: str, path: Path) -> None:
    """Ends the mount at a staging path. It needs neither the cluster nor the mounts' container."""
    if accepts(endpoint_in(state)):
        request = csi.NodeUnstageVolumeRequest(volume_id=volume_id, staging_target_path=str(path))
        _call(state, "NodeUnstageVolume", request)
    detach(volume_id, path)


def detach(volume_id: str, path: Path) -> None:
    while has_mount(volume_id, path):
        mountpoints.detach(path, lazy=True)


def is_current(record: StagedRecord, *targets: Path) -> bool:
    """Whether the targets show the mount that is at the staging path."""
    devices = {path: found.device for path, found in mountpoints.table().items()}
    staged = devices.get(Path(record.path), "")
    return all(devices.get(target) == staged for target in targets)


def bind(record: StagedRecord, target: Path) -> None:
    """A failed mount is covered, not removed: a container that started in between would write to
    the node's own disk."""
    if is_current(record, target):
        return
    wanted = record.targets[str(target)]
    read_only = wanted.read_only or shared.is_read_only(wanted.capability)
    flags = arguments.mount_flags(wanted.capability) + ["ro"] * read_only
    if not has_mount(record.volume_id, target):
        target.mkdir(mode=0o750, exist_ok=True)
    # Otherwise the targets are peers, and a writable mount that covers one covers them all.
    run("mount", "--no-canonicalize", "--make-private", record.path)
    mounts.bind(Path(record.path), target, flags)
    if (found := mountpoints.find(target)) is not None and not found.is_ours:
        mountpoints.detach(target, lazy=True)
        raise UnavailableError("the mount has ended meanwhile")


def _call(state: Path, method: str, request: Message) -> None:
    options = [("grpc.use_local_subchannel_pool", 1)]  # no back-off from before a restart
    with grpc.insecure_channel(endpoint_in(state).grpc_target, options) as channel:
        try:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes]
            call = channel.unary_unary(f"/csi.v1.Node/{method}")
            call(request.SerializeToString(), timeout=CALL_TIMEOUT_S)
        except grpc.RpcError as error:
            message = f"`copygate csi mounts` reports: {error.details()}"
            raise _ERRORS.get(error.code(), UnavailableError)(message) from error
