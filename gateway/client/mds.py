# SPDX-License-Identifier: BSD-3-Clause
"""A typed client of the metadata server, for the library and for daemons."""

import copy
import os
import secrets
import time
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Any

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from gateway.client import _curvebs, _requests
from gateway.client._capabilities import Capability, learn
from gateway.client.link import identity_for
from gateway.client.servers import Servers
from gateway.errors import (
    AccessError,
    BusyError,
    ConfigError,
    CopygateError,
    ExistsError,
    FencedError,
    ForeignError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    StorageError,
)
from gateway.proto import attributes_pb2 as at
from gateway.proto import cluster_pb2 as cl
from gateway.proto import daemons_pb2, iscsi_pb2, limits_pb2, pools_pb2, web_pb2
from gateway.proto import export_pb2 as ex
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import shared_state_pb2 as ss
from gateway.records import PAGE, Snapshot, Volume, check_range, describe_client, mark
from gateway.rpc.curvebs import RECYCLE_BIN, ROOT_OWNER, sign
lazy from gateway.proto.calls import AsyncCall

DEFAULT_OWNER = "copygate"
_METHODS: list[MethodDescriptor] = [
    method
    for module in (cl, ns, ex, mv, ss, web_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]
_BY_STATUS: dict[int, type[CopygateError]] = {
    ns.kFileExists: ExistsError,
    ns.kFileNotExists: NotFoundError,
    ns.kDirNotExist: NotFoundError,
    ns.kSessionNotExist: NotFoundError,
    ns.kSegmentNotAllocated: NotFoundError,
    ns.kPoolsetNotExist: NotFoundError,
    ns.kFileIdNotMatch: NotFoundError,
    ns.kOwnerAuthFail: AccessError,
    ns.kFileOccupied: BusyError,
    ns.kFileUnderDeleting: BusyError,
    ns.kDirNotEmpty: BusyError,
    ns.kSegmentAllocateError: NoSpaceError,
    ns.kEpochTooOld: FencedError,
    ns.kSharedStateConflict: BusyError,
    ns.kFileUnderSnapShot: BusyError,
    ns.kSnapshotDeleting: BusyError,
    ns.kSnapshotExist: ExistsError,
    ns.kSnapshotFileNotExists: NotFoundError,
    ns.kSnapshotFileProtected: BusyError,
    ns.kDeleteFileBeingCloned: BusyError,
    ns.kSharedStateFollowers: BusyError,
    ns.kUsedByHost: BusyError,
    ns.kStorageError: StorageError,
    ns.KInternalError: StorageError,
}


type Volumes = list[Volume]
"""Named, because MdsClient has a method of the name list."""


@dataclass(frozen=True, slots=True)
class SnapshotPage:
    """A page of a directory, as from MdsClient.list_page, with the snapshots of its volumes."""

    entries: Volumes
    after: str
    snapshots: dict[int, list[Snapshot]] | None
    """By volume ID, oldest first. None: the server has to be asked for each volume."""


def _wall_clock_us() -> int:
    return time.time_ns() // 1000


class MdsClient:
    """Use as an asynchronous context manager. Paths may be written without the first slash.

    ``address`` is where it answers gRPC; if there are several servers, with commas between them.
    ``identity`` is an identity directory or "none"; None selects the default one, if it exists.

    Every method raises a CopygateError: InvalidArgumentError, NotFoundError, ExistsError,
    BusyError, AccessError, FencedError, NoSpaceError, StorageError as the server refuses,
    UnavailableError when it cannot be reached, DeadlineError when it is silent for ``timeout_s``.
    """

    def __init__(
        self,
        address: str,
        *,
        owner: str = DEFAULT_OWNER,
        root_password: str | None = None,
        timeout_s: float = 10.0,
        now_us: Callable[[], int] = _wall_clock_us,
        identity: str | None = None,
    ) -> None:
        self.address = address
        self.owner = owner
        self._root_password = root_password
        self._now_us = now_us
        self._exports_of = ""  # the cluster whose exports were listed
        self._capabilities: Capability | None = None
        self._check: Callable[[Message, str], None] | None = None
        if owner == ROOT_OWNER and root_password is None:
            raise ConfigError("the owner root requires the root password")
        self.identity = identity_for(address, identity)
        self._servers = Servers(address, timeout_s, self.identity)
        self.probe = self._servers.probe
        self.send: Callable[..., Coroutine[Any, Any, tuple[Any, str]]] = self._servers.call
        """Sends a request as it is; see Servers.call."""
        self.interval_s = 0.0
        """Of a chunkserver's heartbeats. It tries its calls again at leisure, see Servers.call."""

    def acting_as(self, login: str, owner: str) -> MdsClient:
        """A client on the same connections, whose calls have the rights of a web login."""
        other = self.as_owner(owner)
        other.send = partial(self._servers.call, login=login)
        return other

    def as_owner(self, owner: str) -> MdsClient:
        """A client on the same connections, for an owner that has no password."""
        other = copy.copy(self)
        other.owner, other._root_password = owner, None
        return other

    def _limited_to(self, capabilities: Capability) -> MdsClient:
        """For Session: a client on the same connections that refuses what the server lacks."""
        other = copy.copy(self)
        other._capabilities, other._check = capabilities, capabilities.check
        return other

    async def _supports(self, needed: Capability) -> bool:
        if self._capabilities is None:
            self._capabilities = await learn(self)
        return needed in self._capabilities

    async def __aenter__(self) -> MdsClient:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        await self._servers.close()

    async def wait_ready(self, timeout_s: float) -> None:
        """Waits until the server answers; raises UnavailableError after ``timeout_s``."""
        await self._servers.wait_ready(timeout_s)

    # Volumes and folders

    async def create_volume(
        self,
        path: str,
        size: int,
        *,
        stripe_unit: int = 0,
        stripe_count: int = 0,
        pool: str | None = None,
        unfinished: str = "",
    ) -> Volume:
        """Makes a volume of ``size`` bytes, at least 4096, in the default pool or another one.

        ``unfinished`` marks it as belonging to that operation.
        """
        check_range("size", size)
        request = ns.CreateFileRequest(
            fileName=path,
            fileType=ns.INODE_PAGEFILE,
            fileLength=size,
            stripeUnit=stripe_unit,
            stripeCount=stripe_count,
            poolset=pool,
            unfinished=mark(unfinished),
        )
        return await self._made(request)

    async def _made(self, request: ns.CreateFileRequest) -> Volume:
        response = await self.call(request)
        # CurveBS does not tell.
        known = response.HasField("fileInfo")
        return Volume.of(response.fileInfo) if known else await self.info(request.fileName)

    async def create_folder(self, path: str) -> Volume:
        """Makes a folder; the one it is in must exist."""
        request = ns.CreateFileRequest(fileName=path, fileType=ns.INODE_DIRECTORY)
        return await self._made(request)

    async def info(self, path: str) -> Volume:
        """What is at the path."""
        return await _requests.complete_entry(self, path, await self._file_info(path))

    async def _file_info(self, path: str) -> ns.FileInfo:
        return (await self.call(ns.GetFileInfoRequest(fileName=path))).fileInfo

    async def chunk(self, path: str, number: int, volume: Volume) -> tuple[int, int, int] | None:
        """Pool, copyset and id of a volume's chunk, counted from its beginning; None: it is not
        allocated."""
        count = volume.segment_size // volume.chunk_size
        request = ns.GetOrAllocateSegmentRequest(
            fileName=path, offset=number // count * volume.segment_size, allocateIfNotExist=False
        )
        try:
            response = await self.call(request)
        except NotFoundError:
            await self.info(path)  # unless the volume itself is not there
            return None
        segment = response.pageFileSegment
        chunk = segment.chunks[number % count]
        return segment.logicalPoolID, chunk.copysetID, chunk.chunkID

    async def clients(self, path: str, *, writers: bool = False) -> Sequence[str]:
        """Who has the volume open. ``writers`` omits readers, except on CurveBS."""
        response = await self.call(_requests.clients_request(path, writers=writers))
        return [describe_client(client) for client in response.clientInfo]

    async def list(self, folder: str = "/") -> Volumes:
        """What the folder has, by name; of the root and the recycle bin only what is ours."""
        page, after = await self.list_page(folder)
        pages = [page]
        while after:
            page, after = await self.list_page(folder, after)
            pages.append(page)
        return [volume for page in pages for volume in page]

    async def list_page(
        self, folder: str = "/", after: str = "", limit: int = PAGE
    ) -> tuple[Volumes, str]:
        """Some of what `list` finds, behind the name ``after``; and the name to go on behind, ""
        after the last page. A page may be empty. CurveBS knows no pages and tells all at once."""
        response = await self.call(_requests.list_request(folder, after, limit))
        entries = [
            await _requests.complete_entry(self, f"{folder.rstrip('/')}/{info.fileName}", info)
            for info in response.fileInfo
        ]
        return entries, response.next

    async def snapshot_page(self, folder: str, after: str) -> SnapshotPage:
        """As list_page, with the snapshots."""
        path = _absolute(folder)
        response = await self.call(_requests.list_request(path, after, PAGE, with_snapshots=True))
        paths = {info.id: f"{path.rstrip('/')}/{info.fileName}" for info in response.fileInfo}
        found: dict[int, list[Snapshot]] = {}
        for info in response.snapshots:
            found.setdefault(info.id, []).append(Snapshot.of(info, paths[info.id]))
        entries = [Volume.of(info) for info in response.fileInfo]
        return SnapshotPage(entries, response.next, found if response.withSnapshots else None)

    async def list_deleted(self) -> Volumes:
        """The volumes in the recycle bin that are ours."""
        return await self.list("/" + RECYCLE_BIN)

    async def resize(self, path: str, size: int, *, own_id: int | None = None) -> None:
        """Makes a volume longer; it cannot shrink. An unfinished one requires its ID."""
        check_range("size", size)
        request = ns.ExtendFileRequest(fileName=path, newSize=size, fileId=own_id)
        await self.call(request)

    async def rename(
        self, old: str, new: str, *, own_id: int | None = None, force: bool = False
    ) -> None:
        """Gives a closed volume another path where nothing is.

        An unfinished volume requires its ID, and loses its mark.
        """
        request = ns.RenameFileRequest(
            oldFileName=old, newFileName=new, oldFileID=own_id, sparesFileSystem=not force
        )
        if not await self._supports(Capability.SAFE_RENAME):
            request.newFileID = 2**64 - 1  # only a destination with this ID would be replaced
        try:
            await self.call(request)
        except NotFoundError as error:
            if error.context.get("code") == "kFileIdNotMatch" and request.newFileID:
                raise ExistsError(f"{_absolute(new)} already exists") from None
            raise

    async def delete(self, path: str, *, with_snapshots: bool = False) -> None:
        """Moves a closed volume to the recycle bin, or removes an empty folder. BusyError: it has
        snapshots, unless they are to go with it."""
        await self.call(_requests.delete_request(path, with_snapshots=with_snapshots))

    async def recover(self, path: str, *, volume_id: int = 0, new_path: str = "") -> None:
        """Brings a deleted volume back to ``path``, where it was; with several, the one deleted
        last (on CurveBS, created last), or the one with ``volume_id``. ``new_path`` needs that."""
        request = ns.RecoverFileRequest(fileName=new_path or path)
        if new_path:
            request.deletedAt = _absolute(path)
        if volume_id:
            request.fileId = volume_id
            if not await self._supports(Capability.SAFE_RECOVERY):
                await self._check_deleted(_absolute(path), volume_id)
        await self.call(request)

    async def _check_deleted(self, path: str, volume_id: int) -> None:
        """CurveBS would put any deleted volume with this ID at the path."""
        if not await self._supports(Capability.SYSTEM_DIRECTORIES):
            raise AccessError(
                "CurveBS allows only the owner root to see which volume an ID belongs to",
                hint="omit --id to recover the newest volume of that name, or use --owner root",
            )
        deleted = (await self.call(_requests.list_request(f"/{RECYCLE_BIN}", ""))).fileInfo
        if not any((one.originalFullPathName, one.id) == (path, volume_id) for one in deleted):
            raise NotFoundError(f"no volume with ID {volume_id} was deleted at {path}")

    # Clones

    async def clone(self, snapshot: str, path: str, *, pool: str | None = None) -> Volume:
        """Makes a volume at ``path`` that has what "volume@name" shows, at once."""
        request = ns.CloneFileRequest(fileName=snapshot, newFileName=path, poolset=pool)
        response = await self.call(request)
        return Volume.of(response.fileInfo)

    async def restore_volume(
        self,
        path: str,
        size: int,
        source: str,
        ip: str,
        port: int,
        *,
        pool: str | None = None,
        unfinished: str = "",
        block_size: int = 0,
    ) -> Volume:
        """Makes a volume whose data are with whoever restores ``source``, at this address; or tells
        that the address is another one now."""
        request = ns.RestoreFileRequest(
            fileName=path,
            fileLength=size,
            source=source,
            ip=ip,
            port=port,
            poolset=pool,
            unfinished=mark(unfinished),
            logicalBlockSize=block_size or None,
            process=ns.ClientProcess(host=os.uname().nodename, pid=os.getpid()),
        )
        response = await self.call(request)
        return Volume.of(response.fileInfo)

    async def detach_clone(self, path: str, volume_id: int) -> None:
        """The clone, which has this id, has all of its data now. After some seconds it
        ``is_clone`` no longer, and its parent may be deleted."""
        request = ns.DetachCloneRequest(fileName=path, fileId=volume_id)
        await self.call(request)

    async def move_step(self, method: str, path: str, **fields: Any) -> mv.MoveResponse:
        """Calls a method of MoveService for a volume; ``fields`` are those of MoveRequest."""
        request = mv.MoveRequest(fileName=path, **fields)
        return await self.call(request, method=method)

    # Snapshots

    async def create_snapshot(self, path: str, *, wait_s: float = 10) -> Snapshot:
        """Takes a snapshot: "volume@name", or of a volume, then its number is its name. Waits so
        long (10 at most) until those who write the volume know of it; else it ``is_pending``."""
        return (await self.create_snapshots([path], wait_s=wait_s))[0]

    async def create_snapshots(
        self, paths: Sequence[str], *, wait_s: float = 10
    ) -> Sequence[Snapshot]:
        """The same for several volumes at one moment: all or none (BusyError), and none of them
        ``is_pending``."""
        names = [_absolute(path) for path in paths]
        request = ns.CreateSnapShotRequest(
            fileName=names[0],
            others=names[1:],
            token=1 + secrets.randbits(63),
            waitMs=int(wait_s * 1000),
        )
        try:
            response = await self.call(request, wait_s=wait_s)
        except NotFoundError:  # the server has taken a part of the name for a directory or volume
            for name in (path.partition("@")[2] for path in names):
                if "/" in name or "@" in name:
                    raise InvalidArgumentError(
                        f"{name!r} is not a valid snapshot name: it must not contain / or @"
                    ) from None
            raise
        taken = zip(names, [response.snapShotFileInfo, *response.others], strict=True)
        return [
            Snapshot.of(info, f"{name.rpartition('/')[0]}/{info.fileName.rpartition('@')[0]}")
            for name, info in taken
        ]

    async def list_snapshots(self, path: str) -> Sequence[Snapshot]:
        """A volume's snapshots, oldest first; also those that are being deleted."""
        path = _absolute(path)
        request = ns.ListSnapShotFileInfoRequest(fileName=path)
        if not await self._supports(Capability.SNAPSHOTS):
            # CurveBS lists only the given numbers. A volume has at most one snapshot, its latest.
            request.seq.append((await self._file_info(path)).seqNum - 1)
        response = await self.call(request)
        return [Snapshot.of(info, path) for info in response.fileInfo]

    async def delete_snapshot(self, path: str) -> None:
        """Deletes "volume@name". Its space comes back in the background."""
        request = ns.DeleteSnapShotRequest(fileName=path)
        if not await self._supports(Capability.SNAPSHOTS):
            request.fileName, _, number = path.rpartition("@")
            if not (request.fileName and number.isdecimal() and len(number) < 20):
                raise InvalidArgumentError(f"a CurveBS snapshot is VOLUME@NUMBER, not {path}")
            request.seq = int(number)
        await self.call(request)

    async def schedule_snapshots(self, path: str, schedule: ns.SnapshotSchedule | None) -> None:
        """Has the server take snapshots of a volume by itself, or none any more."""
        request = ns.ScheduleSnapshotsRequest(fileName=path, schedule=schedule)
        await self.call(request)

    async def protect_snapshot(self, path: str, *, protected: bool = True) -> None:
        """Protects "volume@name" from being deleted, or ends that."""
        kind = ns.ProtectSnapShotRequest if protected else ns.UnprotectSnapShotRequest
        await self.call(kind(snapFileName=path))

    async def shared_state(self, path: str) -> tuple[int, bytes]:
        """The revision and the bytes that those who have the volume open share; (0, b"") if nobody
        ever set them."""
        response = await self.call(ss.GetStateRequest(fileName=path))
        return response.revision, response.state

    # Exports over iSCSI

    async def list_exports(
        self,
        known_revision: int | None = None,
        wait_s: float = 0,
        report: ex.GatewayReport | None = None,
        on_checks: Callable[[Sequence[ex.PortalCheck]], None] = lambda _: None,
    ) -> tuple[int, Sequence[ex.ExportEntry] | None]:
        """The revision of all exports, and ours, without secrets. With ``known_revision`` it waits
        for another one, at most ``wait_s`` (10 at most), and returns None if there is none. Raises
        ForeignError when another cluster's server answers than the first time: what that one does
        not have may be served all the same. ``report`` is how the gateway that asks serves,
        and ``on_checks`` gets the portals that it is asked to check."""
        request = ex.ListExportsRequest(report=report)
        if known_revision is not None:
            request.known_revision = known_revision
            request.wait_ms = int(wait_s * 1000)
        response = await self.call(request, wait_s=wait_s)
        if self._exports_of and response.cluster_uuid not in ("", self._exports_of):
            raise ForeignError(
                "the responding metadata server belongs to another cluster",
                context={"mds": self.address, "cluster": response.cluster_uuid},
                hint="start the metadata server of the original cluster",
            )
        self._exports_of = response.cluster_uuid
        on_checks(response.checks)
        if response.revision == known_revision:
            return response.revision, None
        return response.revision, list(response.exports)

    async def list_gateways(self) -> Sequence[ex.GatewayReport]:
        """The iSCSI gateways that the server has heard of, and how they serve our exports."""
        return (await self.call(ex.ListExportsRequest())).gateways

    async def get_export(self, iqn: str) -> ex.ExportEntry:
        """An export with its secrets."""
        return (await self.call(ex.GetExportRequest(iqn=iqn))).export

    async def change_export(
        self,
        record: iscsi_pb2.ExportRecord,
        expected_revision: int,
        choose_lun_of: str | None = None,
        *,
        refuse_reuse: bool = False,
    ) -> ex.PutExportResponse:
        """Makes (``expected_revision`` 0) or replaces an export. BusyError: it has another revision
        than the expected one. The server gives the volume ``choose_lun_of`` a number that no other
        volume has had."""
        request = ex.PutExportRequest(
            record=record,
            expected_revision=expected_revision,
            choose_lun_of=choose_lun_of,
            refuse_reuse=refuse_reuse,
            knows_accounts=True,
        )
        return await self.call(request)

    async def delete_export(self, iqn: str, expected_revision: int) -> None:
        """Removes an export. BusyError: it has another revision than the expected one."""
        request = ex.DeleteExportRequest(iqn=iqn, expected_revision=expected_revision)
        await self.call(request)

    # The cluster

    async def register_chunkserver(
        self, request: cl.RegisterChunkserverRequest
    ) -> cl.RegisterChunkserverResponse:
        return await self.call(request)

    async def heartbeat(self, request: cl.HeartbeatRequest) -> cl.HeartbeatResponse:
        return await self.call(request)

    async def reclaim_done(self, request: cl.ReclaimDoneRequest) -> None:
        await self.call(request)

    async def prune_done(self, request: cl.PruneDoneRequest) -> None:
        await self.call(request)

    async def report_inventory(self, page: cl.InventoryPage) -> bool:
        """Sends a page of a copyset's chunks; whether the next one is wanted."""
        return (await self.call(page)).more

    async def recover_metadata(
        self, *, look: bool = False, incomplete: bool = False, cluster_uuid: str | None = None
    ) -> cl.RecoverResponse:
        """One step of bringing the metadata up to date from what the chunkservers know."""
        request = cl.RecoverRequest(
            owner=self.owner, look=look, incomplete=incomplete, cluster_uuid=cluster_uuid
        )
        return await self.call(request)

    async def start_scrub(self, chunkserver_ids: Iterable[int] = ()) -> cl.StartScrubResponse:
        """Asks chunkservers for a pass of the scrub: all that are online if none is named."""
        return await self.call(cl.StartScrubRequest(chunkserver_ids=chunkserver_ids))

    async def servers(self) -> dict[str, str]:
        """The metadata servers by address: each "leads", "follows", or why it does not answer."""
        return await self._servers.look()

    async def daemons(self) -> Sequence[daemons_pb2.DaemonStatus]:
        """The daemons with their versions. The standby servers are those that `servers` found."""
        leader, *others = (await self.call(daemons_pb2.ListDaemonsRequest())).daemons
        leader.name = self._servers.current
        standbys = [
            daemons_pb2.DaemonStatus(
                kind="mds", name=address, installation=daemons_pb2.Installation.FromString(value)
            )
            for address, value in sorted(self._servers.standbys.items())
        ]
        return [leader, *standbys, *others]

    async def status(self) -> cl.ClusterStatusResponse:
        return await self.call(cl.ClusterStatusRequest())

    async def list_copysets(
        self,
        *,
        copyset: tuple[int, int] | None = None,
        chunkserver_id: int | None = None,
        changing: bool = False,
    ) -> Sequence[cl.CopysetStatus]:
        """All copysets, or the one with this pool and number, or those of a chunkserver, or those
        whose members are being changed."""
        request = cl.ListCopysetsRequest(chunkserver_id=chunkserver_id, changing=changing)
        if copyset is not None:
            request.logical_pool_id, request.copyset_id = copyset
        response = await self.call(request)
        return response.copysets

    async def move_replica(self, copyset: tuple[int, int], source: int, target: int) -> bool:
        """Begins to move a replica from one chunkserver to another; True if it had been done."""
        request = cl.MoveReplicaRequest(
            logical_pool_id=copyset[0], copyset_id=copyset[1], source=source, target=target
        )
        return (await self.call(request)).done

    async def cancel_change(self, copyset: tuple[int, int]) -> None:
        """Undoes a move that is under way."""
        await self.call(cl.CancelChangeRequest(logical_pool_id=copyset[0], copyset_id=copyset[1]))

    async def transfer_leader(self, copyset: tuple[int, int], target: int) -> bool:
        """Asks for another leader; True if it leads already."""
        request = cl.TransferLeaderRequest(
            logical_pool_id=copyset[0], copyset_id=copyset[1], target=target
        )
        return (await self.call(request)).done

    async def force_copyset(
        self,
        copyset: tuple[int, int],
        *,
        look: bool = False,
        if_survivor: int | None = None,
        give_up: bool = False,
    ) -> cl.ForceCopysetResponse:
        """Lets a copyset whose majority is lost go on with the replica that is left; with ``look``
        only tells which that is."""
        request = cl.ForceCopysetRequest(
            logical_pool_id=copyset[0],
            copyset_id=copyset[1],
            look=look,
            if_survivor=if_survivor,
            give_up=give_up or None,
        )
        return await self.call(request)

    async def retire_chunkserver(
        self,
        chunkserver_id: int,
        *,
        target: int | None = None,
        cancel: bool = False,
        forget: bool = False,
    ) -> int:
        """Begins to empty a chunkserver, or ends that, or forgets one that is gone; returns how
        many copysets have to go."""
        # The audit log shows every field that is set.
        request = cl.RetireChunkserverRequest(
            chunkserver_id=chunkserver_id,
            target=target,
            cancel=cancel or None,
            forget=forget or None,
        )
        response = await self.call(request)
        return response.moving

    async def schedule(
        self,
        *,
        paused: bool | None = None,
        copy_rate: int | None = None,
        spread_leaders: bool = False,
        widths: bool = False,
    ) -> cl.ScheduleResponse:
        """How evenly replicas and leaders are spread, with ``widths`` also the scatter widths;
        tells the schedulers what is not None.
        ``copy_rate`` is in bytes per second and disk, 0: no limit."""
        request = cl.ScheduleRequest(
            paused=paused, copy_rate=copy_rate, spread_leaders=spread_leaders, widths=widths
        )
        return await self.call(request)

    async def topology(self) -> cl.Topology:
        """The pools, and where chunkservers are."""
        response = await self.call(cl.GetTopologyRequest())
        return response.topology

    async def list_pools(self) -> Sequence[pools_pb2.PoolVolumes]:
        """The volumes of each pool, counted."""
        return (await self.call(pools_pb2.ListPoolsRequest())).pools

    async def set_limits(self, path: str, change: limits_pb2.LimitChange) -> Volume:
        """Changes a volume's own IO limits."""
        request = limits_pb2.SetVolumeLimitsRequest(fileName=path, change=change)
        response = await self.call(request)
        return Volume.of(response.fileInfo)

    async def attributes(self, path: str, **selection: Any) -> dict[str, bytes]:
        """Reads attributes of a directory. ``selection`` has fields of GetAttributesRequest."""
        request = at.GetAttributesRequest(fileName=path, **selection)
        response = await self.call(request)
        return {attribute.key: attribute.value for attribute in response.attributes}

    async def set_attributes(
        self, path: str, expect: Iterable[at.Attribute], change: Iterable[at.Attribute]
    ) -> bool:
        """Changes attributes of a directory. False: one of ``expect`` has another value."""
        request = at.SetAttributesRequest(fileName=path, expect=expect, change=change)
        return (await self.call(request)).applied

    async def pool_limits(
        self, pool: str, change: limits_pb2.LimitChange | None
    ) -> Sequence[ns.ThrottleParams]:
        """A pool's default IO limits, after the change if there is one."""
        return (await self.call(limits_pb2.PoolLimitsRequest(pool=pool, change=change))).limits

    async def apply_topology(self, wanted: cl.Topology, *, look: bool = False) -> Sequence[str]:
        """Makes everything as it is declared, or with ``look`` only tells what would be changed."""
        return (await self.call(cl.ApplyTopologyRequest(topology=wanted, look=look))).changes

    # How

    @property
    def call(self) -> AsyncCall:
        """Sends a request of any of the MDS's services, and returns its response.

        It completes the request's paths and credentials. ``method`` selects one of several methods
        that take the same request. ``wait_s`` is how long the server may hold the request.
        """
        return self._call

    async def _call(
        self, request: Any, *, method: str = "", wait_s: float = 0, accepted: int = ns.kOK
    ) -> Any:
        described = method_of(request, method)
        if self._check is not None:
            self._check(request, described.name)
        name = f"/{described.containing_service.full_name}/{described.name}"
        kind = GetMessageClass(described.output_type)
        if "statusCode" not in described.output_type.fields_by_name:
            return (await self.send(name, request, kind, interval_s=self.interval_s))[0]
        self._complete(request)
        response, detail = await self.send(name, request, kind, wait_s)
        status = response.statusCode
        if status not in (ns.kOK, accepted):
            error = _BY_STATUS.get(status, InvalidArgumentError)
            label = ns.StatusCode.Name(status) if status in ns.StatusCode.values() else str(status)
            if detail:
                raise error(detail, details={"code": label})
            # CurveBS's servers say no more.
            if (described.name, status) == ("FindFileMountPoint", ns.kFileNotExists):
                return response  # no client has the volume open
            what, hint = _curvebs.explain(described.name, request, status)
            raise error(what, context={"code": label}, hint=hint)
        return response

    def _complete(self, request: Any) -> None:
        fields = request.DESCRIPTOR.fields_by_name
        for name in ("fileName", "oldFileName", "newFileName", "snapFileName"):
            if name in fields:
                setattr(request, name, _absolute(getattr(request, name)))
        if "owner" in fields:
            request.owner = self.owner
        if "date" in fields:
            request.date, request.signature = self._now_us(), ""
            if self.owner == ROOT_OWNER and self._root_password is not None:
                request.signature = sign(self._root_password, self.owner, request.date)


def method_of(request: Message, name: str = "") -> MethodDescriptor:
    """The method of the MDS that takes a request. ``name`` selects one of several."""
    return next(m for m in _METHODS if m.input_type is request.DESCRIPTOR and name in ("", m.name))


def _absolute(path: str) -> str:
    return path if path.startswith("/") else "/" + path
