# SPDX-License-Identifier: BSD-3-Clause
"""Records that a volume is a mix of two states, from the start of a rollback to its end."""

from __future__ import annotations

from typing import Any

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import block_sizes, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Peer, Reply


async def mark(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> cl.MarkRollbackResponse:
        found = tree.find_open_to_io(txn, request.fileName, context.caller(request))
        if found.info.epoch != request.epoch:
            raise RefusalError(ns.kEpochTooOld, f"another client has taken {found.path} over")
        found.info.partialRollback = request.incomplete
        tree.put(txn, found.info)
        if not request.incomplete:  # earlier, a gateway would reopen the volume and take it over
            block_sizes.roll_back(txn, found.info, request.source)
        return cl.MarkRollbackResponse(statusCode=ns.kOK)

    work = context.run(transaction)
    return await answer("MarkRollback", work, cl.MarkRollbackResponse, request, peer)
