# SPDX-License-Identifier: BSD-3-Clause
"""The driver's gRPC server, and the Identity service."""

import contextlib
import logging
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib.metadata import version
from typing import Any

import grpc
from google.protobuf.message import Message

from gateway.csi import status
from gateway.csi.status import AbortedError
from gateway.errors import CopygateError, InvalidArgumentError
from gateway.proto import csi_pb2 as csi
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import bind_unix, for_this_user

log = logging.getLogger("gateway.csi")

DRIVER_NAME = "csi.copygate.io"
CALLS_MAX = 512
"""Further calls wait. Each call has a thread, so that a blocked volume delays no other call."""
TURN_TIMEOUT_S = 5.0
"""A call waits this long for an earlier call on the same volume."""

_DRIVER_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
_ONLY_READS = re.compile("Get|List|Probe|Validate")


class Identity:
    """Each public method is the RPC of the same name."""

    def __init__(self, name: str) -> None:
        if not _DRIVER_NAME.fullmatch(name):
            raise InvalidArgumentError(
                f"{name[:80]!r} is not a valid driver name",
                hint=f"use a domain name of at most 63 characters, such as {DRIVER_NAME}",
            )
        self._name = name

    def get_plugin_info(self, _: object) -> csi.GetPluginInfoResponse:
        return csi.GetPluginInfoResponse(name=self._name, vendor_version=version("copygate"))

    def get_plugin_capabilities(self, _: object) -> csi.GetPluginCapabilitiesResponse:
        """Those of the driver as a whole, whichever services this process has."""
        response, kinds = csi.GetPluginCapabilitiesResponse(), csi.PluginCapability
        response.capabilities.add().service.type = kinds.Service.CONTROLLER_SERVICE
        response.capabilities.add().volume_expansion.type = kinds.VolumeExpansion.ONLINE
        return response

    def probe(self, _: object) -> csi.ProbeResponse:
        """Ignores the cluster: restarting the driver would not end an outage."""
        response = csi.ProbeResponse()
        response.ready.value = True
        return response


class Turns:
    """Lets one call at a time change each object."""

    def __init__(self) -> None:
        self._busy: set[object] = set()
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def take(self, key: object) -> Iterator[None]:
        with self._changed:
            if not self._changed.wait_for(lambda: key not in self._busy, TURN_TIMEOUT_S):
                raise AbortedError("an earlier operation on this object is still in progress")
            self._busy.add(key)
        try:
            yield
        finally:
            with self._changed:
                self._busy.remove(key)
                self._changed.notify_all()


def start(endpoint: Endpoint, services: Mapping[str, object]) -> grpc.Server:
    """Serves the services, by their names in the specification, on a Unix socket."""
    bind_unix(endpoint).close()  # gRPC would replace a socket in use, and hides other errors
    handlers = [_handler(name, service) for name, service in services.items()]
    server = grpc.server(ThreadPoolExecutor(CALLS_MAX, "csi"), handlers)
    with for_this_user():
        server.add_insecure_port(endpoint.grpc_target)
    server.start()
    return server


def _handler(name: str, service: object) -> grpc.GenericRpcHandler:
    descriptor, turns = csi.DESCRIPTOR.services_by_name[name], Turns()
    methods: dict[str, grpc.RpcMethodHandler[Any, Any]] = {}
    for method in descriptor.methods:
        function = getattr(service, re.sub("(?<!^)([A-Z])", r"_\1", method.name).lower(), None)
        if function is None:  # gRPC answers UNIMPLEMENTED
            continue
        methods[method.name] = grpc.unary_unary_rpc_method_handler(
            partial(_call, method.name, function, turns),
            request_deserializer=getattr(csi, method.input_type.name).FromString,
            response_serializer=lambda response: response.SerializeToString(),
        )
    return grpc.method_handlers_generic_handler(descriptor.full_name, methods)


def _call(
    method: str,
    function: Callable[[Any], Message],
    turns: Turns,
    request: Any,
    context: grpc.ServicerContext,
) -> Message:
    """Logs no argument but the object's name, because a request can contain secrets."""
    field = next((f for f in ("name", "volume_id", "snapshot_id") if hasattr(request, f)), "")
    subject = getattr(request, field, "")[:256]
    try:
        if _ONLY_READS.search(method):
            return function(request)
        with turns.take((field, subject)):
            if not context.is_active():  # a later call may already have done the opposite
                raise AbortedError("the caller has given up")
            response = function(request)
        log.info("%s %s: done", method, subject)
        return response
    except Exception as error:
        is_defect = not isinstance(error, CopygateError | OSError)
        code, message = status.code_of(error), status.message_of(error)
        log.warning("%s %s: %s: %s", method, subject, code.name, message, exc_info=is_defect)
        context.abort(code, message)
