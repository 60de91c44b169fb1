# SPDX-License-Identifier: BSD-3-Clause
"""Lists pools and changes their number of replicas."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from gateway.mds import status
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
    now_ms = context.now_ms()
    found = await context.run(
        lambda txn: status.status(txn, context.liveness, now_ms, context.table)
    )
    for report in found.pools:
        report.volumes = total.volumes[report.name]
        report.provisioned_bytes = min(total.size_bytes[report.name], UINT64_MAX)
    return Reply(pools_pb2.ListPoolsResponse(pools=found.pools))


async def _set_replicas(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> int:
        return replica_count.change(txn, request, context.table, context.liveness, context.now_ms())

    previous = await context.run(transaction)
    if previous != request.replicas:
        name = request.pool or pool.DEFAULT
        log.info(
            "%s changed pool %s from %d to %d replicas", peer, name, previous, request.replicas
        )
        if warning := two_replicas_warning(name, request.replicas):
            log.warning("%s", warning)
    return Reply(pools_pb2.SetPoolReplicasResponse(previous_replicas=previous))
