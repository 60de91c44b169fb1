# SPDX-License-Identifier: BSD-3-Clause
"""MoveService: the steps by which a client moves a volume to another pool."""

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.store import Transaction
from gateway.mds.volumes import moves, snapshots
from gateway.proto import moves_pb2 as mv
from gateway.rpc.service import Handler, Method, Peer, Reply, methods_of

_STEPS: dict[str, Callable[[Transaction, moves.Call, mv.MoveRequest], None]] = {
    "BeginMove": moves.begin,
    "GetMove": moves.get,
    "NoteMove": moves.note,
    "CopySnapshot": moves.copy_snapshot,
    "FenceMove": moves.fence,
    "FinishMove": moves.finish,
    "CancelMove": moves.cancel,
}


def methods(context: Context) -> list[Method]:
    """For gRPC."""
    service = mv.DESCRIPTOR.services_by_name["MoveService"]
    return methods_of(service, lambda name: _handler(context, name))


def _handler(context: Context, name: str) -> Handler:
    async def handle(request: Any, _: bytes, peer: Peer) -> Reply:
        def transaction(txn: Transaction) -> Message:
            sessions = snapshots.Sessions(
                said=lambda _: {},
                clock=context.clock(),
                epochs_told=context.epochs_told,
            )
            call = moves.Call(
                context.caller(request), sessions, lambda pool: context.choose(pool) is not None
            )
            _STEPS[name](txn, call, request)
            return moves.describe(txn, call, request)

        reply = await answer(name, context.run(transaction), mv.MoveResponse, request, peer)
        if name in ("FinishMove", "CancelMove"):
            context.purge_wanted.set()
        return reply

    return handle
