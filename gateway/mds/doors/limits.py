# SPDX-License-Identifier: BSD-3-Clause
"""The methods of ClusterService that change IO limits."""

from functools import partial
from typing import Any

from gateway.mds.copysets import pool
from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import ClusterRefusalError, RefusalError
from gateway.mds.volumes import limits, states, tree
from gateway.proto import limits_pb2 as lm
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Handler, Peer, Reply
from gateway.volume_rules import Operation


def handlers(context: Context) -> dict[str, Handler]:
    """By method name."""
    return {
        "SetVolumeLimits": partial(_set_volume_limits, context),
        "PoolLimits": partial(_pool_limits, context),
    }


async def _set_volume_limits(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> lm.SetVolumeLimitsResponse:
        found = tree.find_open_to_io(txn, request.fileName, context.caller(request))
        states.check(txn, found, Operation.CONFIGURE)
        info = found.info
        wanted = limits.changed(info.throttleParams.throttleParams, request.change)
        info.ClearField("throttleParams")
        if wanted:
            info.throttleParams.throttleParams.extend(wanted)
        tree.put(txn, info)
        return lm.SetVolumeLimitsResponse(statusCode=ns.kOK, fileInfo=limits.resolved(txn, info))

    work = context.run(transaction)
    return await answer("SetVolumeLimits", work, lm.SetVolumeLimitsResponse, request, peer)


async def _pool_limits(context: Context, request: Any, _: bytes, _peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> lm.PoolLimitsResponse:
        record = pool.find(txn, request.pool)
        if record is None:
            raise pool.not_found(txn, request.pool)
        if request.HasField("change"):
            try:
                wanted = limits.changed(record.limits, request.change)
            except RefusalError as refusal:
                raise ClusterRefusalError("INVALID_ARGUMENT", refusal.detail) from refusal
            record.ClearField("limits")
            record.limits.extend(limit for limit in wanted if limit.limit)
            pool.put(txn, record)
        return lm.PoolLimitsResponse(limits=record.limits)

    return Reply(await context.run(transaction))
