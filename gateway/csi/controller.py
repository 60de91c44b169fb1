# SPDX-License-Identifier: BSD-3-Clause
"""The Controller service: checks requests and shapes responses."""

from collections.abc import Iterator
from itertools import islice

from gateway.csi import arguments
from gateway.csi.arguments import require
from gateway.csi.catalog import Catalog
from gateway.csi.publications import Publications
from gateway.csi.reaper import Reaper
from gateway.csi.snapshots import Snapshots
from gateway.csi.status import AbortedError
from gateway.csi.volumes import Volumes
from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.proto import csi_pb2 as csi
from gateway.volumes import space
from gateway.volumes.space import DEFAULT_POOL

PAGE_MAX = 1000
_TOKEN = "after:"  # noqa: S105 - the prefix of a position in a listing


class Controller:
    """Each public method is the RPC of the same name."""

    def __init__(self, catalog: Catalog, reaper: Reaper) -> None:
        self._catalog = catalog
        self._reaper = reaper
        self._snapshots = Snapshots(catalog, reaper)
        self._volumes = Volumes(catalog, self._snapshots, reaper)
        self._publications = Publications(catalog)

    def controller_get_capabilities(self, _: object) -> csi.ControllerGetCapabilitiesResponse:
        response = csi.ControllerGetCapabilitiesResponse()
        for kind in filter(None, csi.ControllerServiceCapability.RPC.Type.values()):
            response.capabilities.add().rpc.type = kind
        return response

    def get_capacity(self, request: csi.GetCapacityRequest) -> csi.GetCapacityResponse:
        pool = arguments.parameters(request.parameters).get("pool", DEFAULT_POOL)
        response, session = csi.GetCapacityResponse(), self._catalog.session
        try:
            for capability in request.volume_capabilities:
                # The provisioner sends a capability without an access mode.
                if capability.access_mode.mode:
                    arguments.check_capability(capability)
        except InvalidArgumentError:
            return response
        if pool not in space.pool_replicas(session):
            raise InvalidArgumentError(f"there is no pool {pool[:64]!r}")
        if (free := space.free_bytes(session, pool)) is None:
            raise UnavailableError("not all chunkservers have reported their free space yet")
        response.available_capacity = free
        response.maximum_volume_size.value = self._volumes.size_max(pool) if free else 0
        return response

    def create_volume(self, request: csi.CreateVolumeRequest) -> csi.CreateVolumeResponse:
        require(request, "name", "volume_capabilities")
        for capability in request.volume_capabilities:
            arguments.check_capability(capability)
        if request.mutable_parameters:
            raise InvalidArgumentError("a VolumeAttributesClass is not supported")
        source = request.volume_content_source
        is_named = source.snapshot.snapshot_id or source.volume.volume_id
        if request.HasField("volume_content_source") and not is_named:
            raise InvalidArgumentError("the content source names neither a snapshot nor a volume")
        arguments.size(request.capacity_range)
        parameters = arguments.parameters(request.parameters)
        return csi.CreateVolumeResponse(volume=self._volumes.create(request, parameters))

    def delete_volume(self, request: csi.DeleteVolumeRequest) -> csi.DeleteVolumeResponse:
        require(request, "volume_id")
        self._volumes.delete(request.volume_id)
        return csi.DeleteVolumeResponse()

    def list_volumes(self, request: csi.ListVolumesRequest) -> csi.ListVolumesResponse:
        found = self._volumes.list(_position(request.starting_token))
        volumes, token = _page(found, request.max_entries)
        entries = [csi.ListVolumesResponse.Entry(volume=volume) for volume in volumes]
        return csi.ListVolumesResponse(entries=entries, next_token=token)

    def validate_volume_capabilities(
        self, request: csi.ValidateVolumeCapabilitiesRequest
    ) -> csi.ValidateVolumeCapabilitiesResponse:
        require(request, "volume_id", "volume_capabilities")
        self._catalog.volume(request.volume_id)
        response = csi.ValidateVolumeCapabilitiesResponse()
        try:
            for capability in request.volume_capabilities:
                arguments.check_capability(capability)
            parameters = arguments.parameters(request.parameters)
        except InvalidArgumentError as error:
            response.message = error.message
            return response
        if parameters and parameters != self._volumes.parameters(request.volume_id):
            response.message = "the volume was created with other parameters"
            return response
        response.confirmed.volume_capabilities.extend(request.volume_capabilities)
        response.confirmed.volume_context.update(request.volume_context)
        response.confirmed.parameters.update(request.parameters)
        return response

    def controller_expand_volume(
        self, request: csi.ControllerExpandVolumeRequest
    ) -> csi.ControllerExpandVolumeResponse:
        require(request, "volume_id", "capacity_range")
        if request.HasField("volume_capability"):
            arguments.check_capability(request.volume_capability)
        size = self._volumes.expand(request.volume_id, request.capacity_range)
        # A raw device has to be resized too.
        return csi.ControllerExpandVolumeResponse(capacity_bytes=size, node_expansion_required=True)

    def controller_publish_volume(
        self, request: csi.ControllerPublishVolumeRequest
    ) -> csi.ControllerPublishVolumeResponse:
        require(request, "volume_id", "node_id", "volume_capability")
        arguments.check_capability(request.volume_capability)
        writes = not (request.readonly or arguments.only_reads(request.volume_capability))
        if writes and request.volume_capability.HasField("mount"):
            self._volumes.make_room_for_journal(request.volume_id)
        self._publications.publish(
            request.volume_id,
            request.node_id,
            request.volume_capability,
            read_only=request.readonly,
        )
        return csi.ControllerPublishVolumeResponse()

    def controller_unpublish_volume(
        self, request: csi.ControllerUnpublishVolumeRequest
    ) -> csi.ControllerUnpublishVolumeResponse:
        require(request, "volume_id")
        self._publications.unpublish(request.volume_id, request.node_id)
        self._reaper.wake()
        return csi.ControllerUnpublishVolumeResponse()

    def create_snapshot(self, request: csi.CreateSnapshotRequest) -> csi.CreateSnapshotResponse:
        require(request, "name", "source_volume_id")
        if unknown := arguments.own_parameters(request.parameters):
            raise InvalidArgumentError(
                f"unknown parameter {min(unknown)[:64]!r}", hint="snapshots have no parameters"
            )
        snapshot = self._snapshots.create(request.name, request.source_volume_id)
        return csi.CreateSnapshotResponse(snapshot=snapshot)

    def delete_snapshot(self, request: csi.DeleteSnapshotRequest) -> csi.DeleteSnapshotResponse:
        require(request, "snapshot_id")
        self._snapshots.delete(request.snapshot_id)
        return csi.DeleteSnapshotResponse()

    def list_snapshots(self, request: csi.ListSnapshotsRequest) -> csi.ListSnapshotsResponse:
        after, source = _position(request.starting_token), request.source_volume_id
        if request.snapshot_id:
            one = self._snapshots.find(request.snapshot_id)
            found = iter([("", one)] if one and source in ("", one.source_volume_id) else [])
        else:
            found = self._snapshots.list(source, after)
        snapshots, token = _page(found, request.max_entries)
        entries = [csi.ListSnapshotsResponse.Entry(snapshot=snapshot) for snapshot in snapshots]
        return csi.ListSnapshotsResponse(entries=entries, next_token=token)


def _position(token: str) -> str:
    if token and not token.startswith(_TOKEN):
        raise AbortedError("the starting token is not from this driver")
    return token.removeprefix(_TOKEN)


def _page[T](found: Iterator[tuple[str, T]], max_entries: int) -> tuple[list[T], str]:
    """The first items, and the token of the next page if there is one."""
    if max_entries < 0:
        raise InvalidArgumentError("max_entries is negative")
    page = list(islice(found, min(max_entries or PAGE_MAX, PAGE_MAX)))
    has_more = next(found, None) is not None
    return [item for _, item in page], _TOKEN + page[-1][0] if has_more else ""
