# SPDX-License-Identifier: BSD-3-Clause
"""Creates a cluster's authority, manages join tokens, and ends the use of plain connections."""

import contextlib
import ipaddress
import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from threading import Event

from google.protobuf.message import Message

from gateway import cancellation
from gateway.api import join
from gateway.api.join import TOKEN_LIFETIME_S, LocalIdentity, Token, TokenDraft
from gateway.api.users import Users
from gateway.base.loop import wait
from gateway.base.progress import Monitor, NoticeCallback
from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.client import join as join_client
from gateway.daemon import run_folder
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.proto import security_pb2 as sec
from gateway.rpc import resolve
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import certificates, directory, identity
from gateway.security.identity import ANY
from gateway.volumes.names import listed

MACHINE_ROLES = ("chunkserver", "gateway")
PATIENCE_S = 15.0
"""How long `secure` waits for daemons to report."""
POLL_S = 0.2


@dataclass(frozen=True, slots=True)
class Initialised:
    created: bool
    """False if the cluster already had this authority."""
    fingerprint: str
    """The SHA-256 of the authority's certificate."""
    certificate_lifetime_s: int
    allow_plain: tuple[str, ...]
    """("any",) until `secure` ends the migration."""
    admin: LocalIdentity
    machine: LocalIdentity


@dataclass(frozen=True, slots=True)
class RenewedAuthority:
    fingerprint: str
    """The SHA-256 of the authority's new certificate."""
    expires: datetime


@dataclass(frozen=True, slots=True)
class NotReady:
    """A process that would stop working if plain connections were refused."""

    kind: str
    name: str
    reason: str

    def __str__(self) -> str:
        label = {"mds": "MDS", "iscsi": "iSCSI gateway", "fs": "file metadata service"}
        return f"{label.get(self.kind, self.kind)} {self.name}: {self.reason}"


@dataclass(frozen=True, slots=True)
class PlainAccess:
    """Which plain connections the cluster accepts."""

    allow_plain: tuple[str, ...]
    changed: bool
    not_ready: tuple[NotReady, ...] = ()
    """The processes that `force` has overridden."""
    pending_chunkservers: tuple[int, ...] = ()
    """Those that have not confirmed the setting yet."""


