# SPDX-License-Identifier: BSD-3-Clause
"""Blocking calls of the MDS, over its gRPC client."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from gateway.base.loop import wait
from gateway.errors import (
    AccessError,
    BusyError,
    InvalidArgumentError,
    NotFoundError,
    UnsupportedError,
)
from gateway.unfinished import LAZY_RESTORE, explain
from gateway.units import format_size
from gateway.volumes.names import volume_path

if TYPE_CHECKING:
    from gateway.client.mds import MdsClient, Snapshot, SnapshotPage, Volume, Volumes
    from gateway.proto import pools_pb2
    from gateway.proto.attributes_pb2 import Attribute
    from gateway.proto.cluster_pb2 import (
        ClusterStatusResponse,
        CopysetStatus,
        ForceCopysetResponse,
        RecoverResponse,
        ScheduleResponse,
        StartScrubResponse,
        Topology,
    )
    from gateway.proto.daemons_pb2 import DaemonStatus, FileServiceReport
    from gateway.proto.export_pb2 import ExportEntry, GatewayReport, PutExportResponse
    from gateway.proto.iscsi_pb2 import ExportRecord
    from gateway.proto.limits_pb2 import LimitChange
    from gateway.proto.moves_pb2 import MoveResponse
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule, ThrottleParams

RECYCLE_BIN = "RecycleBin"
DEFAULT_POOL = "default"
OVERCOMMIT_MAX = 20
IN_USE_HINT = "stop the client that uses it, or use --take-over to fence that client"


class Cluster:
    """One connection to the MDS. Errors are those of MdsClient."""

    def __init__(self, client: MdsClient) -> None:
        self._client = client

    def get(self, name: str) -> Volume:
        """A volume. Raises NotFoundError; InvalidArgumentError when it is a folder."""
        volume = wait(self._client.info(name))
        if volume.is_folder:
            raise InvalidArgumentError(
                "the path is a directory, not a volume", context={"path": volume_path(name)}
            )
        return volume

    def get_usable(self, name: str) -> Volume:
        """Like `get`, but raises BusyError if only the operation that creates it may use it."""
        volume = self.get(name)
        if volume.unfinished not in ("", LAZY_RESTORE):
            raise BusyError(explain(volume_path(name), volume.unfinished))
        return volume

    def find(self, name: str) -> Volume | None:
        """A volume, or None."""
        try:
            return self.get(name)
        except NotFoundError:
            return None

    def create(
        self,
        name: str,
        size: int,
        *,
        stripe_unit: int = 0,
        stripe_count: int = 0,
        pool: str | None = None,
        unfinished: str = "",
    ) -> Volume:
        """Makes a volume, which is marked if `unfinished` names an operation."""
        return wait(
            self._client.create_volume(
                name,
                size,
                stripe_unit=stripe_unit,
                stripe_count=stripe_count,
                pool=pool,
                unfinished=unfinished,
            )
        )

    def chunk(self, name: str, number: int, volume: Volume) -> tuple[int, int, int] | None:
        """Pool, copyset and id of a volume's chunk; None: it is not allocated."""
        return wait(self._client.chunk(name, number, volume))

    def create_folder(self, name: str) -> Volume:
        """Makes a folder."""
        return wait(self._client.create_folder(name))

    def list(self, folder: str) -> Volumes:
        """What a folder has."""
        return wait(self._client.list(folder))

    def list_page(self, folder: str, after: str) -> tuple[Volumes, str]:
        """Some of it, behind a name; and the name to go on behind, "" after the last page."""
        return wait(self._client.list_page(folder, after))

    def snapshot_page(self, folder: str, after: str) -> SnapshotPage:
        """See MdsClient.snapshot_page."""
        return wait(self._client.snapshot_page(folder, after))

    def list_deleted(self) -> Volumes:
        """What is in the recycle bin."""
        return wait(self._client.list_deleted())

    def resize(
        self, name: str, size: int, *, force: bool = False, own_id: int | None = None
    ) -> None:
        """Makes a volume longer. That cannot be undone: more than OVERCOMMIT_MAX times what the
        pool can hold takes `force`. An unfinished volume requires its ID."""
        capacity = None if force else self.capacity_bytes(self.get(name).pool)
        if capacity and size > OVERCOMMIT_MAX * capacity:
            raise InvalidArgumentError(
                f"{format_size(size)} is {size // capacity} times the capacity of its pool, and "
                "a volume cannot shrink",
                context={"volume": volume_path(name)},
                hint=f"to resize it anyway, run: copygate volume resize {name} {size} --force",
            )
        wait(self._client.resize(name, size, own_id=own_id))

    def rename(self, old: str, new: str, *, own_id: int | None = None) -> None:
        """Gives a volume another name. An unfinished volume requires its ID, and loses its mark."""
        wait(self._client.rename(old, new, own_id=own_id))

    def clone(self, snapshot: str, name: str, *, pool: str | None = None) -> Volume:
        """Makes a volume that has what a snapshot shows, by default in the same pool."""
        return self._in_pool(wait(self._client.clone(snapshot, name, pool=pool)), name, pool)

    def restore_volume(
        self,
        name: str,
        size: int,
        source: str,
        ip: str,
        port: int,
        *,
        pool: str | None = None,
        unfinished: str = "",
    ) -> Volume:
        """Makes a volume whose data are with whoever restores ``source``, at this address."""
        made = wait(
            self._client.restore_volume(
                name, size, source, ip, port, pool=pool, unfinished=unfinished
            )
        )
        return self._in_pool(made, name, pool)

    def _in_pool(self, made: Volume, name: str, pool: str | None) -> Volume:
        """Deletes a new volume again if an MDS of an earlier release has ignored its pool."""
        if pool and made.pool != pool:
            self.delete(name, permanent=True)
            raise UnsupportedError(
                f"the metadata server is too old to create this volume in pool {pool}",
                hint=f"upgrade the metadata server, or use --pool {made.pool}",
            )
        return made

    def move_step(self, method: str, name: str, **fields: int | str) -> MoveResponse:
        """Calls a method of MoveService for a volume; `fields` are those of MoveRequest."""
        return wait(self._client.move_step(method, name, **fields))

    def detach_clone(self, name: str, volume_id: int) -> None:
        """A clone has all of its data."""
        wait(self._client.detach_clone(name, volume_id))

    def snapshots(self, name: str) -> Sequence[Snapshot]:
        """A volume's, oldest first."""
        return wait(self._client.list_snapshots(name))

    def create_snapshot(self, name: str) -> Snapshot:
        """Takes a snapshot."""
        return wait(self._client.create_snapshot(name))

    def create_snapshots(self, names: Sequence[str]) -> Sequence[Snapshot]:
        """Takes snapshots of several volumes at one moment."""
        return wait(self._client.create_snapshots(names))

    def delete_snapshot(self, name: str) -> None:
        """Deletes a snapshot."""
        wait(self._client.delete_snapshot(name))

    def schedule_snapshots(self, name: str, schedule: SnapshotSchedule | None) -> None:
        """Has the MDS take snapshots of a volume by itself, or none any more."""
        wait(self._client.schedule_snapshots(name, schedule))

    def protect_snapshot(self, name: str, *, protected: bool) -> None:
        """Protects a snapshot from being deleted, or ends that."""
        wait(self._client.protect_snapshot(name, protected=protected))

    def refuse_in_use(self, name: str, *, take_over: bool) -> None:
        """Raises BusyError if a client has the volume open for writing, unless `take_over`."""
        if not take_over and (writers := self.sessions(name, writers=True)):
            raise BusyError(
                "the volume is in use",
                context={"volume": volume_path(name), "by": ", ".join(writers)},
                hint=IN_USE_HINT,
            )

    def delete(
        self,
        name: str,
        *,
        permanent: bool = False,
        volume_id: int | None = None,
        with_snapshots: bool = False,
    ) -> None:
        """Moves a volume to the recycle bin, or removes an empty folder; with `permanent` the
        volume is destroyed. One that was deleted before takes its `volume_id`: else a command that
        is repeated would destroy an older one. Its space comes back within some heartbeats."""
        path = volume_path(name)
        if not permanent:
            wait(self._client.delete(path, with_snapshots=with_snapshots))
            return
        if not path.startswith(f"/{RECYCLE_BIN}/"):
            try:
                volume_id = volume_id or self._put_into_bin(path, with_snapshots)
            except NotFoundError as error:
                raise self._ask_for_id(path) or error from None
            if volume_id is None:
                return
            path = self._in_bin(path, volume_id)
        wait(self._client.purge(path))

    def _put_into_bin(self, path: str, with_snapshots: bool) -> int | None:
        """Returns the volume's id; None: it was a folder."""
        found = wait(self._client.info(path))
        wait(self._client.delete(path, with_snapshots=with_snapshots))
        return None if found.is_folder else found.id

    def _deleted_at(self, path: str) -> Volumes:
        return [item for item in self.list_deleted() if item.original_path == path]

    def _ask_for_id(self, path: str) -> BusyError | None:
        """Refuses to guess what was meant, of those that were deleted at a path. None: none was."""
        found = self._deleted_at(path)
        if not found:
            return None
        which = "a volume was" if len(found) == 1 else f"{len(found)} volumes were"
        commands = (f"copygate volume delete {path} --permanent --id {item.id}" for item in found)
        return BusyError(
            f"volume {path} does not exist, but {which} deleted at that path",
            hint=f"to delete it permanently, run: {', or '.join(commands)}",
            details={"code": "kFileNotExists"},
        )

    def _in_bin(self, path: str, volume_id: int) -> str:
        """The name in the recycle bin of a volume that was deleted at a path."""
        for item in self._deleted_at(path):
            if item.id == volume_id:
                return item.name
        raise NotFoundError(
            f"no volume with ID {volume_id} was deleted at {path}",
            hint="see: copygate volume list --deleted",
        )

    def recover(self, name: str, volume_id: int = 0) -> None:
        """Brings a deleted volume back."""
        wait(self._client.recover(name, volume_id=volume_id))

    def exports(self) -> tuple[int, Sequence[ExportEntry]]:
        """The revision of all exports over iSCSI, and ours, without secrets."""
        revision, entries = wait(self._client.list_exports())
        return revision, entries or []

    def gateways(self) -> Sequence[GatewayReport]:
        """The iSCSI gateways that the MDS has heard of, and how they serve our exports."""
        return wait(self._client.list_gateways())

    def export(self, iqn: str) -> ExportEntry:
        """An export with its secrets."""
        return wait(self._client.get_export(iqn))

    def former_export(self, name: str) -> ExportRecord | None:
        """See MdsClient.former_export."""
        return wait(self._client.former_export(name))

    def put_export(self, record: ExportRecord, expected_revision: int) -> int:
        """Makes or replaces an export; BusyError when it has another revision."""
        return wait(self._client.put_export(record, expected_revision))

    def change_export(
        self, record: ExportRecord, expected_revision: int, choose_lun_of: str | None
    ) -> PutExportResponse:
        """As put_export. The MDS chooses the LUN of the volume `choose_lun_of`."""
        return wait(self._client.change_export(record, expected_revision, choose_lun_of))

    def delete_export(self, iqn: str, expected_revision: int) -> None:
        """Removes an export; BusyError when it has another revision."""
        wait(self._client.delete_export(iqn, expected_revision))

    def active_gateway(self, name: str) -> tuple[str | None, int]:
        """The gateway that said last that it serves a volume's IO over iSCSI, None if none ever
        did, and the volume's epoch then."""
        from gateway.proto.iscsi_pb2 import LunState  # noqa: PLC0415

        _, data = wait(self._client.shared_state(name))
        state = LunState.FromString(data)
        return state.active_gateway or None, state.active_epoch

    def servers(self) -> dict[str, str]:
        """The metadata servers by address: each "leads", "follows", or why it does not answer."""
        return wait(self._client.servers())

    def daemons(self) -> Sequence[DaemonStatus]:
        """See MdsClient.daemons. An MDS of an earlier version lists none, and only
        administrators and monitors see them."""
        try:
            return wait(self._client.daemons())
        except (UnsupportedError, AccessError):
            return []

    def report_file_service(self, report: FileServiceReport) -> None:
        """Tells the MDS the state of a file metadata service."""
        wait(self._client.report_file_service(report))

    def status(self) -> ClusterStatusResponse:
        """The cluster as operators see it."""
        return wait(self._client.status())

    def recover_metadata(
        self, *, look: bool, incomplete: bool, cluster_uuid: str | None
    ) -> RecoverResponse:
        """A step of bringing the metadata up to date from the chunkservers."""
        return wait(
            self._client.recover_metadata(
                look=look, incomplete=incomplete, cluster_uuid=cluster_uuid
            )
        )

    def start_scrub(self, chunkserver_ids: Sequence[int]) -> StartScrubResponse:
        """Asks chunkservers for a pass of the scrub: all that are online if none is named."""
        return wait(self._client.start_scrub(chunkserver_ids))

    def copysets(
        self,
        *,
        copyset: tuple[int, int] | None = None,
        chunkserver: int | None = None,
        changing: bool = False,
    ) -> Sequence[CopysetStatus]:
        """All copysets, or the one with this pool and number, or those of a chunkserver, or those
        whose members are being changed."""
        call = self._client.list_copysets(
            copyset=copyset, chunkserver_id=chunkserver, changing=changing
        )
        return wait(call)

    def move_replica(self, copyset: tuple[int, int], source: int, target: int) -> bool:
        """Begins to move a replica; True if it had been done."""
        return wait(self._client.move_replica(copyset, source, target))

    def cancel_change(self, copyset: tuple[int, int]) -> None:
        """Undoes a move that is under way."""
        wait(self._client.cancel_change(copyset))

    def transfer_leader(self, copyset: tuple[int, int], target: int) -> bool:
        """Asks for another leader; True if it leads already."""
        return wait(self._client.transfer_leader(copyset, target))

    def force_copyset(
        self, copyset: tuple[int, int], *, look: bool = False
    ) -> ForceCopysetResponse:
        """Lets a copyset without a majority go on with what is left, or tells what that is."""
        return wait(self._client.force_copyset(copyset, look=look))

    def retire_chunkserver(
        self,
        chunkserver: int,
        *,
        target: int | None = None,
        cancel: bool = False,
        forget: bool = False,
    ) -> int:
        """Begins to empty a chunkserver, or ends that, or forgets one that is gone; returns how
        many copysets have to go."""
        return wait(
            self._client.retire_chunkserver(
                chunkserver, target=target, cancel=cancel, forget=forget
            )
        )

    def schedule(
        self,
        *,
        paused: bool | None = None,
        copy_rate: int | None = None,
        spread_leaders: bool = False,
        widths: bool = False,
    ) -> ScheduleResponse:
        """How evenly replicas and leaders are spread, with ``widths`` also the scatter widths;
        tells the schedulers what is not None."""
        return wait(
            self._client.schedule(
                paused=paused, copy_rate=copy_rate, spread_leaders=spread_leaders, widths=widths
            )
        )

    def topology(self) -> Topology:
        """The pools, and where chunkservers are."""
        return wait(self._client.topology())

    def list_pools(self) -> Sequence[pools_pb2.PoolVolumes]:
        """The volumes of each pool, counted."""
        return wait(self._client.list_pools())

    def set_pool_replicas(
        self, request: pools_pb2.SetPoolReplicasRequest
    ) -> pools_pb2.SetPoolReplicasResponse:
        """Changes a pool's number of replicas."""
        return wait(self._client.set_pool_replicas(request))

    def set_limits(self, name: str, change: LimitChange) -> Volume:
        """Changes a volume's own IO limits."""
        return wait(self._client.set_limits(volume_path(name), change))

    def attributes(self, directory: str, **selection: object) -> dict[str, bytes]:
        """See MdsClient.attributes."""
        return wait(self._client.attributes(directory, **selection))

    def set_attributes(
        self, directory: str, expect: Sequence[Attribute], change: Sequence[Attribute]
    ) -> bool:
        """See MdsClient.set_attributes."""
        return wait(self._client.set_attributes(directory, expect, change))

    def pool_limits(self, pool: str, change: LimitChange | None) -> Sequence[ThrottleParams]:
        """A pool's default IO limits, after the change if there is one."""
        return wait(self._client.pool_limits(pool, change))

    def apply_topology(self, wanted: Topology, *, look: bool = False) -> Sequence[str]:
        """Makes everything as it is declared, or tells what would be changed."""
        return wait(self._client.apply_topology(wanted, look=look))

    def pool_replicas(self) -> dict[str, int]:
        """The number of replicas of each pool. Empty for CurveBS, which does not tell."""
        with contextlib.suppress(UnsupportedError):
            return {pool.name: pool.replicas for pool in self.topology().pools}
        return {}

    def pools_with_chunkservers(self) -> set[str]:
        """The pools that have a chunkserver that is not being retired."""
        return {s.pool or DEFAULT_POOL for s in self.status().chunkservers if not s.retiring}

    def _space(self, pool: str | None) -> tuple[int | None, int | None]:
        """The capacity and the free space of a pool, as `capacity_bytes` and `free_bytes`."""
        name = pool or DEFAULT_POOL
        try:
            status = self.status()
        except UnsupportedError:
            return None, None
        servers = [s for s in status.chunkservers if (s.pool or DEFAULT_POOL) == name]
        online = [server for server in servers if server.online]
        # After a start of the MDS, a chunkserver is unstable until it has reported its space.
        expected = [s for s in servers if s.online or s.state == s.UNSTABLE]
        is_known = all(server.HasField("space") for server in expected)
        report = next((report for report in status.pools if report.name == name), None)
        if report is not None:
            return report.usable_bytes, report.free_bytes if is_known else None
        # An MDS of an earlier release does not report pools.
        replicas = self.pool_replicas().get(name) or max(1, status.replicas)
        free = sum(server.space.room_bytes for server in online) // replicas
        return sum(s.capacity_bytes for s in servers) // replicas, free if is_known else None

    def capacity_bytes(self, pool: str | None = None) -> int | None:
        """How much of volumes the disks of a pool hold when they are empty; None: CurveBS does not
        tell."""
        return self._space(pool)[0]

    def free_bytes(self, pool: str | None = None) -> int | None:
        """How much more of volumes the disks of a pool hold that are online; None: not all of them
        have told, or CurveBS, which does not."""
        return self._space(pool)[1]

    def sessions(self, name: str, *, writers: bool = False) -> Sequence[str]:
        """See MdsClient.clients."""
        return wait(self._client.clients(name, writers=writers))
