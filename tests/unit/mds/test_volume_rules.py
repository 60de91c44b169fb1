# SPDX-License-Identifier: BSD-3-Clause
"""The table of volume states and operations: its cells, the methods that apply it, the manual."""

import asyncio
import itertools

import pytest
import pytest_asyncio
from support.gated import METHODS
from support.mds_requests import purge
from support.tools import ROOT

from gateway import volume_rules
from gateway.errors import BusyError, CopygateError, InvalidArgumentError, NotFoundError
from gateway.fs import layout
from gateway.mds.volumes import recycle, states, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import iscsi_pb2, limits_pb2
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import shared_state_pb2 as ss
from gateway.volume_rules import TABLE, YES, Operation, State

Op = Operation
GIB = 1 << 30
SCHEDULE = {"everyS": 60, "keep": [{"count": 1, "periodS": 60}]}
SPARES = {"sparesFileSystem": True}
NAMES = (f"v{number}" for number in itertools.count())


def export_of(path):
    record = iscsi_pb2.ExportRecord(iqn=f"iqn.2026-01.test:{next(NAMES)}")
    record.luns.add(lun=1, volume=path, read_only=True)
    return ex.PutExportRequest(record=record, expected_revision=0)


def mark(path, epoch=0, **fields):
    fields = {"operation": "rollback", "incomplete": True, "source": ""} | fields
    return cl.MarkRollbackRequest(fileName=path, epoch=epoch, **fields)


def opening(path, **fields):
    fields = {"clones": True, "links": True, "process": {"pid": 1}} | fields
    return ns.OpenFileRequest(fileName=path, **fields)


def step(path, volume):
    return mv.MoveRequest(fileName=path, pool="fast", copy_id=volume.id + 1)


def on(kind, **fields):
    return lambda path, _: kind(fileName=path, **fields)


# Method, operation, and the request for a volume. The requests come from outside the volume's own
# operation, so each is refused wherever the table says so.
GUARDED = [
    ("OpenFile", Op.REWRITE, lambda p, _: opening(p, allowsMixed=1, watches=1, onlyWriter=1)),
    ("OpenFile", Op.FORCE_REWRITE, lambda p, _: opening(p, allowsMixed=True, watches=True)),
    ("OpenFile", Op.INSPECT, lambda p, _: opening(p, allowsMixed=True)),
    ("OpenFile", Op.OPEN, lambda p, _: opening(p)),
    ("OpenFile", Op.OPEN_NO_LINKS, lambda p, _: opening(p, links=False)),
    ("RefreshSession", Op.OPEN_NO_LINKS, on(ns.ReFreshSessionRequest, sessionID="")),
    ("IncreaseFileEpoch", Op.OPEN_NO_LINKS, on(ns.IncreaseFileEpochRequest)),
    ("IncreaseFileEpoch", Op.OPEN, on(ns.IncreaseFileEpochRequest, sessionID="a" * 32)),
    ("IncreaseFileEpoch", Op.TAKE_OVER, on(ns.IncreaseFileEpochRequest, sessionID="a" * 32)),
    ("MarkRollback", Op.REWRITE, lambda p, v: mark(p, v.epoch)),
    ("MarkRollback", Op.FORCE_REWRITE, lambda p, v: mark(p, v.epoch, take_over=True)),
    (
        "GetOrAllocateSegment", Op.LOCATE,
        on(ns.GetOrAllocateSegmentRequest, offset=0, allocateIfNotExist=False),
    ),
    ("ListSegments", Op.LOCATE, on(ns.ListSegmentsRequest, first=0, limit=1)),
    ("DeAllocateSegment", Op.LOCATE, on(ns.DeAllocateSegmentRequest, offset=0)),
    ("ExtendFile", Op.RESIZE, on(ns.ExtendFileRequest, newSize=2 * GIB)),
    (
        "RenameFile", Op.RENAME,
        lambda p, _: ns.RenameFileRequest(oldFileName=p, newFileName=next(NAMES), **SPARES),
    ),
    (
        "RenameFile", Op.REPLACE,
        lambda p, v: ns.RenameFileRequest(oldFileName="spare", newFileName=p, newFileID=v.id),
    ),
    ("ChangeOwner", Op.CHANGE_OWNER, on(ns.ChangeOwnerRequest, newOwner="bob", rootOwner="root")),
    ("SetBlockSize", Op.SET_BLOCK_SIZE, on(cl.SetBlockSizeRequest, block_size=4096)),
    ("SetVolumeLimits", Op.CONFIGURE, on(limits_pb2.SetVolumeLimitsRequest, change={})),
    ("DeleteFile", Op.DELETE, on(ns.DeleteFileRequest, withSnapshots=True, **SPARES)),
    ("DeleteFile", Op.PURGE, on(ns.DeleteFileRequest, withSnapshots=True, permanent=True)),
    ("CreateSnapShot", Op.SNAPSHOT, on(ns.CreateSnapShotRequest)),
    (
        "CreateSnapShot", Op.SNAPSHOT,
        lambda p, _: ns.CreateSnapShotRequest(fileName="spare", others=[p]),
    ),
    ("ScheduleSnapshots", Op.SCHEDULE, on(ns.ScheduleSnapshotsRequest, schedule=SCHEDULE)),
    ("CloneFile", Op.CLONE, on(ns.CloneFileRequest, newFileName="never")),
    ("DetachClone", Op.FLATTEN, lambda p, v: ns.DetachCloneRequest(fileName=p, fileId=v.id)),
    ("SetCloneFileStatus", Op.FLATTEN, on(ns.SetCloneFileStatusRequest, fileStatus=0)),
    ("PutExport", Op.EXPORT, lambda p, _: export_of(p)),
    ("BeginMove", Op.MOVE, step),
    ("CancelMove", Op.CANCEL_MOVE, step),
]  # fmt: skip
# These carry no proof of their sender, and an unfinished volume's own operation needs them.
TRUSTED = {"RefreshSession", "IncreaseFileEpoch", "SetCloneFileStatus"}

