# SPDX-License-Identifier: BSD-3-Clause
"""TopologyService: where copysets are, for those who read and write in them."""

import logging

from google.protobuf.message import Message

from gateway.errors import StorageError
from gateway.mds.copysets import chunkservers, copysets, identity
from gateway.mds.copysets.changes import NO_PORT, outdated_of
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.volumes import sources
from gateway.proto import topology_pb2 as topo
from gateway.rpc.service import Method, Peer, Reply, methods_of

log = logging.getLogger(__name__)

REQUESTED_COPYSETS_MAX = 65_536

OK = 0
INVALID = -2
STORE_FAILED = -4
COPYSET_NOT_FOUND = -11
"""CurveBS's statuses."""
COPYSET_GIVEN_UP = -1001
"""Only for a request about one copyset. Among others, such a copyset has no chunkservers."""


def methods(context: Context) -> list[Method]:
    """For every transport."""

    async def handle(request: Message, _: bytes, peer: Peer) -> Reply:
        assert isinstance(request, topo.GetChunkServerListInCopySetsRequest)  # noqa: S101
        wanted = request
        await context.fit()
        try:
            return Reply(await context.run_bulk(lambda txn: chunkservers_in_copysets(txn, wanted)))
        except StorageError as error:
            log.error("a topology request from %s failed: %s", peer, error)
            failed = topo.GetChunkServerListInCopySetsResponse(statusCode=STORE_FAILED)
            return Reply(failed, detail=str(error))

    async def cluster_info(_request: Message, _: bytes, _peer: Peer) -> Reply:
        uuid = await context.store.run(identity.cluster_uuid)
        return Reply(topo.GetClusterInfoResponse(statusCode=OK, clusterId=uuid))

    handlers = {"GetChunkServerListInCopySets": handle, "GetClusterInfo": cluster_info}
    return methods_of(topo.DESCRIPTOR.services_by_name["TopologyService"], handlers.__getitem__)


def chunkservers_in_copysets(
    txn: Transaction, request: topo.GetChunkServerListInCopySetsRequest
) -> topo.GetChunkServerListInCopySetsResponse:
    """One answer an id asked for, in that order, repeated ids included: as CurveBS answers."""
    response = topo.GetChunkServerListInCopySetsResponse(statusCode=OK)
    if len(request.copysetId) > REQUESTED_COPYSETS_MAX:
        response.statusCode = INVALID
        return response
    if request.logicalPoolId == sources.POOL_ID:
        for source_id in request.copysetId:
            response.csInfo.add(copysetId=source_id, csLocs=sources.locate(txn, source_id))
        return response
    everyone = chunkservers.scan(txn)
    locations = {c.id: chunkservers.location(c) for c in everyone if c.port != NO_PORT}
    members: dict[int, list[topo.ChunkServerLocation]] = {}
    for copyset_id in request.copysetId:
        if copyset_id not in members:
            record = copysets.get(txn, request.logicalPoolId, copyset_id)
            if record is None:
                response.statusCode = COPYSET_NOT_FOUND
                return response
            if record.given_up and len(request.copysetId) == 1:
                response.statusCode = COPYSET_GIVEN_UP
                return response
            # An outdated replica will vote again, and a client that knows it fails over sooner.
            voters = [*copysets.voters_of(record), *outdated_of(txn, record)]
            members[copyset_id] = [locations[i] for i in voters if i in locations]
        response.csInfo.add(copysetId=copyset_id, csLocs=members[copyset_id])
    return response
