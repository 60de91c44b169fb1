# SPDX-License-Identifier: BSD-3-Clause
"""Lists pools and changes their number of replicas."""

import logging
from functools import partial
from typing import Any

from gateway.mds.copysets import pool, replica_count
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.volumes import provisioned
from gateway.proto import pools_pb2
from gateway.redundancy import two_replicas_warning
from gateway.rpc.service import Handler, Peer, Reply

log = logging.getLogger(__name__)

UINT64_MAX = (1 << 64) - 1


def handlers(context: Context) -> dict[str, Handler]:
    """The methods of ClusterService that concern pools."""
    return {
        "ListPools": partial(_list, context),
        "SetPoolReplicas": partial(_set_replicas, context),
    }


async def _list(context: Context, _request: Any, _: bytes, _peer: Peer) -> Reply:
    total = provisioned.Provisioned()
    after: bytes | None = b""
    while after is not None:
        some, after = await context.run(partial(provisioned.count_some, after=after))
        total.volumes.update(some.volumes)
        total.size_bytes.update(some.size_bytes)
    response = pools_pb2.ListPoolsResponse()
    for name in await context.run(lambda txn: list(map(pool.name_of, pool.scan(txn)))):
        size = min(total.size_bytes[name], UINT64_MAX)
        response.pools.add(name=name, volumes=total.volumes[name], provisioned_bytes=size)
    return Reply(response)


async def _set_replicas(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> tuple[int, int]:
        table = context.table
        previous = replica_count.change(txn, request, table, context.liveness, context.now_ms())
        return previous, replica_count.change_minimum(txn, request, table)

    previous, minimum = await context.run(transaction)
    name = request.pool or pool.DEFAULT
    if request.HasField("min_replicas"):
        log.info("%s set the minimum of pool %s to %d replicas", peer, name, minimum)
    if previous != request.replicas:
        log.info(
            "%s changed pool %s from %d to %d replicas", peer, name, previous, request.replicas
        )
        if warning := two_replicas_warning(name, request.replicas, minimum):
            log.warning("%s", warning)
    return Reply(
        pools_pb2.SetPoolReplicasResponse(previous_replicas=previous, min_replicas=minimum)
    )
