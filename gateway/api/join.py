# SPDX-License-Identifier: BSD-3-Clause
"""Exchanges a join token for an identity on this machine."""

import contextlib
import hashlib
import os
import secrets
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

lazy from google.protobuf.message import Message

from gateway.base.results import OMIT_IF_NONE
from gateway.client._capabilities import Capability
from gateway.errors import (
    AccessError,
    BusyError,
    ConfigError,
    ExistsError,
    InvalidArgumentError,
    ProtocolError,
    UnavailableError,
)
lazy from gateway.base import renewal
lazy from gateway.base import token as token_text
lazy from gateway.base.loop import wait
lazy from gateway.base.progress import Monitor, NoticeCallback
lazy from gateway.base.session import Session
lazy from gateway.client import join as join_client
lazy from gateway.client.security import SecurityClient
lazy from gateway.daemon import run_folder
lazy from gateway.proto import security_pb2 as sec
lazy from gateway.rpc import resolve
lazy from gateway.rpc.endpoint import Endpoint, parse_endpoint
lazy from gateway.security import certificates, directory, identity
lazy from gateway.security.identity import Identity
lazy from gateway.volumes.names import listed

TOKEN_LIFETIME_S = 3600
_UINT32_MAX = (1 << 32) - 1


@dataclass(frozen=True, slots=True)
class Token:
    """A join token. Only the result of its creation has the secret `token`."""

    id: str
    roles: tuple[str, ...]
    user: str | None
    """None: each use creates a user."""
    uses_left: int
    expires: datetime
    token: str | None = field(default=None, repr=False, metadata=OMIT_IF_NONE)
    creator: str | None = None
    """An administrator, or "(local)" for the Unix socket. None: an earlier release created it."""

    @classmethod
    def of(cls, record: sec.TokenRecord, text: str | None = None) -> Token:
        expires = datetime.fromtimestamp(record.expires_s, UTC)
        roles, user, creator = tuple(record.roles), record.user or None, record.creator or None
        return cls(record.id, roles, user, record.uses_left, expires, text, creator)


@dataclass(frozen=True, slots=True)
class LocalIdentity:
    """An identity directory on this machine."""

    name: str
    roles: tuple[str, ...]
    directory: str
    expires: datetime
    created: bool
    """False if the directory already had this identity."""

    @classmethod
    def of(cls, found: Identity, *, created: bool) -> LocalIdentity:
        roles = tuple(role for role in identity.ROLES if role in found.roles)
        return cls(found.name, roles, str(found.directory), found.principal.expires, created)


class TokenDraft:
    """A new secret. The MDS gets only its digest."""

    def __init__(self, session: Session, lifetime_s: int) -> None:
        self._secret = secrets.token_bytes(24)
        self.request = sec.NewToken(
            digest=hashlib.sha256(self._secret).digest(), lifetime_s=as_uint32(lifetime_s)
        )
        state = call(session, "GetSecurity", sec.GetSecurityRequest(), sec.SecurityState)
        self.authority = state.authority
        if (caller := identity.find(session.identity)) is not None:
            self.request.credential_id = caller.credential_id
        known = (*endpoints_of(session.given_mds), *map(parse_endpoint, state.addresses))
        self._addresses = [str(one) for one in known if not one.is_unix and not one.is_wildcard]

    def finish(self, record: sec.TokenRecord) -> Token:
        """The token, once the MDS has stored it."""
        contents = sec.JoinToken(
            secret=self._secret,
            authority=certificates.fingerprint(self.authority),
            authority_key=certificates.key_fingerprint(self.authority),
            addresses=dict.fromkeys(self._addresses),
            roles=record.roles,
            user=record.user or None,
        )
        return Token.of(record, token_text.encode(contents))


def as_uint32(value: int) -> int:
    """Clamps a number, so that the MDS can refuse it with its own limits."""
    return max(0, min(value, _UINT32_MAX))


def call[M: Message](session: Session, method: str, request: Message, kind: type[M]) -> M:
    """Calls the MDS's SecurityService with the session's identity."""
    if session.login is not None:
        name = f"/copygate.SecurityService/{method}"
        response: M = wait(session.client.send(name, request, kind))[0]
        return response
    address, caller = session.grpc_address, identity.find(session.identity)
    if caller is not None:
        wait(renewal.renew_if_due(caller, address))
        session.keep_renewed()
    elif not address.startswith("unix:"):
        session.capabilities.require(Capability.SERVICES, method)
    return _with_client(address, caller, lambda client: client.call(method, request, kind))


def _with_client[T](
    address: str, caller: Identity | None, work: Callable[[SecurityClient], Awaitable[T]]
) -> T:
    async def run() -> T:
        async with SecurityClient(address, caller) as client:
            return await work(client)

    return wait(run())


def renew(session: Session, own: Identity) -> LocalIdentity:
    """Renews an identity now. Through the MDS's Unix socket this also works after its expiry."""
    directory.prepare(own.directory)
    _with_client(
        session.grpc_address, own, partial(renewal.renew, own, wait_s=directory.LOCK_WAIT_S)
    )
    return LocalIdentity.of(own, created=False)


def take_authority(own: Identity, authority: bytes) -> None:
    """Stores a renewed authority, if the directory is writable. Otherwise a renewal brings it."""
    with contextlib.suppress(BusyError, OSError):
        wait(renewal.store(own, own.read(), authority, None))


def endpoints_of(addresses: str | None) -> list[Endpoint]:
    """Parses the value of --mds."""
    texts = addresses.split(",") if addresses else ()
    return [parse_endpoint(text.strip(), "--mds") for text in texts]


