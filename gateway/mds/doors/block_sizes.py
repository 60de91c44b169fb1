# SPDX-License-Identifier: BSD-3-Clause
"""Sets the logical block size of a volume that gets its content from another cluster."""

from typing import Any

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.volumes import block_sizes, states, tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Peer, Reply
from gateway.volume_rules import Operation


async def change(context: Context, request: Any, _: bytes, peer: Peer) -> Reply:
    def transaction(txn: Transaction) -> cl.SetBlockSizeResponse:
        found = tree.find_open_to_io(txn, request.fileName, context.caller(request))
        states.check(txn, found, Operation.SET_BLOCK_SIZE)
        block_sizes.change(txn, found.info, request.block_size)
        return cl.SetBlockSizeResponse(statusCode=ns.kOK)

    work = context.run(transaction)
    return await answer("SetBlockSize", work, cl.SetBlockSizeResponse, request, peer)