# The requests that need a snapshot, a move, a session or a deleted volume; see `prepared`.
GUARDED_LATER = {
    "DeleteSnapShot": Op.DELETE_SNAPSHOT,
    "ProtectSnapShot": Op.PROTECT,
    "UnprotectSnapShot": Op.PROTECT,
    "RecoverFile": Op.UNDELETE,
    "SetState": Op.CONFIGURE,
    "UpdateLink": Op.CONFIGURE,
    **dict.fromkeys(("GetMove", "NoteMove", "CopySnapshot"), Op.CONTINUE_MOVE),
    **dict.fromkeys(("FenceMove", "FinishMove"), Op.FINISH_MOVE),
}
UNGUARDED = {
    "only reads": """
        GetFileInfo ListDir GetAllocatedSize GetFileSize FindFileMountPoint ListSnapShot
        CheckSnapShotStatus GetSnapShotFileSegment GetChunkServerListInCopySets ListExports
        GetExport Status ListCopysets ListDaemons ListPools GetTopology GetAttributes FindVolumes
        AuthorizeIo GetClusterInfo GetConditions GetTimeline ListClients ListAuditEvents
        CheckPortals""",
    "records a job's result, which every state must be able to show": "RecordJob ForgetJobs",
    "creates a volume, or says where its restore is served": """
        CreateFile CreateCloneFile CreateLink RestoreFile""",
    "continues or ends a session or an export": """
        WatchFile CloseFile GetState AwaitState DeleteExport""",
    "concerns the cluster or a directory": """
        RegisterChunkserver Heartbeat ReclaimDone PruneDone ReportInventory ReportFileService
        Schedule Recover ForceCopyset ListLosses ApplyTopology StartScrub MoveReplica CancelChange
        TransferLeader SetPoolReplicas PoolLimits RetireChunkserver SetAttributes FollowDescriptions
        ReportDescriptions PlanStop RecordUnit RecordDisks NoteBackupTarget ReportNetwork""",
    "concerns identities": """
        CreateLogin RedeemLink GetLogin ListLogins RevokeLogin WebServers GetAuthority Join CheckIn
        Renew Reissue FetchAuthority GetAccess GetSecurity ListUsers ListTokens InitAuthority
        RenewAuthority SetPolicy CreateToken RevokeToken CreateUser ChangeUser RotateUser
        DeleteUser GetSetup SetSetup LogIn GetPassword SetPassword RemovePassword""",
}


