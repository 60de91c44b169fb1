# SPDX-License-Identifier: BSD-3-Clause
"""The address of a cluster, the credentials for it, and the clients that operations need."""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

from gateway import forking
from gateway.base import loop
from gateway.base.renewing import Renewer, Target
from gateway.client._capabilities import Capability, learn
from gateway.rpc.curvebs import ROOT_OWNER
from gateway.rpc.endpoint import parse_endpoint
from gateway.rpc.sockets import accepts
from gateway.textfile import PASSWORD_VARIABLE, read_secret
lazy from gateway.base.core_client import RenewingClient
lazy from gateway.base.renewal import renew_if_due
lazy from gateway.client.mds import MdsClient
lazy from gateway.core import Client
lazy from gateway.daemon.run_folder import asked_mds
lazy from gateway.proto.calls import Call
lazy from gateway.proto.cluster_pb2 import ClusterStatusResponse
lazy from gateway.proto.web_pb2 import AuthorizeIoRequest

# A dataclass evaluates its annotations, which would import gRPC. It does not evaluate an alias.
type _Connection = MdsClient


@dataclass
class Session:
    """What every operation takes. It connects on first use, and threads can share it."""

    given_mds: str | None = None
    mds_grpc: str | None = None
    owner: str = "copygate"
    root_password_file: Path | None = None
    password: str | None = field(default=None, kw_only=True, repr=False)
    """The password of owner root, instead of a file."""
    identity: str | None = field(default=None, kw_only=True)
    """The identity directory, or "none". None: COPYGATE_IDENTITY, else the default directories."""
    core_log_level: str | None = field(default=None, kw_only=True)
    """From which level the IO core logs to standard error. None: it does not log."""
    login: str | None = field(default=None, kw_only=True, repr=False)
    """See `acting_as`."""
    _client: _Connection | None = field(default=None, init=False, repr=False, compare=False)
    _capabilities: Capability | None = field(default=None, init=False, repr=False, compare=False)
    _loop: asyncio.AbstractEventLoop | None = field(default=None, init=False, repr=False)
    _renewer: Renewer | None = field(default=None, init=False, repr=False, compare=False)
    _lock: threading.Lock = field(
        default_factory=threading.Lock, init=False, repr=False, compare=False
    )

    @property
    def mds(self) -> str:
        """Where the MDS serves the data path: what was given, else the cluster of this machine.
        Raises UnavailableError if there is none, InvalidArgumentError if there are several."""
        self.given_mds = asked_mds(self.given_mds, self.identity, self.mds_grpc)
        return self.given_mds

    @property
    def grpc_address(self) -> str:
        """Where the MDS answers gRPC: what was given, else beside `mds`; with commas if there are
        several."""
        return self.mds_grpc or Target(self.identity, self.mds).grpc_address

    def root_password(self) -> str | None:
        """The password of owner root: as given, from its file, or from COPYGATE_ROOT_PASSWORD."""
        if self.password is not None:
            return self.password
        if self.root_password_file is None:
            return os.environ.get(PASSWORD_VARIABLE)
        return read_secret(self.root_password_file, "the root password file")

    @property
    def capabilities(self) -> Capability:
        """What the MDS can do. It is asked once per connection."""
        if (found := self._capabilities) is None:
            learning = learn(self.client, None if self.mds_grpc else self.given_mds)
            found = self._capabilities = loop.wait(learning, self._loop)
        return found

    def run[T](self, operation: Callable[[MdsClient], Coroutine[Any, Any, T]]) -> T:
        """Waits for a method of the client, as in `run(lambda mds: mds.info(path))`.

        A request that the server cannot serve is refused before it is sent.
        """
        return loop.wait(operation(self.client._limited_to(self.capabilities)), self._loop)

    @property
    def call(self) -> Call:
        """Like `run`, for a request that no method of the client builds; see MdsClient.call."""
        return self._call

    def _call(self, request: Any, *, method: str = "", wait_s: float = 0) -> Any:
        return self.run(lambda mds: mds.call(request, method=method, wait_s=wait_s))

    def status(self) -> ClusterStatusResponse:
        """The MDS's report on the cluster."""
        return self.run(lambda mds: mds.status())

    def through(self, client: MdsClient) -> Self:
        """A session whose calls, from other threads, use a client in the running event loop.

        If the background loop of a daemon that serves gRPC used gRPC too, both loops would wake
        for every event.
        """
        other = replace(self)
        other._client, other._loop = client, asyncio.get_running_loop()
        return other

    def acting_as(self, login: str, owner: str) -> Self:
        """A session with the rights of a web login, on this session's connection.

        The file metadata service and the local iSCSI gateway still see this session's identity.
        """
        other = replace(self, login=login, owner=owner)
        other._client, other._capabilities = self.client.acting_as(login, owner), self.capabilities
        return other

    def as_owner(self, owner: str) -> Self:
        """A session on the same connection that can use the volumes of `owner`. Do not close it.

        Only root has a password, so this session is returned if either of the two is root.
        """
        if self.owner in (owner, ROOT_OWNER) or owner == ROOT_OWNER:
            return self
        other = replace(self, owner=owner)
        other._client, other._capabilities = self.client.as_owner(owner), self.capabilities
        other._loop, other._renewer = self._loop, self._renewer
        return other

    @property
    def client(self) -> MdsClient:
        """The connection, which belongs to the background loop."""
        forking.check_grpc()  # a thread of the parent may have held the lock
        with self._lock:
            if self._client is None:
                assert self.login is None  # noqa: S101 - a new connection would not carry it
                address = self.find_server()
                password = self.root_password()
                self._client = loop.wait(_open(address, self.owner, password, self.identity))
            client = self._client
        if self._loop is None:
            self.keep_renewed()
        return client

    def keep_renewed(self) -> None:
        """Renews the identity, if there is one, in the background until `close`."""
        if self.login is not None:
            return
        with self._lock:
            if self._renewer is None or not self._renewer.is_running:
                self._renewer = Renewer.start(Target(self.identity, self.given_mds, self.mds_grpc))

    def core(self, *, errors_only: bool = False) -> Client:
        """A new client of the IO core, which the caller closes."""
        if forking.is_grpc_inherited():
            forking.check_grpc()
        level = "error" if errors_only and self.core_log_level else self.core_log_level
        return RenewingClient(
            Target(self.identity, self.mds, self.mds_grpc),
            authorize=None if self.login is None else self.authorize_io,
            owner=self.owner,
            root_password=self.root_password(),
            log_level=level,
        )

    def authorize_io(self, path: str, writable: bool, *, recheck: bool = False) -> None:
        """Raises AccessError unless the caller may open the volume."""
        self.call(AuthorizeIoRequest(fileName=path, writable=writable, recheck=recheck))

    def close(self) -> None:
        """Closes the connection to the MDS. A later call connects again."""
        if forking.is_grpc_inherited() or self.login is not None:
            return
        with self._lock:
            client, self._client, self._capabilities = self._client, None, None
            renewer, self._renewer = self._renewer, None
        if renewer is not None:
            renewer.stop()
        if client is not None:
            loop.wait(client.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def find_server(self) -> str:
        """Where gRPC is answered. A CurveBS cluster does that at the port of its data path, and
        only by the metadata server that leads."""
        if self.mds_grpc is None:
            for text in self.mds.split(","):
                endpoint = parse_endpoint(text.strip(), "--mds")
                if accepts(endpoint.grpc_beside):
                    break
                if accepts(endpoint):
                    return str(endpoint)
        return self.grpc_address


async def _open(
    address: str, owner: str, root_password: str | None, identity: str | None
) -> MdsClient:
    client = MdsClient(address, owner=owner, root_password=root_password, identity=identity)
    if client.identity is not None:
        # A Unix socket may belong to another cluster than the default identity.
        await renew_if_due(client.identity, address, quiet=address.startswith("unix:"))
    return client
