# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver's identity: passes the MDS's access list to the engine, which enforces it, and
writes the engine's refusals to the audit log. See docs/internals/security.md."""

import asyncio
import logging
import os
from collections.abc import Iterable
from pathlib import Path

from gateway.daemon import audit, background
from gateway.errors import ConfigError, reason_of
from gateway.security.identity import ANY, NONE, VARIABLE, Identity, find
lazy from gateway.base import renewal
lazy from gateway.base.renewal import keep_renewed
lazy from gateway.chunkserver.engine_api import Engine
lazy from gateway.proto import cluster_pb2 as cl
lazy from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.chunkserver")

ROLE = "chunkserver"
COLLECT_S = 0.5
NO_KEY = bytes(32)


def choose_identity(named: str | None, listen: Iterable[Endpoint]) -> Identity | None:
    """The identity of a chunkserver that listens at `listen`, or None.

    An identity without the role is a person's. It is ignored, unless it was named for a chunkserver
    that listens on TCP: that raises ConfigError.
    """
    found = find(named, ROLE)
    if found is None or ROLE in found.roles:
        return found
    if (named or os.environ.get(VARIABLE)) and not all(endpoint.is_unix for endpoint in listen):
        raise ConfigError(
            f"the identity {found.name} does not have the role {ROLE}",
            context={"folder": found.directory, "roles": ", ".join(sorted(found.roles))},
            hint="give --identity the directory that `copygate join` created for this machine",
        )
    return None


def option_of(identity: Identity | None) -> str:
    """The value of --identity that selects exactly this identity, or none."""
    return NONE if identity is None else str(identity.directory)


def authenticates(identity: Identity | None) -> bool:
    """Whether a server with this identity refuses unknown callers."""
    return identity is not None and ANY not in identity.allow_plain()


class Access:
    """Access control of one chunkserver that has an identity."""

    def __init__(self, identity: Identity, engine: Engine, folder: Path) -> None:
        self._identity = identity
        self._engine = engine
        self._audit = audit.AuditLog(folder / audit.FILE_NAME, ROLE)
        self._revision: int | None = None
        self._provisional = False
        self._uses_tls = False
        self._next_chunk = 0
        self._plain_peers: list[str] = []
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, mds_grpc: str) -> None:
        """Begins to renew the certificate and to write the audit log."""
        self._uses_tls = not mds_grpc.startswith("unix:")
        self._tasks = [
            background.start(keep_renewed(self._identity, mds_grpc), "the certificate's renewal"),
            background.start(self._keep_collecting(), "the chunkserver's audit task"),
        ]

    async def usable(self) -> None:
        """After `start`, waits while the MDS would refuse the identity for its dates."""
        while self._uses_tls and renewal.awaits_repair(self._identity):  # noqa: ASYNC110 - files
            await asyncio.sleep(renewal.RETRY_S)

    async def stop(self) -> None:
        """Call it before the engine stops."""
        for task in self._tasks:
            await background.stop(task)
        await asyncio.to_thread(self._collect)
        await asyncio.to_thread(self._audit.close)

    def report(self, request: cl.HeartbeatRequest) -> None:
        """Fills in the fields about access."""
        request.tls = True
        request.plain_peers.extend(self._plain_peers)
        if self._revision is not None:
            request.access_revision = self._revision

    def take_list(self, response: cl.RegisterChunkserverResponse | cl.HeartbeatResponse) -> None:
        """Applies the reply's access list, if it has one. Blocks."""
        if response.HasField("access"):
            listed = response.access
            credentials = {one.id: one.scope_version for one in listed.credentials}
            self._engine.set_access(credentials, listed.ticket_key)
            self._revision = listed.revision
            try:
                self._identity.set_allow_plain(listed.allow_plain)
            except OSError as error:
                log.error("cannot store the setting for plain connections: %s", reason_of(error))
        elif self._revision is None and self._provisional == authenticates(self._identity):
            # An MDS that has no identity yet sends no list. Peers that have one must still get in.
            self._engine.set_access({}, NO_KEY, provisional=not self._provisional)
            self._provisional = not self._provisional

    def take_heartbeat(self, response: cl.HeartbeatResponse) -> None:
        """Applies what the reply says about access. Blocks."""
        self.take_list(response)
        if response.HasField("next_chunk") and response.next_chunk != self._next_chunk:
            self._engine.set_next_chunk(response.next_chunk)
            self._next_chunk = response.next_chunk

    async def _keep_collecting(self) -> None:
        while True:
            await asyncio.sleep(COLLECT_S)
            await asyncio.to_thread(self._collect)

    def _collect(self) -> None:
        report = self._engine.access_report()
        self._plain_peers = report.plain_peers
        for refusal in report.refusals:
            details = {"volume_id": refusal.volume_id} if refusal.volume_id else {}
            self._audit.refusal(
                refusal.method or "connect",
                refusal.reason,
                user=refusal.user,
                address=refusal.address,
                volume="",  # a chunkserver knows no names
                **details,
            )
        self._audit.count_suppressed(report.dropped)
        self._audit.flush()
