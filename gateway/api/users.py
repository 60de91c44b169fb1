# SPDX-License-Identifier: BSD-3-Clause
"""The users of a secured cluster."""

import os
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

lazy from google.protobuf.message import Message

from gateway.api.join import TOKEN_LIFETIME_S, LocalIdentity, Token, TokenDraft
from gateway.base.results import OMIT_IF_NONE
from gateway.errors import ExistsError, InvalidArgumentError
from gateway.security import directory, identity
lazy from gateway.api import join
lazy from gateway.base.session import Session
lazy from gateway.proto import security_pb2 as sec
lazy from gateway.volumes.names import volume_path


@dataclass(frozen=True, slots=True)
class ScopeEntry:
    """Access to a volume and its snapshots, or to everything in a directory."""

    path: str
    write: bool


@dataclass(frozen=True, slots=True)
class UserInfo:
    name: str
    roles: tuple[str, ...]
    state: str
    """One of "active", "disabled", "expired", or "not joined" while its token has not been used."""
    scope: tuple[ScopeEntry, ...]
    hosts: tuple[str, ...]
    credential_id: str | None
    created: datetime
    expires: datetime | None
    """Of the user's newest certificate."""
    revoked_tokens: tuple[Token, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    """The tokens that were revoked with an administrator's identity, if there were any."""

    @classmethod
    def of(cls, record: sec.UserRecord) -> UserInfo:
        expires = datetime.fromtimestamp(record.expires_s, UTC) if record.credential_id else None
        if record.disabled:
            state = "disabled"
        elif expires is None:
            state = "not joined"
        else:
            state = "active" if expires > datetime.now(UTC) else "expired"
        return cls(
            name=record.name,
            roles=tuple(record.roles),
            state=state,
            scope=tuple(ScopeEntry(entry.path, entry.write) for entry in record.scope),
            hosts=tuple(record.hosts),
            credential_id=f"{record.credential_id:016x}" if record.credential_id else None,
            created=datetime.fromtimestamp(record.created_s, UTC),
            expires=expires,
        )


@dataclass(frozen=True, slots=True)
class Enrolment:
    """A user with either a token for `copygate join`, or an identity on this machine."""

    user: UserInfo
    token: Token | None
    identity: LocalIdentity | None


class Users:
    """Creates and changes users. `force` allows a change that locks out the last administrator."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        name: str,
        *,
        roles: Iterable[str] = ("client",),
        read: Iterable[str] = (),
        write: Iterable[str] = (),
        expires_s: int = TOKEN_LIFETIME_S,
        output: str | os.PathLike[str] | None = None,
    ) -> Enrolment:
        """Creates a user and its token. With `output`, creates the identity in that directory."""
        draft = TokenDraft(self._session, expires_s)
        target = _prepared(output, draft, None)
        request = sec.CreateUserRequest(
            name=_text(name), roles=_listed(roles), scope=_scope(read, write), token=draft.request
        )
        return self._enrol(self._call("CreateUser", request), draft, target)

    def list(self) -> tuple[UserInfo, ...]:
        """All users, by name."""
        return self._list(sec.ListUsersRequest())

    def get(self, name: str) -> UserInfo:
        """One user. Raises NotFoundError."""
        return self._list(sec.ListUsersRequest(name=_text(name)))[0]

    def change(
        self,
        name: str,
        *,
        read: Iterable[str] = (),
        write: Iterable[str] = (),
        remove: Iterable[str] = (),
        hosts: Iterable[str] = (),
    ) -> UserInfo:
        """Adds, changes or removes entries of a client's scope, or replaces a gateway's hosts."""
        request = sec.ChangeUserRequest(
            name=_text(name), grant=_scope(read, write), revoke=_paths(remove), hosts=_listed(hosts)
        )
        if not (request.grant or request.revoke or request.hosts):
            raise InvalidArgumentError(
                "nothing to change", hint="give --read, --write, --remove or --host"
            )
        if both := {entry.path for entry in request.grant}.intersection(request.revoke):
            raise InvalidArgumentError(f"{min(both)} is both granted and removed")
        return UserInfo.of(self._call("ChangeUser", request).user)

    def disable(self, name: str, *, force: bool = False) -> UserInfo:
        """Stops the user's identity from working, also on open connections.

        Like `delete` and `rotate`, this revokes the unused tokens of an administrator.
        """
        request = sec.ChangeUserRequest(name=_text(name), disabled=True, force=force)
        return _changed(self._call("ChangeUser", request))

    def enable(self, name: str) -> UserInfo:
        """Lets the identity of a disabled user work again."""
        request = sec.ChangeUserRequest(name=_text(name), disabled=False)
        return UserInfo.of(self._call("ChangeUser", request).user)

    def rotate(
        self,
        name: str,
        *,
        graceful: bool = False,
        force: bool = False,
        expires_s: int = TOKEN_LIFETIME_S,
        output: str | os.PathLike[str] | None = None,
    ) -> Enrolment:
        """Revokes the user's identity and returns a token for a new one.

        With `graceful` or `output`, the identity is revoked when the new one is created.
        """
        draft = TokenDraft(self._session, expires_s)
        target = _prepared(output, draft, name)
        request = sec.RotateUserRequest(
            name=_text(name), token=draft.request, graceful=graceful or bool(target), force=force
        )
        return self._enrol(self._call("RotateUser", request), draft, target)

    def delete(
        self, name: str, *, force: bool = False, if_created: datetime | None = None
    ) -> UserInfo:
        """Removes the user and its token. Its volumes stay.

        With `if_created`, raises NotFoundError if the name has passed to another user.
        """
        created_s = None if if_created is None else int(if_created.timestamp())
        request = sec.DeleteUserRequest(name=_text(name), force=force, created_s=created_s)
        return _changed(self._call("DeleteUser", request))

    def renew(self) -> LocalIdentity:
        """Renews the certificate of the connection's own identity now."""
        own = identity.find(self._session.identity)
        if own is None:
            raise InvalidArgumentError(
                "there is no identity to renew", hint="name its directory with --identity"
            )
        return join.renew(self._session, own)

    def _call(self, method: str, request: Message) -> sec.UserResponse:
        return join.call(self._session, method, request, sec.UserResponse)

    def _list(self, request: sec.ListUsersRequest) -> tuple[UserInfo, ...]:
        response = join.call(self._session, "ListUsers", request, sec.ListUsersResponse)
        return tuple(map(UserInfo.of, response.users))

    def _enrol(
        self, response: sec.UserResponse, draft: TokenDraft, target: Path | None
    ) -> Enrolment:
        token = draft.finish(response.token)
        if target is None:
            return Enrolment(_changed(response), token, None)
        created = join.join(self._session, token.token or "", target=target)
        # The caller's own identity may be the one that was just revoked, so it cannot ask again.
        response.user.credential_id = identity.Identity(target).credential_id
        response.user.expires_s = int(created.expires.timestamp())
        return Enrolment(_changed(response), None, created)


def _changed(response: sec.UserResponse) -> UserInfo:
    revoked = tuple(map(Token.of, response.revoked)) or None
    return replace(UserInfo.of(response.user), revoked_tokens=revoked)


def _prepared(
    output: str | os.PathLike[str] | None, draft: TokenDraft, replaced: str | None
) -> Path | None:
    """Checks the directory before anything changes in the cluster."""
    if output is None:
        return None
    target = Path(output).expanduser().absolute()
    directory.prepare(target)
    present = join.present_identity(target, replace=False)
    if present and (present.name != replaced or not join.is_of(present, draft.authority)):
        raise ExistsError(
            f"the directory already has another identity, {present.name}",
            context={"folder": target},
            hint="choose an empty directory",
        )
    return target


def _text(value: str) -> str:
    """Bytes of a command line that are not UTF-8 cannot be sent as they are."""
    return value.encode(errors="replace").decode()


def _listed(values: Iterable[str]) -> tuple[str, ...]:
    """A single string counts as one value, not as its characters."""
    return tuple(map(_text, [values] if isinstance(values, str) else values))


def _paths(names: Iterable[str]) -> tuple[str, ...]:
    listed = _listed(names)
    if "" in listed:  # as from an unset shell variable; it must not come to mean "/"
        raise InvalidArgumentError("a path is empty", hint="write / for all volumes")
    return tuple(dict.fromkeys(volume_path(name.rstrip("/")) for name in listed))


def _scope(read: Iterable[str], write: Iterable[str]) -> tuple[sec.ScopeEntry, ...]:
    access = dict.fromkeys(_paths(read), False) | dict.fromkeys(_paths(write), True)
    return tuple(sec.ScopeEntry(path=path, write=writable) for path, writable in access.items())
