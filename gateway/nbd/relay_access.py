# SPDX-License-Identifier: BSD-3-Clause
"""Who a TLS client of the NBD server is, and which volumes it may use."""

import asyncio
import contextlib
import hmac
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

lazy from cryptography import x509

from gateway.errors import AccessError, CopygateError
from gateway.nbd.gnutls import TlsSession
from gateway.nbd.relay_settings import Settings
from gateway.nbd.relay_stream import Stream
from gateway.nbd.tls import CredentialFiles, read_keys
from gateway.security import scope as scopes
from gateway.security.identity import Identity, describe
lazy from gateway.client import mds, security
lazy from gateway.client.mds import MdsClient
lazy from gateway.client.security import SecurityClient

ALL_VOLUMES = frozenset({"admin", "gateway"})
REWRITE_S = 0.5
"""A key file that lacks a key is read again after this time, in case it was being rewritten."""


@dataclass
class Peer:
    """An authenticated client. It has no access until `Access.refresh` grants some."""

    name: str
    credential_id: int = 0
    key: bytes = field(default=b"", repr=False)
    scope: Sequence[scopes.Entry] | None = ()
    """None: all volumes."""
    refusal: str = ""
    """Why the client may not be connected at all."""
    admitted: bool = False

    def allows(self, path: str, *, write: bool, snapshot: bool = True) -> bool:
        if self.refusal:
            return False
        return self.scope is None or scopes.allows(self.scope, path, write=write, snapshot=snapshot)


class Access:
    """With a cluster certificate the MDS decides. Other clients may use all volumes."""

    def __init__(self, settings: Settings) -> None:
        self._tls = settings.tls
        self._files = CredentialFiles(settings.tls)
        self._files.load()
        self._mds: MdsClient | None = None
        self._users: SecurityClient | None = None
        if settings.tls.kind == "cluster":
            identity = Identity(Path(settings.tls.path))
            self._users = security.SecurityClient(settings.mds_grpc, identity)
            self._mds = mds.MdsClient(
                settings.mds_grpc,
                owner=settings.owner,
                root_password=settings.root_password,
                identity=settings.tls.path,
            )

    async def close(self) -> None:
        for client in (self._mds, self._users):
            if client is not None:
                await client.close()

    async def authenticate(self, stream: Stream) -> Peer:
        """Performs the TLS handshake. Raises as the stream does, or CopygateError."""
        credentials, contents = self._files.load(), self._files.contents
        session = await stream.start_tls(credentials)
        if self._tls.kind == "psk":
            return Peer(session.peer_user, key=contents[session.peer_user])
        if self._tls.kind == "certificates":
            return Peer(presented_name(session), scope=None)
        try:
            principal = describe(session.peer_certificate)
        except ValueError as error:
            raise AccessError(str(error)) from error
        return Peer(principal.name, principal.credential_id)

    async def refresh(self, peers: Sequence[Peer]) -> None:
        """Updates `scope` and `refusal`. Raises CopygateError and then changes nothing."""
        if peers and self._users is not None:
            await _refresh_users(self._users, peers)
        elif peers and self._tls.kind == "psk":
            keys = read_keys(self._tls.path)
            if not all(_has_key(peer, keys) for peer in peers):
                await asyncio.sleep(REWRITE_S)
                keys = read_keys(self._tls.path)
            for peer in peers:
                peer.scope = None
                if not _has_key(peer, keys):
                    peer.refusal = f"the key of user {peer.name} was removed or replaced"

    async def may_open(self, peer: Peer, path: str) -> bool:
        if peer.allows(path, write=False, snapshot=False):
            return True
        if self._mds is None or not peer.allows(path, write=False):
            return False
        # A@B is a snapshot of A, unless an early version has created a volume with that name.
        with contextlib.suppress(CopygateError):
            return (await self._mds.info(path)).is_snapshot
        return False


def _has_key(peer: Peer, keys: Mapping[str, bytes]) -> bool:
    return hmac.compare_digest(peer.key, keys.get(peer.name, b""))


async def _refresh_users(client: SecurityClient, peers: Sequence[Peer]) -> None:
    found = await client.get_access({peer.credential_id for peer in peers})
    users = {user.credential_id: user for user in found}
    for peer in peers:
        user = users.get(peer.credential_id)
        if user is None:
            peer.refusal = f"user {peer.name} is disabled or deleted, or has a new key"
        elif ALL_VOLUMES.intersection(user.roles):
            peer.scope = None
        elif "client" in user.roles:
            peer.scope = user.scope
        else:
            peer.refusal = f"user {peer.name} has no role that may use volumes"


def presented_name(session: TlsSession) -> str:
    """The name of the client's key or in its certificate. A failed handshake proves neither."""
    if not session.peer_certificate:
        return session.peer_user
    try:
        subject = x509.load_der_x509_certificate(session.peer_certificate).subject
        names = subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return str(names[0].value) if names else subject.rfc4514_string()
    except ValueError, TypeError, KeyError, x509.InvalidVersion:
        return ""