def named_directory(session: Session) -> Path | None:
    """The identity directory that the caller has named, whether or not it exists."""
    name = session.identity or os.environ.get(identity.VARIABLE)
    return Path(name).expanduser().absolute() if name and name != identity.NONE else None


def present_identity(target: Path, *, replace: bool) -> Identity | None:
    """What the directory has now. With `replace`, an unusable identity counts as none."""
    if not os.path.lexists(target / identity.PEM_FILE):
        return None
    try:
        return Identity(target)
    except ConfigError as error:
        if replace:
            return None
        error.hint = f"remove {target / identity.PEM_FILE}, or name another directory"
        raise


def join(
    session: Session,
    token: str,
    *,
    target: Path | None = None,
    name: str | None = None,
    hosts: Iterable[str] = (),
    replace: bool = False,
    notice: NoticeCallback | None = None,
) -> LocalIdentity:
    """Creates a key in `target`, by default the session's identity directory, and certifies it.

    The token is not used if the directory is unusable, or already has a suitable identity. If
    another process is writing the directory, this waits for it.
    """
    contents = token_text.decode(token)
    if contents.user and name not in (None, contents.user):
        raise InvalidArgumentError(f"the token is for the user {contents.user}", hint="omit --name")
    target = target or named_directory(session) or _default_directory(contents.roles)
    directory.prepare(target)
    endpoints, monitor = _servers(session, contents), Monitor(notice=notice)
    on_wait = partial(monitor.notify, f"waiting for another process that is updating {target}")
    with directory.locked(target, directory.LOCK_WAIT_S, on_wait):
        present = present_identity(target, replace=replace)
        pins = contents.authority, contents.authority_key
        is_ours = present is not None and join_client.is_pinned(present.read().authority, *pins)
        if present is not None and not replace and not (is_ours and present.name == contents.user):
            suits = name in (None, present.name) and present.roles == set(contents.roles)
            if is_ours and suits and not contents.user and _works(session, present, endpoints):
                return LocalIdentity.of(present, created=False)
            raise occupied(present, is_ours=is_ours)
        key = certificates.new_key()
        request = sec.JoinRequest(
            secret=contents.secret,
            signing_request=certificates.signing_request(key),
            name=contents.user or name or socket.gethostname(),
            hosts=_hosts(hosts, contents, endpoints),
        )
        authority, reply = wait(
            join_client.join(endpoints, contents.authority, request, contents.authority_key)
        )
        if not certificates.is_issued(reply.certificate, key, authority):
            raise ProtocolError("the MDS returned a certificate that its authority did not issue")
        if certificates.supersedes(reply.authority, authority):
            authority = certificates.normalised(reply.authority)
        if present is not None and not (is_ours and present.name == request.name):
            kept = directory.set_aside(present)
            monitor.notify(f"the former identity is kept in {kept}")
        directory.install(target, reply.certificate, key, authority, reply.allow_plain)
    return LocalIdentity.of(Identity(target), created=True)


def is_of(present: Identity, authority: bytes) -> bool:
    """Whether an identity has this authority, or another version of it."""
    return certificates.is_same_authority(authority, present.read().authority)


def occupied(present: Identity, *, is_ours: bool) -> ExistsError:
    """The error for a directory whose identity would be overwritten."""
    whose = "" if is_ours else " from another authority"
    return ExistsError(
        f"the directory already has the identity {present.name}{whose}",
        context={"folder": present.directory},
        hint="name another directory, or use --replace",
    )


def _works(session: Session, present: Identity, endpoints: Sequence[Endpoint]) -> bool:
    if present.principal.expires <= datetime.now(UTC):
        return False
    address = session.mds_grpc or ",".join(str(one.grpc_beside) for one in endpoints)
    request = sec.CheckInRequest(credential_id=present.credential_id)
    try:
        _with_client(
            address, present, lambda mds: mds.call("CheckIn", request, sec.CheckInResponse)
        )
    except AccessError:
        return False
    return True


def _default_directory(roles: Iterable[str]) -> Path:
    is_machine = not set(roles).isdisjoint(identity.SERVER_ROLES)
    return identity.SYSTEM_DIRECTORY if is_machine else identity.user_directory()


def _servers(session: Session, contents: sec.JoinToken) -> list[Endpoint]:
    """A local MDS comes last. It may lead although it has no identity yet."""
    local = [store.mds for store in run_folder.stores()]
    listed = [*endpoints_of(session.given_mds), *map(parse_endpoint, contents.addresses), *local]
    if not listed:
        raise UnavailableError(
            "the token has no address of a metadata server", hint="specify one with --mds HOST:PORT"
        )
    return list(dict.fromkeys(listed))


def _hosts(given: Iterable[str], contents: sec.JoinToken, servers: Sequence[Endpoint]) -> list[str]:
    """The given names, this machine's name, and its address on the route to the cluster."""
    hosts = list(listed(given))
    if "gateway" not in contents.roles:
        if hosts:
            raise InvalidArgumentError("--host applies only to a token with the role gateway")
        return []
    own = [socket.gethostname()]
    for server in [one for one in servers if not one.is_unix][:1]:
        with contextlib.suppress(InvalidArgumentError):
            own += map(resolve.source_towards, resolve.resolve(server))
    for host in own:
        with contextlib.suppress(ValueError):
            hosts.append(certificates.check_host(host))
    return list(dict.fromkeys(hosts))
