# SPDX-License-Identifier: BSD-3-Clause
"""Requests that several modules send, and that no method of MdsClient builds for all of them."""

import contextlib
from typing import TYPE_CHECKING

from gateway.errors import NotFoundError
from gateway.proto import nameserver2_pb2 as ns
from gateway.records import PAGE, Volume
lazy from gateway.proto.export_pb2 import GetExportRequest, ListExportsRequest
lazy from gateway.proto.iscsi_pb2 import ExportRecord

if TYPE_CHECKING:
    from gateway.client.mds import MdsClient


def list_request(
    path: str, after: str, limit: int = PAGE, *, with_snapshots: bool | None = None
) -> ns.ListDirRequest:
    """Lists the page of a directory that follows the name `after`."""
    return ns.ListDirRequest(fileName=path, after=after, limit=limit, withSnapshots=with_snapshots)


def delete_request(
    path: str, *, if_id: int | None = None, with_snapshots: bool | None = None, force: bool = False
) -> ns.DeleteFileRequest:
    """Moves a volume to the recycle bin, or removes an empty directory."""
    return ns.DeleteFileRequest(
        fileName=path, fileId=if_id, withSnapshots=with_snapshots, sparesFileSystem=not force
    )


def purge_request(path: str, *, if_id: int | None = None) -> ns.DeleteFileRequest:
    """Permanently deletes the volume at a path in the recycle bin."""
    return ns.DeleteFileRequest(fileName=path, fileId=if_id, forceDelete=True)


def delete_snapshot_request(path: str, uuid: bytes) -> ns.DeleteSnapShotRequest:
    """Deletes the snapshot at a path if it has this UUID."""
    return ns.DeleteSnapShotRequest(fileName=path, uuid=uuid)


def check_request(path: str, operation: str) -> ns.GetFileInfoRequest:
    """Asks whether the volume's state permits an operation of gateway/volume_rules.py."""
    return ns.GetFileInfoRequest(fileName=path, operation=operation)


async def complete_entry(mds: MdsClient, path: str, info: ns.FileInfo) -> Volume:
    """Converts a directory entry. CurveBS reports the allocated size in a separate call."""
    if info.fileType == ns.INODE_PAGEFILE and not info.HasField("allocatedBytes"):
        with contextlib.suppress(NotFoundError):  # deleted since it was listed
            reply = await mds.call(ns.GetAllocatedSizeRequest(fileName=path))
            info.allocatedBytes = reply.allocatedSize
    return Volume.of(info)


async def get_parent_id(mds: MdsClient, path: str) -> int | None:
    """The ID of the nearest parent that has the volume's first segment, as a backup always does."""
    request = ns.GetOrAllocateSegmentRequest(fileName=path, offset=0, allocateIfNotExist=False)
    reply = await mds._call(request, accepted=ns.kSegmentNotAllocated)
    return int(reply.parents[0].fileId) if reply.parents else None


def clients_request(path: str, *, writers: bool) -> ns.FindFileMountPointRequest:
    return ns.FindFileMountPointRequest(fileName=path, writers=writers or None)


def logins_request(path: str) -> ListExportsRequest:
    """Lists the exports, with the logins of the target that has this volume."""
    return ListExportsRequest(logins_of=path)


def refresh_request() -> ListExportsRequest:
    """Lists the exports, and has the gateways report again."""
    return ListExportsRequest(refresh=True)


async def get_former_export(
    mds: MdsClient, path: str, *, as_before: bool = False
) -> ExportRecord | None:
    """The settings for a new export of a volume; see GetExportRequest.former_of."""
    try:
        reply = await mds.call(GetExportRequest(iqn="", former_of=path, as_before=as_before))
    except NotFoundError:
        return None
    return reply.export.record if reply.HasField("export") else None
