# SPDX-License-Identifier: BSD-3-Clause
"""The methods of ClusterService that read and change the attributes of a directory."""

from functools import partial
from typing import Any

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.volumes import attributes
from gateway.proto import attributes_pb2 as at
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Handler, Peer, Reply


def handlers(context: Context) -> dict[str, Handler]:
    """By method name."""
    return {"GetAttributes": partial(_get, context), "SetAttributes": partial(_set, context)}


async def _get(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> at.GetAttributesResponse:
        found = attributes.read(txn, context.caller(request), request)
        return at.GetAttributesResponse(statusCode=ns.kOK, attributes=found)

    work = context.run(transaction)
    return await answer("GetAttributes", work, at.GetAttributesResponse, request, peer)


async def _set(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> at.SetAttributesResponse:
        applied = attributes.change(txn, context.caller(request), request)
        return at.SetAttributesResponse(statusCode=ns.kOK, applied=applied)

    work = context.run(transaction)
    return await answer("SetAttributes", work, at.SetAttributesResponse, request, peer)
