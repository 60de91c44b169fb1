# SPDX-License-Identifier: BSD-3-Clause
"""Who may use which file system. The scope of a client must cover the file system's directory."""

import asyncio
import enum
import time
from dataclasses import dataclass

from gateway.client.security import SecurityClient
from gateway.daemon.audit import AuditLog
from gateway.errors import CopygateError
from gateway.fs.registry import DIRECTORY
from gateway.proto import security_pb2 as sec
from gateway.rpc.service import Peer
from gateway.security import scope
from gateway.security.identity import ANY, Identity

REFRESH_S = 2.0


class Right(enum.IntEnum):
    """Each includes those before it."""

    NONE = 0
    DESCRIBE = 1
    READ = 2
    WRITE = 3


@dataclass
class _Known:
    user: sec.UserRecord | None
    asked_s: float


class Access:
    """Also the policy of the TCP port. Without an identity, every caller has every right.

    While no MDS responds, known callers keep their rights and new ones wait.
    """

    def __init__(self, identity: Identity | None, mds_grpc: str, audit: AuditLog) -> None:
        self._identity = identity
        self._client = SecurityClient(mds_grpc, identity) if identity is not None else None
        self._audit = audit
        self._known: dict[int, _Known] = {}
        self._refreshing: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        for task in self._refreshing:
            task.cancel()
        if self._client is not None:
            await self._client.close()

    def identity(self) -> Identity | None:
        return self._identity

    def admits(self, peer: Peer) -> bool:
        return peer.principal is not None or self._is_trusted(peer)

    def refused(self, peer: Peer, reason: str, action: str = "Connect", name: str = "") -> None:
        self._audit.refusal(action, reason, **_fields(peer, name))

    def record(self, peer: Peer, action: str, name: str) -> None:
        """Logs a change for the audit."""
        self._audit.change(action, **_fields(peer, name))

    async def right(self, peer: Peer, name: str) -> Right:
        """Raises CopygateError if the caller is new and no MDS responds."""
        if self._is_trusted(peer):
            return Right.WRITE
        if peer.principal is None:
            return Right.NONE
        user = await self._user(peer.principal.credential_id)
        if user is None or user.name != peer.principal.name:
            return Right.NONE
        roles, path = peer.principal.roles.intersection(user.roles), f"{DIRECTORY}/{name}"
        if roles & {"admin", "gateway"}:
            return Right.WRITE
        if "client" in roles and scope.allows(user.scope, path, write=False, snapshot=False):
            may_write = scope.allows(user.scope, path, write=True, snapshot=False)
            return Right.WRITE if may_write else Right.READ
        return Right.DESCRIBE if "monitor" in roles else Right.NONE

    def _is_trusted(self, peer: Peer) -> bool:
        if not peer.ip or self._identity is None:
            return True
        return not peer.tls and ANY in self._identity.allow_plain()

    async def _user(self, credential_id: int) -> sec.UserRecord | None:
        known = self._known.get(credential_id)
        age_s = time.monotonic() - known.asked_s if known is not None else 0
        if known is None:
            await self._ask(credential_id)
        elif age_s > REFRESH_S:
            known.asked_s = time.monotonic()
            task = asyncio.create_task(self._refresh(credential_id))
            self._refreshing.add(task)
            task.add_done_callback(self._refreshing.discard)
            # A caller that has been away must not act by rights that it had long ago.
            if age_s > 3 * REFRESH_S:
                await asyncio.wait([task], timeout=REFRESH_S)
        return self._known[credential_id].user

    async def _refresh(self, credential_id: int) -> None:
        try:
            await self._ask(credential_id)
        except CopygateError:
            return

    async def _ask(self, credential_id: int) -> None:
        assert self._client is not None  # noqa: S101 - without an identity, no caller is checked
        users = await self._client.get_access([credential_id])
        self._known[credential_id] = _Known(next(iter(users), None), time.monotonic())


def _fields(peer: Peer, name: str) -> dict[str, str]:
    user = peer.principal.name if peer.principal else "(plain)" if peer.ip else "(local)"
    return {"user": user, "address": str(peer), "volume": name and f"{DIRECTORY}/{name[:64]}"}
