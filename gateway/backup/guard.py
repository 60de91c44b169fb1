# SPDX-License-Identifier: BSD-3-Clause
"""Decides who may read a backup from the TCP server of a lazy restore.

The server has no ticket key, so it asks the MDS for the caller's roles and scope instead.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from gateway.daemon.audit import AuditLog
from gateway.errors import CopygateError
from gateway.rpc.frame import EINTERNAL, ERPCAUTH
from gateway.rpc.service import Peer, RpcError
from gateway.security import scope
from gateway.security.identity import Identity, plain_roles
lazy from gateway.proto.security_pb2 import UserRecord

log = logging.getLogger(__name__)

ALL_VOLUMES = frozenset({"admin", "gateway"})
"""The roles that may use every volume. They may also run a lazy restore."""
ALLOWED_S = 5.0
REFUSED_S = 1.0
"""How long a decision is reused."""

Lookup = Callable[[int], Awaitable["UserRecord | None"]]
"""Returns the enabled user with a credential ID."""


@dataclass(frozen=True, slots=True)
class _Decision:
    refusal: str | None
    until_s: float


_UNKNOWN = _Decision("the caller has not been checked", -math.inf)


class Guard:
    """The policy of the server's Acceptor, and the check of each call. One event loop."""

    def __init__(self, identity: Identity, path: str, lookup: Lookup) -> None:
        self._identity = identity
        self._path = path
        self._lookup = lookup
        self._decisions: dict[int, _Decision] = {}
        self._asking = asyncio.Lock()
        self._audit = AuditLog(None, "restore")

    def identity(self) -> Identity:
        return self._identity

    def admits(self, peer: Peer) -> bool:
        return self._refusal(peer) is None

    def refused(self, peer: Peer, reason: str, action: str = "connect") -> None:
        user = peer.principal.name if peer.principal is not None else ""
        self._audit.refusal(action, reason, user=user, address=str(peer), volume=self._path)

    async def check(self, peer: Peer, action: str) -> None:
        """Raises RpcError unless the caller may read the volume."""
        if peer.principal is not None:
            await self._update(peer.principal.credential_id)
        if (reason := self._refusal(peer)) is not None:
            self.refused(peer, reason, action)
            raise RpcError(ERPCAUTH, reason)

    def close(self) -> None:
        self._audit.close()

    def _refusal(self, peer: Peer) -> str | None:
        if peer.principal is not None:
            return self._decisions.get(peer.principal.credential_id, _UNKNOWN).refusal
        if not peer.tls and plain_roles(self._identity.allow_plain(), peer.ip):
            return None
        return "this server requires TLS with an identity of the cluster"

    def _is_current(self, credential_id: int) -> bool:
        return time.monotonic() < self._decisions.get(credential_id, _UNKNOWN).until_s

    async def _update(self, credential_id: int) -> None:
        if self._is_current(credential_id):
            return
        async with self._asking:
            if self._is_current(credential_id):
                return
            try:
                refusal = self._judge(await self._lookup(credential_id))
            except CopygateError as error:
                log.warning("cannot check a caller's access: %s", error)
                if credential_id not in self._decisions:
                    # Not a refusal, so the caller retries.
                    raise RpcError(EINTERNAL, "cannot check the caller's access") from error
                # Like a chunkserver, keep the last decision while no MDS responds.
                refusal = self._decisions[credential_id].refusal
            lifetime_s = ALLOWED_S if refusal is None else REFUSED_S
            self._decisions[credential_id] = _Decision(refusal, time.monotonic() + lifetime_s)

    def _judge(self, user: UserRecord | None) -> str | None:
        if user is None:
            return "the identity is disabled or unknown"
        in_scope = "client" in user.roles and scope.allows(
            user.scope, self._path, write=False, snapshot=False
        )
        if in_scope or not ALL_VOLUMES.isdisjoint(user.roles):
            return None
        return f"user {user.name} may not read this volume"
