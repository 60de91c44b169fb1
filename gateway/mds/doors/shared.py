# SPDX-License-Identifier: BSD-3-Clause
"""What clients share, and wait for: SharedStateService, ExportService, and some methods of
CurveFSService."""

import math
from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from gateway.mds.doors.answers import answer
from gateway.mds.doors.context import Context
from gateway.mds.shared.exports import Exports
from gateway.mds.shared.groups import Groups
from gateway.mds.shared.shared_state import SharedStates
from gateway.mds.shared.snapshots import Snapshots
from gateway.mds.store import Space
from gateway.proto import export_pb2 as ex
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import shared_state_pb2 as ss
from gateway.rpc.endpoint import reached_at
from gateway.rpc.service import Handler, Method, Peer, Reply, methods_of


class Shared:
    """``close`` ends what waits."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._states = SharedStates(context.store.run, context.caller, context.clock)
        self._exports = Exports(context.store.run, context.caller)
        self.snapshots = Snapshots(
            context.store.run,
            context.caller,
            context.clock,
            epochs_told=context.epochs_told,
        )
        self.groups = Groups(context.store.run, context.caller, self.snapshots)
        context.store.listen(Space.SHARED_STATES, self._states.changed)
        context.store.listen(Space.SESSIONS, self._states.sessions_changed)
        context.store.listen(Space.EXPORTS, self._exports.changed)
        context.store.listen(Space.SNAPSHOTS, self.snapshots.changed)
        context.store.listen(Space.EPOCH_REVISIONS, self.snapshots.epochs_changed)
        context.store.listen(Space.PARENTS, self.snapshots.parents_changed)
        context.store.listen(Space.SESSIONS, self.snapshots.sessions_changed)

    def close(self) -> None:
        """The server stops: who waits is answered, now and from now on."""
        self._states.close()
        self._exports.close()
        self.snapshots.close()

    def gateways(self, within_s: float = math.inf) -> tuple[ex.GatewayReport, ...]:
        """What the iSCSI gateways said last."""
        return self._exports.gateways(within_s)

    def state_methods(self) -> list[Method]:
        """SharedStateService, for every transport."""
        functions: dict[str, Callable[[Any], Awaitable[Message]]] = {
            "GetState": self._states.get,
            "SetState": self._states.set,
            "AwaitState": self._states.wait,
        }
        service = ss.DESCRIPTOR.services_by_name["SharedStateService"]

        def handler(name: str) -> Handler:
            return self._handler(name, functions[name], getattr(ss, f"{name}Response"))

        return methods_of(service, handler, waits={"GetState", "AwaitState"})

    def volume_handlers(self) -> dict[str, Handler]:
        """Methods of CurveFSService that wait, by name."""
        return {
            "WatchFile": self._handler("WatchFile", self.snapshots.watch, ns.WatchFileResponse),
            "CreateSnapShot": self._handler(
                "CreateSnapShot", self.groups.create, ns.CreateSnapShotResponse
            ),
        }

    def export_methods(self) -> list[Method]:
        """ExportService: gRPC only."""
        functions: dict[str, Callable[[Any], Awaitable[Message]]] = {
            "ListExports": self._exports.list,
            "GetExport": self._exports.get,
            "PutExport": self._exports.put,
            "DeleteExport": self._exports.delete,
            "CheckPortals": self._exports.check_portals,
        }
        service = ex.DESCRIPTOR.services_by_name["ExportService"]

        def handler(name: str) -> Handler:
            return self._handler(name, functions[name], getattr(ex, f"{name}Response"))

        return methods_of(service, handler, waits={"ListExports", "CheckPortals"})

    def _handler(
        self,
        name: str,
        function: Callable[[Any], Awaitable[Message]],
        response_type: Callable[..., Message],
    ) -> Handler:
        async def handle(request: Message, _: bytes, peer: Peer) -> Reply:
            await self._context.fit()
            if isinstance(request, ns.WatchFileRequest):
                self._context.activity.note(request, self._context.now_ms() * 1000)
            if isinstance(request, ex.ListExportsRequest) and request.report.metrics:
                request.report.metrics = reached_at(request.report.metrics, str(peer))
            return await answer(name, function(request), response_type, request, peer)

        return handle
