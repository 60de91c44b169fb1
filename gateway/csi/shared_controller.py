# SPDX-License-Identifier: BSD-3-Clause
"""The Controller service for shared claims, behind a Router."""

from gateway.csi import shared
from gateway.csi.arguments import Mode, require
from gateway.csi.catalog import ID_MAX, NODE, VOLUME, Catalog, stem_of_name
from gateway.csi.controller import PAGE_MAX, Controller
from gateway.csi.shared_claims import Claims, key_of
from gateway.errors import ExistsError, InvalidArgumentError, NotFoundError
from gateway.proto import csi_pb2 as csi

_POSITION = "shared-after:"


class SharedController:
    """Each public method is the RPC of the same name."""

    def __init__(self, catalog: Catalog, block: Controller, *, keep: bool = False) -> None:
        self._catalog = catalog
        self._block = block
        self._claims = Claims(catalog, keep=keep)

    def get_capacity(self, request: csi.GetCapacityRequest) -> csi.GetCapacityResponse:
        if shared.is_selected(request.parameters):
            pool = shared.parameters(request.parameters)["pool"]
            request = csi.GetCapacityRequest(parameters={"pool": pool} if pool else {})
        return self._block.get_capacity(request)

    def create_volume(self, request: csi.CreateVolumeRequest) -> csi.CreateVolumeResponse:
        require(request, "name", "volume_capabilities")
        if not shared.is_selected(request.parameters):
            return self._create_block(request)
        for capability in request.volume_capabilities:
            shared.check_capability(capability)
        if request.mutable_parameters:
            raise InvalidArgumentError("a VolumeAttributesClass is not supported")
        if request.HasField("volume_content_source"):
            raise _no_copies()
        parameters = shared.parameters(request.parameters)
        self._require_unused(VOLUME + stem_of_name(request.name))
        volume = self._claims.create(request.name, request.capacity_range, parameters)
        return csi.CreateVolumeResponse(volume=volume)

    def delete_volume(self, request: csi.DeleteVolumeRequest) -> csi.DeleteVolumeResponse:
        self._claims.delete(request.volume_id)
        return csi.DeleteVolumeResponse()

    def list_volumes(self, request: csi.ListVolumesRequest) -> csi.ListVolumesResponse:
        """The shared claims follow the block volumes."""
        response, after = csi.ListVolumesResponse(), request.starting_token.removeprefix(_POSITION)
        if after == request.starting_token or request.max_entries < 0:
            response, after = self._block.list_volumes(request), ""
        for position, volume in () if response.next_token else self._claims.list(after):
            if len(response.entries) >= min(request.max_entries or PAGE_MAX, PAGE_MAX):
                response.next_token = _POSITION + after
                break
            response.entries.add(volume=volume)
            after = position
        return response

    def validate_volume_capabilities(
        self, request: csi.ValidateVolumeCapabilitiesRequest
    ) -> csi.ValidateVolumeCapabilitiesResponse:
        require(request, "volume_capabilities")
        self._claims.get(request.volume_id)
        response = csi.ValidateVolumeCapabilitiesResponse()
        try:
            for capability in request.volume_capabilities:
                shared.check_capability(capability)
        except InvalidArgumentError as error:
            response.message = error.message
        else:
            response.confirmed.volume_capabilities.extend(request.volume_capabilities)
        return response

    def controller_expand_volume(
        self, request: csi.ControllerExpandVolumeRequest
    ) -> csi.ControllerExpandVolumeResponse:
        require(request, "capacity_range")
        size = self._claims.expand(request.volume_id, request.capacity_range)
        return csi.ControllerExpandVolumeResponse(capacity_bytes=size)

    def controller_publish_volume(
        self, request: csi.ControllerPublishVolumeRequest
    ) -> csi.ControllerPublishVolumeResponse:
        """Records nothing: the file metadata service knows the mounts, and ends silent ones."""
        require(request, "node_id", "volume_capability")
        shared.check_capability(request.volume_capability)
        self._claims.get(request.volume_id)
        node = request.node_id
        if len(node.encode()) > ID_MAX or self._catalog.get(NODE + node) is None:
            raise NotFoundError(f"the driver has never run on a node {node[:ID_MAX]!r}")
        return csi.ControllerPublishVolumeResponse()

    def controller_unpublish_volume(self, _: object) -> csi.ControllerUnpublishVolumeResponse:
        return csi.ControllerUnpublishVolumeResponse()

    def create_snapshot(self, request: csi.CreateSnapshotRequest) -> csi.CreateSnapshotResponse:
        if shared.is_shared(request.source_volume_id):
            raise _no_copies()
        return self._block.create_snapshot(request)

    def _create_block(self, request: csi.CreateVolumeRequest) -> csi.CreateVolumeResponse:
        if shared.is_shared(request.volume_content_source.volume.volume_id):
            raise _no_copies()
        for one in request.volume_capabilities:
            if one.HasField("mount") and one.access_mode.mode == Mode.MULTI_NODE_MULTI_WRITER:
                raise InvalidArgumentError(
                    "a block volume that is written can be used by only one node",
                    hint="use ReadWriteOnce, or a StorageClass with `type: shared`",
                )
        self._require_unused(key_of(request.name))
        return self._block.create_volume(request)

    def _require_unused(self, key: str) -> None:
        if self._catalog.get(key) is not None:
            raise ExistsError("a volume with this name exists with another type")


def _no_copies() -> InvalidArgumentError:
    return InvalidArgumentError(
        "shared claims support neither snapshots nor clones",
        hint="copy the files in a pod, or use `copygate fs backup` and `copygate fs restore`",
    )
