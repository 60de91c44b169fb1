# SPDX-License-Identifier: BSD-3-Clause
"""CurveFSService: volumes and folders, their segments, and who has them open."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from google.protobuf.message import Message

from gateway.mds.copysets import fencing
from gateway.mds.doors import sessions
from gateway.mds.doors.answers import answer
from gateway.mds.doors.call import Call
from gateway.mds.doors.context import Context
from gateway.mds.doors.gate import BULK
from gateway.mds.security import scope
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import (
    block_sizes,
    clones,
    files,
    holes,
    hosts,
    leases,
    limits,
    links,
    openings,
    prune,
    recycle,
    rules,
    schedule,
    segment_map,
    segments,
    snapshots,
    states,
    takeovers,
    tree,
)
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.rpc.service import Handler, Method, Peer, Reply, methods_of
from gateway.unfinished import is_reserved

ALWAYS_ANSWERED = {"GetFileInfo", "ListDir"}
"""Also answered before the chunkservers have confirmed the store, unless a path does not exist."""
HOST_TRIES = 10
HOST_PAUSE_S = 0.1
PAGE_SNAPSHOTS = 2000
"""A page of a directory ends with the volume that brings it to this many snapshots."""


def _create_file(
    txn: Transaction, call: Call, request: ns.CreateFileRequest
) -> ns.CreateFileResponse:
    new = files.NewFile(
        path=request.fileName,
        kind=request.fileType,
        length=request.fileLength,
        stripe_unit=request.stripeUnit,
        stripe_count=request.stripeCount,
        poolset=request.poolset,
        unfinished=request.unfinished,
    )
    info = files.create(txn, call.caller(request), new, call.clock.date_us)
    return ns.CreateFileResponse(statusCode=ns.kOK, fileInfo=info)


def _delete_file(
    txn: Transaction, call: Call, request: ns.DeleteFileRequest
) -> ns.DeleteFileResponse:
    recycle.delete_path(
        txn,
        call.caller(request),
        request.fileName,
        call.clock,
        file_id=request.fileId,
        force=request.forceDelete,
        with_snapshots=request.withSnapshots,
        permanent=request.permanent,
        ignore=() if request.sparesFileSystem else states.FORCED,
    )
    return ns.DeleteFileResponse(statusCode=ns.kOK, permanent=request.permanent or None)


def _recover_file(
    txn: Transaction, call: Call, request: ns.RecoverFileRequest
) -> ns.RecoverFileResponse:
    path, new_path = request.deletedAt or request.fileName, request.deletedAt and request.fileName
    recycle.recover(txn, call.caller(request), path, request.fileId, new_path)
    return ns.RecoverFileResponse(statusCode=ns.kOK)


def _get_file_info(
    txn: Transaction, call: Call, request: ns.GetFileInfoRequest
) -> ns.GetFileInfoResponse:
    caller = call.caller(request)
    if request.operation:
        states.check_named(txn, tree.find(txn, request.fileName, caller), request.operation)
    info = files.describe(txn, caller, request.fileName)
    block_sizes.describe(txn, info)
    return ns.GetFileInfoResponse(
        statusCode=ns.kOK,
        fileInfo=limits.resolved(txn, info),
        checked=bool(request.operation) or None,
    )


def _get_or_allocate_segment(
    txn: Transaction, call: Call, request: ns.GetOrAllocateSegmentRequest
) -> ns.GetOrAllocateSegmentResponse:
    try:
        segment, parents = segments.get_or_allocate(
            txn, call.caller(request), request, call.choose, call.promises, counted=call.counted
        )
    except segments.NotAllocatedError as error:
        return ns.GetOrAllocateSegmentResponse(
            statusCode=error.status,
            unallocatedUntil=error.until or None,
            unallocatedForMs=error.for_ms or None,
            parents=error.parents,
        )
    return ns.GetOrAllocateSegmentResponse(
        statusCode=ns.kOK, pageFileSegment=segment, parents=parents
    )


def _list_segments(
    txn: Transaction, call: Call, request: ns.ListSegmentsRequest
) -> ns.ListSegmentsResponse:
    return segment_map.page(txn, call.caller(request), request)


def _deallocate_segment(
    txn: Transaction, call: Call, request: ns.DeAllocateSegmentRequest
) -> ns.DeAllocateSegmentResponse:
    segments.deallocate(txn, call.caller(request), request)
    return ns.DeAllocateSegmentResponse(statusCode=ns.kOK)


def _rename_file(
    txn: Transaction, call: Call, request: ns.RenameFileRequest
) -> ns.RenameFileResponse:
    change = files.Rename(
        request.oldFileName,
        request.newFileName,
        request.oldFileID,
        request.newFileID,
        ignore=() if request.sparesFileSystem else states.FORCED,
    )
    files.rename(txn, call.caller(request), change, call.clock)
    scope.void_tickets(txn, request.oldFileName, request.newFileName)
    return ns.RenameFileResponse(statusCode=ns.kOK)


def _extend_file(
    txn: Transaction, call: Call, request: ns.ExtendFileRequest
) -> ns.ExtendFileResponse:
    files.extend(txn, call.caller(request), request.fileName, request.newSize, request.fileId)
    return ns.ExtendFileResponse(statusCode=ns.kOK)


def _list_dir(txn: Transaction, call: Call, request: ns.ListDirRequest) -> ns.ListDirResponse:
    caller = call.caller(request)
    viewer = None if request.allOwners else caller
    entries, more = files.listing(txn, viewer, request.fileName, request.after, request.limit)
    if request.usableOnly:
        entries = [info for info in entries if not is_reserved(info)]
    response = ns.ListDirResponse(statusCode=ns.kOK, fileInfo=entries, next=more)
    if request.withSnapshots and request.limit:
        _add_snapshots(txn, caller, response)
    return response


def _add_snapshots(txn: Transaction, caller: rules.Caller, page: ns.ListDirResponse) -> None:
    """Adds the snapshots of the caller's volumes to a page, and shortens it if they are many."""
    page.withSnapshots = True
    for index, info in enumerate(page.fileInfo):
        if len(page.snapshots) >= PAGE_SNAPSHOTS:
            del page.fileInfo[index:]
            page.next = page.fileInfo[-1].fileName
            return
        if info.fileType == ns.INODE_PAGEFILE and caller.may_use(info.owner):
            page.snapshots.extend(tree.describe_snapshot(info, r) for r in tree.taken(txn, info))