@pytest_asyncio.fixture
async def client(mds):
    await mds.client.apply_topology(cl.Topology(pools=[cl.Topology.Pool(name="fast", replicas=1)]))
    await mds.add_chunkserver(1)
    await mds.add_chunkserver(2, pool="fast", server="node2")
    async with mds.client_of("root", mds.config.root_password) as root:
        await root.create_folder("replicas")
        yield root


@pytest.fixture
def consulted(monkeypatch):
    """The operations that the MDS has looked up."""
    seen, look_up = set(), states.refusal_of

    def recorded(txn, path, info, operation, ignore=()):
        seen.add(operation)
        return look_up(txn, path, info, operation, ignore)

    monkeypatch.setattr(states, "refusal_of", recorded)
    return seen


async def volume_in(client, state):
    """Returns the path of a new volume that is in this state and in no other."""
    path = ("/replicas/" if state is State.REPLICA else "/") + next(NAMES)
    if state is State.LINKED:
        link = {"fsid": "f" * 36, "poolId": 0, "imageId": path[2:], "user": "a", "name": "rbd/d"}
        await client.call(ns.CreateLinkRequest(fileName=path, link=link, length=GIB))
    elif state is State.FILE_SYSTEM_DATA:
        for directory in ("/filesystems", "/filesystems/a"):
            await client.create_folder(directory)
        await client.create_volume(path := "/filesystems/a/data-0123abcd", layout.ADDRESS_MAX)
    elif state is State.RESTORING:
        await client.restore_volume(path, GIB, "backup 1", "127.0.0.1", 9)
    else:
        await client.create_volume(path, GIB, unfinished="import" * (state is State.UNFINISHED))
    if state in (State.REPLICA, State.SNAPSHOT_EXPORTED, State.PROTECTED, State.CLONED):
        await client.create_snapshot(f"{path}@replica-1")
    match state:
        case State.MOVING | State.MOVE_COPY:
            copy = (await client.move_step("BeginMove", path, pool="fast")).copy_path
            return copy if state is State.MOVE_COPY else path
        case State.REWRITING:
            await client.call(mark(path))
        case State.EXPORTED | State.SNAPSHOT_EXPORTED:
            await client.call(export_of(path if state is State.EXPORTED else f"{path}@replica-1"))
        case State.PROTECTED:
            await client.protect_snapshot(f"{path}@replica-1")
        case State.CLONED:
            await client.clone(f"{path}@replica-1", next(NAMES))
    return path


def hold(txn, path):
    """Only a recovery does this."""
    info = tree.find(txn, path, None).info
    info.held.append("changes")
    tree.put(txn, info)


async def status_of(client, request, method=""):
    try:
        await client.call(request, method=method)
    except CopygateError as error:
        return ns.StatusCode.Value(error.context["code"])
    return ns.kOK


def test_every_operation_has_a_cell_for_every_state():
    assert {op: len(row) for op, row in TABLE.items()} == dict.fromkeys(Operation, len(State))


def test_every_method_is_bound_to_an_operation_or_has_a_reason():
    guarded = {method for method, _, _ in GUARDED} | set(GUARDED_LATER)
    assert sorted([*guarded, *" ".join(UNGUARDED.values()).split()]) == sorted(METHODS)


def test_manual_shows_the_table():
    lines = ["| Operation | " + " | ".join(s.value.capitalize() for s in State) + " |"]
    lines.append("|---" * (len(State) + 1) + "|")
    for operation, row in TABLE.items():
        cells = " | ".join("yes" if cell == YES else "**no**" for cell in row)
        lines.append(f"| {operation.value} | {cells} |")
    table = "\n".join(lines)
    assert f"\n\n{table}\n\n" in (ROOT / "docs/reference/volume-states.md").read_text(), table


@pytest.mark.parametrize("state", State)
async def test_each_cell_is_enforced(mds, client, state):
    path, column = await volume_in(client, state), list(State).index(state)
    if state is State.HELD:
        await mds.server.store.run(lambda txn: hold(txn, path))
    volume, wrong = await client.info(path), []
    await client.create_volume("spare", GIB)
    found = await mds.server.store.run(lambda t: states.of(t, path, tree.find(t, path, None).info))
    assert found == {state}
    for operation, row in TABLE.items():
        asked = ns.GetFileInfoRequest(fileName=path, operation=operation.name)
        assert await status_of(client, asked) == row[column], operation
    for method, operation, request in GUARDED:
        is_open_to_all = method == "OpenFile" and state is State.MOVE_COPY  # it names no process
        if is_open_to_all or (method in TRUSTED and state in states.OWN):
            continue
        wanted = TABLE[operation][column]
        if wanted != YES and await status_of(client, request(path, volume), method) != wanted:
            wrong.append((method, operation))
    assert not wrong