class Security:
    """The authority and the policy of a cluster. See `copygate manual security`."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def init(
        self,
        *,
        admin: str = "admin",
        name: str | None = None,
        hosts: Iterable[str] = (),
        machine_identity: str | os.PathLike[str] | None = None,
        certificate_lifetime_s: int | None = None,
        replace: bool = False,
        confirm: Callable[[str], bool] | None = None,
        notice: NoticeCallback | None = None,
    ) -> Initialised:
        """Creates the authority, an administrator and this machine's identity, where missing.

        It needs the leading MDS on this machine. The administrator's identity goes to the
        connection's identity directory. `replace` discards the authority and all users. It
        first passes a warning to `confirm`, and then replaces only the authority named there.
        """
        name = name or socket.gethostname()
        admin_directory = join.named_directory(self._session) or identity.user_directory()
        machine_directory = Path(machine_identity or identity.SYSTEM_DIRECTORY).absolute()
        _check_init(admin, name, admin_directory, machine_directory)
        endpoint, authority = _local_leader(self._session)
        request = sec.InitAuthorityRequest(replace=replace)
        if replace and confirm is not None:
            shown = certificates.fingerprint(authority).hex() if authority else "unknown"
            if not confirm(f"The authority (SHA-256 {shown}) and all users will be deleted."):
                raise OperationCancelledError("the operation was not confirmed")
            request.if_certificate = authority
        for target in (admin_directory, machine_directory):
            directory.prepare(target)
            present = join.present_identity(target, replace=replace)
            if present is not None and not replace and not join.is_of(present, authority):
                raise join.occupied(present, is_ours=False)
        if certificate_lifetime_s is not None:
            request.lifetime_s = join.as_uint32(certificate_lifetime_s)
        with Session(str(endpoint), identity=identity.NONE) as local:
            state = join.call(local, "InitAuthority", request, sec.SecurityState)
            provide = _Provider(local, state.authority, notice)
            return Initialised(
                created=state.created,
                fingerprint=certificates.fingerprint(state.authority).hex(),
                certificate_lifetime_s=state.lifetime_s,
                allow_plain=tuple(state.allow_plain),
                admin=provide(admin_directory, admin, ("admin",), ()),
                machine=provide(machine_directory, name, identity.SERVER_ROLES, hosts),
            )

    def renew_authority(self) -> RenewedAuthority:
        """Extends the authority's validity. Identities, tokens and connections keep working.

        Each identity gets the new certificate when it next renews or checks in. If the authority
        has expired, this needs the leading MDS on this machine.
        """
        request, own = sec.RenewAuthorityRequest(), identity.find(self._session.identity)
        try:
            state = join.call(self._session, "RenewAuthority", request, sec.SecurityState)
        except AccessError:
            if own is None or certificates.is_current(own.read().authority):
                raise
            endpoint, authority = _local_leader(self._session)
            if not join.is_of(own, authority):
                raise
            with Session(str(endpoint), identity=identity.NONE) as local:
                state = join.call(local, "RenewAuthority", request, sec.SecurityState)
        if own is not None:
            join.take_authority(own, state.authority)
        fingerprint = certificates.fingerprint(state.authority).hex()
        return RenewedAuthority(fingerprint, certificates.validity(state.authority)[1])

    def create_token(
        self,
        roles: Iterable[str] = MACHINE_ROLES,
        *,
        uses: int = 1,
        expires_s: int = TOKEN_LIFETIME_S,
    ) -> Token:
        """A token with which `uses` machines can join, each as a new user with these roles."""
        draft = TokenDraft(self._session, expires_s)
        request = sec.CreateTokenRequest(
            token=draft.request, roles=listed(roles), uses=join.as_uint32(uses)
        )
        return draft.finish(join.call(self._session, "CreateToken", request, sec.TokenRecord))

    def list_tokens(self) -> tuple[Token, ...]:
        """The tokens that can still be used, without their secrets."""
        request = sec.ListTokensRequest()
        response = join.call(self._session, "ListTokens", request, sec.ListTokensResponse)
        return tuple(map(Token.of, response.tokens))

    def revoke_token(self, token_id: str) -> Token:
        """Makes a token unusable. The users that have joined with it stay."""
        if not (len(token_id) == 12 and token_id.isascii() and token_id.isalnum()):
            raise InvalidArgumentError(
                "this is not the ID of a token", hint="see `copygate cluster token --list`"
            )
        request = sec.RevokeTokenRequest(id=token_id)
        return Token.of(join.call(self._session, "RevokeToken", request, sec.TokenRecord))

    def join(
        self,
        token: str,
        *,
        name: str | None = None,
        hosts: Iterable[str] = (),
        replace: bool = False,
        notice: NoticeCallback | None = None,
    ) -> LocalIdentity:
        """Exchanges a token for an identity in the connection's identity directory."""
        return join.join(
            self._session, token, name=name, hosts=hosts, replace=replace, notice=notice
        )

    @cancellation.operation
    def secure(
        self,
        *,
        curvebs_networks: Iterable[str] = (),
        force: bool = False,
        dry_run: bool = False,
        cancel: Event | None = None,
        notice: NoticeCallback | None = None,
    ) -> PlainAccess:
        """Refuses plain connections, except for the data path from `curvebs_networks`.

        Raises BusyError if a process is not ready for that, unless `force` is set.
        """
        monitor, networks = Monitor(cancel=cancel, notice=notice), _networks(curvebs_networks)
        state = self._poll(
            sec.GetSecurityRequest(readiness=True),
            lambda now: force or not any(one.unknown for one in now.not_ready),
            monitor,
        )
        not_ready = [*self._servers_not_ready(state.authority)]
        for one in state.not_ready:
            is_admitted = one.ip and identity.plain_roles(networks, one.ip)
            is_listed = one.kind == "mds" and any(known.name == one.name for known in not_ready)
            if not is_admitted and not is_listed:
                not_ready.append(NotReady(one.kind, one.name, one.reason))
        not_ready = list(dict.fromkeys(not_ready))
        for process in not_ready:
            monitor.notify(f"not ready: {process}")
        if not_ready and not force:
            raise BusyError(
                f"the cluster is not ready to refuse plain connections ({len(not_ready)} listed)",
                details={"not_ready": to_json(not_ready)},
                hint="run `copygate join` on each machine and restart its daemons; --force cuts "
                "them off",
            )
        if dry_run:
            return PlainAccess(tuple(state.allow_plain), False, tuple(not_ready))
        return self._set(networks, state, tuple(not_ready), monitor)

    @cancellation.operation
    def allow_plain(self, *, cancel: Event | None = None) -> PlainAccess:
        """Undoes `secure`: any plain connection has full access again."""
        monitor = Monitor(cancel=cancel)
        before = self._poll(sec.GetSecurityRequest(), lambda _: True, monitor)
        return self._set([ANY], before, (), monitor)

    def _set(
        self,
        lines: Sequence[str],
        before: sec.SecurityState,
        not_ready: tuple[NotReady, ...],
        monitor: Monitor,
    ) -> PlainAccess:
        self._state("SetPolicy", sec.SetPolicyRequest(allow_plain=lines))
        state = self._poll(sec.GetSecurityRequest(), lambda now: not now.pending, monitor)
        own = identity.find(self._session.identity)
        if own is not None and join.is_of(own, state.authority):
            with contextlib.suppress(OSError):  # the next command tries again
                own.set_allow_plain(state.allow_plain)
        changed = before.allow_plain != state.allow_plain
        return PlainAccess(tuple(state.allow_plain), changed, not_ready, tuple(state.pending))

    def _state(self, method: str, request: Message) -> sec.SecurityState:
        state = join.call(self._session, method, request, sec.SecurityState)
        if not state.authority:
            raise NotFoundError(
                "the cluster has no certificate authority",
                hint="run `copygate cluster init` on the machine of the MDS",
            )
        return state

    def _poll(
        self, request: Message, is_final: Callable[[sec.SecurityState], bool], monitor: Monitor
    ) -> sec.SecurityState:
        deadline = time.monotonic() + PATIENCE_S
        while not is_final(state := self._state("GetSecurity", request)):
            if time.monotonic() > deadline:
                break
            monitor.sleep(POLL_S)
        return state

    def _servers_not_ready(self, authority: bytes) -> Iterator[NotReady]:
        """The leader does not know the standbys, so each server of --mds is asked."""
        tls = join_client.tls_context(authority)
        for endpoint in join.endpoints_of(self._session.given_mds):
            try:
                wait(join_client.get_authority(endpoint, tls))
            except join_client.NotServingError:
                continue
            except CopygateError as error:
                yield NotReady("mds", str(endpoint), join_client.reason(error))