def _increase_file_epoch(
    txn: Transaction, call: Call, request: ns.IncreaseFileEpochRequest
) -> ns.IncreaseFileEpochResponse:
    found = tree.find_open_to_io(txn, request.fileName, call.caller(request))
    info = found.info
    openings.check_takeover(txn, found, request)
    is_linked = info.HasField("link")
    # Heartbeats spread a raised epoch, so it fences the writer even if this client then fails.
    probes = (
        request.canProbe and not is_linked and takeovers.would_fence(txn, info, request, call.clock)
    )
    if not probes:
        takeovers.take_over(txn, info, request, call.clock)
        openings.note_takeover(txn, info, request)
    if is_linked:
        return ns.IncreaseFileEpochResponse(statusCode=ns.kOK, fileInfo=limits.resolved(txn, info))
    pool_id = tree.pool_of(txn, info)
    response = fencing.instructions(call.table, call.liveness, pool_id, call.clock.now_us // 1000)
    if probes:
        response.mustProbe = True
    else:
        response.fileInfo.CopyFrom(info)
    return response


def _change_owner(
    txn: Transaction, call: Call, request: ns.ChangeOwnerRequest
) -> ns.ChangeOwnerResponse:
    caller = rules.authenticate(
        request.rootOwner,
        request.signature,
        request.date,
        now_us=call.clock.date_us,
        root_password=call.root_password,
    )
    if not caller.is_root:
        raise RefusalError(ns.kOwnerAuthFail, "only root may change an owner")
    files.change_owner(txn, request.fileName, request.newOwner, call.clock)
    return ns.ChangeOwnerResponse(statusCode=ns.kOK)


def _find_file_mount_point(
    txn: Transaction, call: Call, request: ns.FindFileMountPointRequest
) -> ns.FindFileMountPointResponse:
    info = tree.find(txn, request.fileName, None).info
    holders = leases.holders(txn, info, call.clock, writers=request.writers)
    return ns.FindFileMountPointResponse(statusCode=ns.kOK, clientInfo=holders)


def _list_snapshots(
    txn: Transaction, call: Call, request: ns.ListSnapShotFileInfoRequest
) -> ns.ListSnapShotFileInfoResponse:
    found = snapshots.listing(txn, call.caller(request), request.fileName, list(request.seq))
    return ns.ListSnapShotFileInfoResponse(statusCode=ns.kOK, fileInfo=found)


def _delete_snapshot(
    txn: Transaction, call: Call, request: ns.DeleteSnapShotRequest
) -> ns.DeleteSnapShotResponse:
    caller = call.caller(request)
    snapshots.delete(txn, caller, request.fileName, request.seq, call.clock, uuid=request.uuid)
    return ns.DeleteSnapShotResponse(statusCode=ns.kOK)


def _check_snapshot(
    txn: Transaction, call: Call, request: ns.CheckSnapShotStatusRequest
) -> ns.CheckSnapShotStatusResponse:
    volume, record = snapshots.find(txn, call.caller(request), request.fileName, request.seq)
    return ns.CheckSnapShotStatusResponse(
        statusCode=ns.kOK,
        fileStatus=ns.kFileDeleting if record.deleting else ns.kFileCreated,
        progress=prune.progress(txn, volume) if record.deleting else 0,
    )


def _get_snapshot_segment(
    txn: Transaction, call: Call, request: ns.GetOrAllocateSegmentRequest
) -> ns.GetOrAllocateSegmentResponse:
    """As CurveBS's clients ask: for the volume, with the snapshot's number."""
    volume, record = snapshots.find(txn, call.caller(request), request.fileName, request.seqNum)
    rules.check_segment_offset(request.offset, record.length)
    if record.clone:
        raise RefusalError(
            ns.kNotSupported,
            f"{request.fileName} is a clone, so a single segment does not contain all of its data",
        )
    segment = segments.get(txn, volume, request.offset)
    status = ns.kSegmentNotAllocated if segment is None else ns.kOK
    return ns.GetOrAllocateSegmentResponse(statusCode=status, pageFileSegment=segment)


def _protect_snapshot(
    txn: Transaction, call: Call, request: ns.ProtectSnapShotRequest
) -> ns.ProtectSnapShotResponse:
    snapshots.protect(txn, call.caller(request), request.snapFileName, protected=True)
    return ns.ProtectSnapShotResponse(statusCode=ns.kOK)


def _unprotect_snapshot(
    txn: Transaction, call: Call, request: ns.UnprotectSnapShotRequest
) -> ns.UnprotectSnapShotResponse:
    snapshots.protect(txn, call.caller(request), request.snapFileName, protected=False)
    return ns.UnprotectSnapShotResponse(statusCode=ns.kOK)


def _schedule_snapshots(
    txn: Transaction, call: Call, request: ns.ScheduleSnapshotsRequest
) -> ns.ScheduleSnapshotsResponse:
    wanted = request.schedule if request.HasField("schedule") else None
    schedule.put(txn, call.caller(request), request.fileName, wanted)
    return ns.ScheduleSnapshotsResponse(statusCode=ns.kOK)


def _clone_file(txn: Transaction, call: Call, request: ns.CloneFileRequest) -> ns.CloneFileResponse:
    caller, now_us = call.caller(request), call.clock.date_us
    info = clones.make(
        txn, caller, request.fileName, request.newFileName, now_us, pool=request.poolset
    )
    return ns.CloneFileResponse(statusCode=ns.kOK, fileInfo=info)


def _create_clone_file(
    txn: Transaction, call: Call, request: ns.CreateCloneFileRequest
) -> ns.CreateCloneFileResponse:
    if request.fileType != ns.INODE_PAGEFILE or request.chunkSize != rules.CHUNK_SIZE:
        raise RefusalError(
            ns.kParaError,
            f"only volumes with a chunk size of {rules.CHUNK_SIZE} bytes are supported",
        )
    new = files.NewFile(
        path=request.fileName,
        kind=request.fileType,
        length=request.fileLength,
        stripe_unit=request.stripeUnit,
        stripe_count=request.stripeCount,
        poolset=request.poolset,
    )
    caller, now_us = call.caller(request), call.clock.date_us
    source = request.cloneSource
    info = clones.begin(txn, caller, new, now_us, number=request.seq, source=source)
    return ns.CreateCloneFileResponse(statusCode=ns.kOK, fileInfo=info)


def _set_clone_file_status(
    txn: Transaction, call: Call, request: ns.SetCloneFileStatusRequest
) -> ns.SetCloneFileStatusResponse:
    found = tree.find_volume(txn, request.fileName, call.caller(request))
    if request.fileID and request.fileID != found.info.id:
        raise RefusalError(ns.kFileIdNotMatch, f"{found.path} has ID {found.info.id}")
    clones.set_status(txn, found, request.fileStatus)
    return ns.SetCloneFileStatusResponse(statusCode=ns.kOK)


def _restore_file(
    txn: Transaction, call: Call, request: ns.RestoreFileRequest
) -> ns.RestoreFileResponse:
    source = st.SourceRecord(
        name=request.source, length=request.fileLength, ip=request.ip, port=request.port
    )
    source.process.host, source.process.pid = request.process.host[:255], request.process.pid
    caller, now_us = call.caller(request), call.clock.date_us
    info = clones.restore(
        txn, caller, request.fileName, source, now_us,
        pool=request.poolset, mark=request.unfinished, block_size=request.logicalBlockSize,
    )  # fmt: skip
    return ns.RestoreFileResponse(statusCode=ns.kOK, fileInfo=info)


def _detach_clone(
    txn: Transaction, call: Call, request: ns.DetachCloneRequest
) -> ns.DetachCloneResponse:
    clones.detach(txn, call.caller(request), request.fileName, request.fileId, call.clock)
    return ns.DetachCloneResponse(statusCode=ns.kOK)


def _create_link(
    txn: Transaction, call: Call, request: ns.CreateLinkRequest
) -> ns.CreateLinkResponse:
    info = links.create(txn, call.caller(request), request, call.clock)
    return ns.CreateLinkResponse(statusCode=ns.kOK, fileInfo=limits.resolved(txn, info))


def _update_link(
    txn: Transaction, call: Call, request: ns.UpdateLinkRequest
) -> ns.UpdateLinkResponse:
    writer = links.update(txn, call.caller(request), request)
    return ns.UpdateLinkResponse(statusCode=ns.kOK, writer=writer or None)


_NAMESPACE: dict[str, Callable[[Transaction, Call, Any], Message]] = {
    "CreateFile": _create_file,
    "DeleteFile": _delete_file,
    "RecoverFile": _recover_file,
    "GetFileInfo": _get_file_info,
    "GetOrAllocateSegment": _get_or_allocate_segment,
    "ListSegments": _list_segments,
    "DeAllocateSegment": _deallocate_segment,
    "RenameFile": _rename_file,
    "ExtendFile": _extend_file,
    "ListDir": _list_dir,
    "OpenFile": sessions.open_file,
    "CloseFile": sessions.close_file,
    "RefreshSession": sessions.refresh_session,
    "IncreaseFileEpoch": _increase_file_epoch,
    "ChangeOwner": _change_owner,
    "FindFileMountPoint": _find_file_mount_point,
    "ListSnapShot": _list_snapshots,
    "DeleteSnapShot": _delete_snapshot,
    "CheckSnapShotStatus": _check_snapshot,
    "GetSnapShotFileSegment": _get_snapshot_segment,
    "ProtectSnapShot": _protect_snapshot,
    "UnprotectSnapShot": _unprotect_snapshot,
    "ScheduleSnapshots": _schedule_snapshots,
    "CreateCloneFile": _create_clone_file,
    "SetCloneFileStatus": _set_clone_file_status,
    "CloneFile": _clone_file,
    "RestoreFile": _restore_file,
    "DetachClone": _detach_clone,
    "CreateLink": _create_link,
    "UpdateLink": _update_link,
}


def methods(context: Context, others: Mapping[str, Handler]) -> list[Method]:
    """For every transport; ``others`` are handled elsewhere."""
    service = ns.DESCRIPTOR.services_by_name["CurveFSService"]
    return methods_of(service, lambda name: others.get(name) or _handler(context, name))


def _handler(context: Context, name: str) -> Handler:
    function = _NAMESPACE[name]
    descriptor = ns.DESCRIPTOR.services_by_name["CurveFSService"].methods_by_name[name]
    response_type = getattr(ns, descriptor.output_type.name)

    async def handle(request: Message, _: bytes, peer: Peer) -> Reply:
        # Clients with several addresses send it before other calls, also before `mds recover`.
        is_probe = isinstance(request, ns.GetFileInfoRequest) and request.fileName == "/"
        needs_fit = (
            name not in ALWAYS_ANSWERED
            or (context.age.is_behind and not is_probe)
            or (isinstance(request, ns.ListDirRequest) and request.withSnapshots)
        )
        if needs_fit:
            await context.fit()
        clock = context.clock()
        if isinstance(request, ns.ReFreshSessionRequest | ns.CloseFileRequest):
            context.activity.note(request, clock.now_us)

        def transaction(txn: Transaction) -> Message:
            if needs_fit:
                context.age.check()
            password = context.config.root_password
            call = Call(
                clock,
                peer,
                password,
                context.table,
                context.liveness,
                context.choose,
                context.promises,
                context.counted,
            )
            return function(txn, call, request)

        work = _unheld(context.run_bulk if name in BULK else context.store.run, transaction)
        reply = await answer(name, work, response_type, request, peer)
        status = getattr(reply.message, "statusCode", ns.kOK)
        if not needs_fit and status in (ns.kFileNotExists, ns.kDirNotExist):
            await context.fit()  # callers would take a newer volume for a deleted one
        if isinstance(request, ns.UpdateLinkRequest) and status == ns.kOK:
            context.full_links.note(request)
        if name == "DeleteFile":
            context.purge_wanted.set()
        return reply

    return handle


async def _unheld(
    run: Callable[[Callable[[Transaction], Message]], Awaitable[Message]],
    transaction: Callable[[Transaction], Message],
) -> Message:
    """Runs it, again if something that was promised to readers holds it up. A gateway reports
    a logout only after it, so a refusal because of an iSCSI host is repeated for a while too."""
    host_tries = HOST_TRIES
    while True:
        try:
            return await run(transaction)
        except holes.HeldError as held:
            await asyncio.sleep(held.ms / 1000)
        except hosts.InUseError:
            if not (host_tries := host_tries - 1):
                raise
            await asyncio.sleep(HOST_PAUSE_S)