async def prepared(client, method):
    """A request of GUARDED_LATER that gets as far as the table."""
    state = {"UpdateLink": State.LINKED}.get(method, State.MOVING if "Move" in method else None)
    path = await volume_in(client, State.MOVING if method == "CopySnapshot" else state)
    volume = await client.info(path)
    if method.endswith("SnapShot"):
        name = (await client.create_snapshot(path)).path
        field = "fileName" if method == "DeleteSnapShot" else "snapFileName"
        return getattr(ns, f"{method}Request")(**{field: name})
    if method == "RecoverFile":
        await client.delete(path)
        return ns.RecoverFileRequest(fileName=path)
    if method == "SetState":
        session = (await client.call(opening(path))).protoSession.sessionID
        fields = {"expected_revision": 0, "state": b"x", "token": 1}
        return ss.SetStateRequest(fileName=path, sessionID=session, **fields)
    if method == "UpdateLink":
        return ns.UpdateLinkRequest(fileName=path, fileId=volume.id)
    return step(path, volume)


async def test_each_method_consults_its_row(client, consulted):
    cases = [(method, operation, None) for method, operation in GUARDED_LATER.items()]
    for method, operation, make in [*GUARDED, *cases]:
        if "spare" not in [volume.name for volume in await client.list()]:
            await client.create_volume("spare", GIB)
        path = await volume_in(client, None)
        request = make(path, await client.info(path)) if make else await prepared(client, method)
        consulted.clear()
        await status_of(client, request, method)
        assert operation in consulted, method


async def test_operation_without_a_row_is_refused(client, monkeypatch):
    path = await volume_in(client, None)
    with pytest.raises(InvalidArgumentError, match="no rule"):
        await client.call(ns.GetFileInfoRequest(fileName=path, operation="DEFRAGMENT"))
    rows = {operation: row for operation, row in TABLE.items() if operation is not Op.RESIZE}
    monkeypatch.setattr(volume_rules, "TABLE", rows)
    with pytest.raises(InvalidArgumentError, match="no rule"):
        await client.resize(path, 2 * GIB)


async def test_mark_of_an_earlier_release_counts_and_survives_a_restart(mds):
    await mds.client.create_volume("v", GIB)
    await mds.client.create_snapshot("v@good")

    def mark_as_before(txn):
        info = tree.find(txn, "/v", None).info
        info.partialRollback = True
        tree.put(txn, info)

    await mds.server.store.run(mark_as_before)
    await mds.restart()
    with pytest.raises(BusyError, match=r"snapshot rollback /v@.*volume accept /v"):
        await mds.client.call(opening("v"))
    await mds.client.call(opening("v@good"))
    await mds.client.clone("v@good", "copy")
    assert not (await mds.client.info("copy")).rewrite


async def test_refusal_names_no_deleted_snapshot(client):
    path = await volume_in(client, None)
    source = (await client.create_snapshot(f"{path}@good")).path
    await client.call(mark(path, source=source))
    with pytest.raises(BusyError, match=f"rollback {source};"):
        await client.call(opening(path))
    await client.call(ns.DeleteSnapShotRequest(fileName=source))
    with pytest.raises(BusyError, match=f"rollback {path}@SNAPSHOT;"):
        await client.call(opening(path))


async def test_schedule_skips_a_marked_volume_and_resumes(mds, client):
    path = await volume_in(client, State.REWRITING)
    await client.schedule_snapshots(path, ns.SnapshotSchedule(**SCHEDULE))
    await mds.next_schedule_check()
    assert not await client.list_snapshots(path)
    assert "rolled back" in (await client.status()).missed_schedules[0].reason
    await client.call(mark(path, incomplete=False))
    await mds.next_schedule_check()
    assert await client.list_snapshots(path)


