# SPDX-License-Identifier: BSD-3-Clause
"""The methods that are served as long as the server lives, whoever leads.

Those of the services that are there now answer. Without them a call is refused in the way that
makes clients go on to the next server.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from google.protobuf.message import Message

from gateway.mds.store.refusal import NotLeaderError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import moves_pb2 as mv
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import security_pb2 as sec
from gateway.proto import shared_state_pb2 as ss
from gateway.proto import topology_pb2 as topo
from gateway.proto import web_pb2 as web
from gateway.rpc.service import Handler, Method, Peer, Reply, methods_of

WAITS = {
    "GetState",
    "AwaitState",
    "ListExports",
    "CheckPortals",
    "WatchFile",
    "CreateSnapShot",
    "FollowDescriptions",
}
"""Methods whose calls may wait for something to happen."""
BULK = {
    "GetOrAllocateSegment",
    "GetSnapShotFileSegment",
    "GetChunkServerListInCopySets",
    "ListSegments",
    "ListSnapShot",
    "ListDir",
}
"""Methods that clients call in large numbers, or that take long. Other calls overtake them
(Context.run_bulk), so none may depend on its order among the calls of other connections."""
DROPPABLE = BULK | {"GetFileInfo", "GetState", "AwaitState", "WatchFile"}
"""Their calls are cancelled when the connection closes. Each transaction of theirs is complete in
itself, and nothing else follows from it."""


class Gate:
    """``refusal`` tells who leads, or why nobody does."""

    def __init__(self, refusal: Callable[[], NotLeaderError]) -> None:
        self._cluster: Callable[[], int] = int
        self._refusal = refusal
        self._handlers: dict[tuple[str, str], Handler] = {}

    def open(self, methods: Iterable[Method], cluster: Callable[[], int]) -> None:
        """They answer from now on."""
        self._handlers = {(method.service, method.name): method.handler for method in methods}
        self._cluster = cluster

    def close(self) -> None:
        """Nobody does."""
        self._handlers = {}
        self._cluster = int

    @property
    def cluster(self) -> int:
        """See Context.cluster; 0 while nobody answers here."""
        return self._cluster()

    def wire_methods(self) -> list[Method]:
        """What baidu_std and gRPC serve."""
        return self._methods(
            (ns, "CurveFSService"), (topo, "TopologyService"), (ss, "SharedStateService")
        )

    def grpc_methods(self) -> list[Method]:
        """What gRPC serves besides."""
        return self._methods(
            (cl, "ClusterService"),
            (ex, "ExportService"),
            (mv, "MoveService"),
            (sec, "SecurityService"),
            (web, "WebService"),
        )

    def join_methods(self) -> list[Method]:
        """What baidu_std serves besides."""
        return self._methods((sec, "JoinService"))

    def _methods(self, *services: tuple[Any, str]) -> list[Method]:
        made: list[Method] = []
        for module, name in services:
            service = module.DESCRIPTOR.services_by_name[name]
            made += methods_of(service, partial(self._handler, service.full_name), waits=WAITS)
        return [
            replace(method, refuse=partial(self._find, method.service, method.name))
            for method in made
        ]

    def _find(self, service: str, name: str) -> Handler:
        handler = self._handlers.get((service, name))
        if handler is None:
            raise self._refusal()
        return handler

    def _handler(self, service: str, name: str) -> Handler:
        async def handle(request: Message, attachment: bytes, peer: Peer) -> Reply:
            return await self._find(service, name)(request, attachment, peer)

        return handle