@dataclass(frozen=True, slots=True)
class _Provider:
    """Gives a directory a working identity, through the Unix socket of the MDS."""

    local: Session
    authority: bytes
    notice: NoticeCallback | None

    def __call__(
        self, target: Path, name: str, roles: Sequence[str], hosts: Iterable[str]
    ) -> LocalIdentity:
        present = join.present_identity(target, replace=True)
        if present is not None and join.is_of(present, self.authority):
            if roles[0] not in present.roles:
                raise ExistsError(
                    f"the directory has the identity {present.name}, without the role {roles[0]}",
                    context={"folder": target},
                    hint="name another directory",
                )
            with contextlib.suppress(AccessError):  # revoked: it is replaced
                return join.renew(self.local, present)
        try:
            token = Users(self.local).create(name, roles=roles).token
        except ExistsError as error:
            raise ExistsError(
                f"the user {name} exists, but {target} has no working identity for it",
                hint=f"choose another name, or run: copygate --mds {self.local.mds} "
                f"--identity none user rotate {name} --output {target}",
            ) from error
        text = token.token if token is not None else None
        return join.join(
            self.local, text or "", target=target, hosts=hosts, replace=True, notice=self.notice
        )


def _check_init(admin: str, name: str, admin_directory: Path, machine_directory: Path) -> None:
    if admin == name:
        raise InvalidArgumentError(
            f"the administrator and this machine are both named {name}",
            hint="choose another name with --admin or --name",
        )
    if admin_directory.resolve() == machine_directory.resolve():
        raise InvalidArgumentError(
            "the administrator and this machine need separate identity directories",
            context={"folder": admin_directory},
            hint="--identity names the administrator's, and --machine-identity the machine's",
        )


def _local_leader(session: Session) -> tuple[Endpoint, bytes]:
    """The Unix socket of the session's MDS on this machine, and the present authority."""
    given = join.endpoints_of(session.mds)
    named = [one for one in given if one.is_unix]
    problem = "no MDS of --mds runs on this machine, or this user cannot reach its socket"
    hint = "run the command as root on the machine of the leading MDS"
    for endpoint in named or [store.mds for store in run_folder.stores()]:
        try:
            found = wait(join_client.get_authority(endpoint, None))
        except UnavailableError as error:
            problem = join_client.reason(error)
            continue
        if named or _listens_at(map(parse_endpoint, found.addresses), given):
            return endpoint, found.certificate
        hint += f", or select this machine's MDS with --mds {endpoint}"
    raise UnavailableError(f"cannot use the Unix socket of the leading MDS: {problem}", hint=hint)


def _listens_at(addresses: Iterable[Endpoint], wanted: Iterable[Endpoint]) -> bool:
    """Whether a server of this machine with these addresses is one of the wanted servers."""

    def resolved(endpoints: Iterable[Endpoint]) -> Iterator[Endpoint]:
        for endpoint in endpoints:
            with contextlib.suppress(InvalidArgumentError):
                yield from () if endpoint.is_unix else resolve.resolve(endpoint)

    own = set(resolved(addresses))
    any_host = {one.port for one in own if one.is_wildcard}
    return any(
        one in own or (one.port in any_host and resolve.is_own(one.host))
        for one in resolved(wanted)
    )


def _networks(texts: Iterable[str]) -> list[str]:
    try:
        return list(dict.fromkeys(str(ipaddress.ip_network(text)) for text in listed(texts)))
    except ValueError as error:
        raise InvalidArgumentError(
            str(error), hint="write a network such as 10.0.0.0/24, or one IP address"
        ) from error
