# SPDX-License-Identifier: BSD-3-Clause
"""Calls to the file metadata service, which are repeated until its leader answers."""

import asyncio
import contextlib
import errno
import logging
import math
import time
from typing import Any, Self

from gateway.base import loop
from gateway.base.session import Session
from gateway.daemon.backoff import Backoff
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    FencedError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    StorageError,
    UnavailableError,
    UnsupportedError,
)
from gateway.fs import layout, registry
from gateway.health.filesystems import service_title
from gateway.proto import fs_pb2 as pb
from gateway.rpc import tls
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import Endpoint
from gateway.security import identity as identities

log = logging.getLogger("gateway.fs")

TRY_S = 30.0
PATIENCE_S = 20.0
"""How long a command waits for a service, which may be starting or failing over."""
START_HINT = "see `copygate status`; start `copygate fs serve`, or check its log"
_SERVICE = pb.DESCRIPTOR.services_by_name["FileService"].full_name
_ERRORS: dict[int | None, type[CopygateError]] = {
    errno.ENOENT: NotFoundError,
    errno.EEXIST: ExistsError,
    errno.ENOTDIR: ExistsError,
    errno.EBUSY: BusyError,
    errno.EAGAIN: UnavailableError,
    errno.ENOSPC: NoSpaceError,
    errno.EROFS: FencedError,
    errno.ENOSYS: UnsupportedError,
    errno.EIO: StorageError,
}


def error_of(error: OSError) -> CopygateError:
    """A refusal of the service, for a command."""
    return _ERRORS.get(error.errno, InvalidArgumentError)(error.strerror or str(error))


class Link:
    """For one file system. Used on one event loop.

    It begins `at` a service, or finds the file system's. It stays with a service that has answered
    until that sends it elsewhere, so a mount does not depend on the placement in the MDS.
    """

    def __init__(self, cluster: Session, name: str, at: pb.Registration | None = None) -> None:
        if name:
            registry.directory_of(name)
        self.name = name
        self._cluster = cluster
        self._registration = at
        self._service = registry.name_of(at) if at else ""
        self._untried: list[Endpoint] = registry.reachable(cluster, at) if at else []
        self._client: BaiduClient | None = None
        self._connecting = asyncio.Lock()
        self._mark = b""
        """The latest state of the service's store that this client has seen."""

    @property
    def registration(self) -> pb.Registration:
        """That of the service that was called last."""
        return self._registration or pb.Registration()

    async def close(self) -> None:
        await self._drop(self._client)

    async def call(
        self, request: pb.Request, *, patience_s: float = math.inf, try_s: float = TRY_S
    ) -> pb.Response:
        """Raises OSError if the service refuses, FencedError if the session has ended, AccessError,
        and UnavailableError after `patience_s`."""
        request.file_system, request.format, request.follows = self.name, layout.FORMAT, True
        deadline, pauses = time.monotonic() + patience_s, Backoff(0.02, 0.5, spread=0.3)
        while True:
            client = None
            try:
                client = self._client or await self._connect()
                called = self.registration
                request.service, request.mark = called.service, self._mark
                response, _ = await client.call(
                    _SERVICE, "Call", request, pb.Response, timeout_s=try_s
                )
                if response.mark and called.service == self.registration.service:
                    self._mark, response.mark = max(self._mark, response.mark), b""
                if response.condition == pb.Response.ELSEWHERE:
                    self._service, self._untried = "", []
                elif response.condition != pb.Response.NOT_SERVING:
                    self._service = registry.name_of(called)
                    return _checked(response)
                reason = response.message
            except UnavailableError as error:
                if self._registration is None:  # the cluster itself is unreachable
                    raise
                reason = str(error)
            await self._drop(client)
            if time.monotonic() > deadline:
                title = service_title(registry.name_of(self.registration))
                raise UnavailableError(f"{title} is unavailable: {reason}", hint=START_HINT)
            await asyncio.sleep(pauses.take())

    async def _drop(self, client: BaiduClient | None) -> None:
        if client is not None and client is self._client:
            self._client = None
            await client.close()

    async def _connect(self) -> BaiduClient:
        async with self._connecting:
            if self._client is None:
                if not self._untried:
                    await self._discover()
                endpoint = self._untried.pop(0)
                identity = None if endpoint.is_unix else identities.find(self._cluster.identity)
                client = BaiduClient(
                    endpoint,
                    tls=tls.client_context(identity) if identity else None,
                    server_name=identities.server_name("gateway"),
                )
                await client.connect(3)
                self._client = client
            return self._client

    async def _discover(self) -> None:
        """While the cluster cannot tell, the last known leader is the best guess."""
        try:
            found = await asyncio.to_thread(registry.find, self._cluster, self.name, self._service)
            if found and registry.name_of(found) != registry.name_of(self.registration):
                self._mark = b""
            self._registration = found or self._registration
        except UnavailableError:
            if self._registration is None:
                raise
        if self._registration is None:
            raise NotFoundError(
                f"the file system {self.name} does not exist", hint="see: copygate fs list"
            )
        self._untried = registry.reachable(self._cluster, self._registration)


def _checked(response: pb.Response) -> pb.Response:
    if response.condition == pb.Response.SESSION_ENDED:
        raise FencedError("the mount has lost its lease", hint="mount the file system again")
    if response.condition == pb.Response.DENIED:
        raise AccessError(response.message, hint="see: copygate user set --help")
    if response.error:
        raise OSError(response.error, response.message)
    return response


async def ask(
    cluster: Session,
    name: str,
    at: pb.Registration,
    request: pb.Request,
    patience_s: float = PATIENCE_S,
    *,
    try_s: float = TRY_S,
) -> tuple[pb.Response, pb.Registration]:
    """One call to a certain service, and who has answered it. Raises only CopygateError."""
    link = Link(cluster, name, at)
    try:
        return await link.call(request, patience_s=patience_s, try_s=try_s), link.registration
    except OSError as error:
        raise error_of(error) from error
    finally:
        await link.close()


class BlockingLink:
    """A Link for commands. Its calls raise only CopygateError."""

    def __init__(self, cluster: Session, name: str, at: pb.Registration | None = None) -> None:
        self._link = Link(cluster, name, at)

    @property
    def registration(self) -> pb.Registration:
        return self._link.registration

    def call(self, **operation: Any) -> pb.Response:
        """Takes one field of Request."""
        try:
            return loop.wait(self._link.call(pb.Request(**operation), patience_s=PATIENCE_S))
        except OSError as error:
            raise error_of(error) from error

    def describe(self) -> pb.Description:
        return self.call(describe=pb.Empty()).descriptions[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(CopygateError):
            loop.wait(self._link.close())