async def test_move_stops_when_a_rewrite_begins(client):
    path = await volume_in(client, State.MOVING)
    request = step(path, await client.info(path))
    await client.call(mark(path))
    for method in ("GetMove", "NoteMove", "CopySnapshot", "FenceMove", "FinishMove"):
        assert await status_of(client, request, method) == ns.kFileOccupied
    await client.move_step("CancelMove", path)


@pytest.mark.parametrize(
    ("says", "status"), [({"allowsMixed": False}, ns.kEpochTooOld), ({}, ns.kFileNotExists)]
)
async def test_rewrite_waits_for_a_reader_of_any_release_to_be_stopped(client, says, status):
    path = await volume_in(client, None)
    session = (await client.call(opening(path))).protoSession.sessionID
    assert (await client.call(mark(path))).readers_ms
    renewal = ns.ReFreshSessionRequest(fileName=path, sessionID=session, **says)
    assert [await status_of(client, renewal) for _ in range(2)] == [status] * 2
    if says:  # the replies may have been lost
        assert (await client.call(mark(path))).readers_ms
        await client.call(ns.CloseFileRequest(fileName=path, sessionID=session))
    assert not (await client.call(mark(path))).readers_ms


async def test_reader_is_told_of_a_new_writer_and_whether_it_can_rewrite(client):
    path = await volume_in(client, None)
    reader, writer = [(await client.call(opening(path))).protoSession.sessionID for _ in range(2)]
    watch = ns.WatchFileRequest(fileName=path, sessionID=reader, seqNum=1, readEpoch=0)
    watching = asyncio.create_task(client.call(watch))
    await client.call(
        ns.IncreaseFileEpochRequest(fileName=path, sessionID=writer, allowsMixed=True)
    )
    told = (await watching).fileInfo
    assert told.rewriterEpoch == told.epoch > 0
    await client.call(mark(path, told.epoch))
    await client.call(mark(path, told.epoch, incomplete=False))
    await client.call(ns.CloseFileRequest(fileName=path, sessionID=writer))
    assert await status_of(client, watch) == ns.kSessionNotExist
    assert not (await client.call(opening(path))).fileInfo.rewriterEpoch


async def test_rewrite_waits_for_a_pending_snapshot(client):
    path = await volume_in(client, None)
    await client.call(opening(path, watches=True))
    await client.create_snapshot(path, wait_s=0)
    assert (await client.call(mark(path))).snapshot_pending


async def test_only_a_transfer_snapshots_its_progress_and_that_is_not_usable(client):
    path = await volume_in(client, State.REPLICA)
    await client.call(mark(path, operation="replication"))
    part = (await client.create_snapshot(f"{path}@replica-2.part-4096")).path
    for request in (
        ns.CreateSnapShotRequest(fileName=f"{path}@replica-2"),
        ns.CloneFileRequest(fileName=part, newFileName="copy"),
        opening(part),
        export_of(part),
    ):
        assert await status_of(client, request) == ns.kFileOccupied


async def test_protected_snapshot_keeps_its_volume_in_the_recycle_bin(mds, client):
    async def expires():
        return (await mds.server.store.run(lambda txn: recycle.expire(txn, keep_h=0)))[0]

    path = await volume_in(client, State.PROTECTED)
    await client.delete(path, with_snapshots=True)
    assert not await expires()
    with pytest.raises(BusyError, match="protected"):
        await purge(client, (await client.list_deleted())[0].name)
    await client.recover(path)
    await client.protect_snapshot(f"{path}@replica-1", protected=False)
    await client.delete(path, with_snapshots=True)
    assert await expires()


async def test_permanent_deletion_leaves_nothing_to_recover(client):
    path = await volume_in(client, None)
    assert (await client.call(ns.DeleteFileRequest(fileName=path, permanent=True))).permanent
    with pytest.raises(CopygateError):
        await client.recover(path)


async def test_snapshot_is_deleted_only_with_its_own_uuid(client):
    path = await volume_in(client, None)
    seen = await client.create_snapshot(f"{path}@s")
    request = ns.DeleteSnapShotRequest(fileName=seen.path, uuid=seen.uuid)
    await client.call(request)
    await client.create_snapshot(seen.path)
    with pytest.raises(NotFoundError, match="replaced"):
        await client.call(request)
