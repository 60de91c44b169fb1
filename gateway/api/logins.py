# SPDX-License-Identifier: BSD-3-Clause
"""Login links, tokens and passwords for the web interface."""

import hashlib
import secrets
from dataclasses import dataclass, field
from datetime import UTC, datetime

from gateway.api.users import ScopeEntry
from gateway.base.results import OMIT_IF_NONE
from gateway.errors import InvalidArgumentError
from gateway.security import identity, scope
lazy from gateway.api.join import as_uint32
lazy from gateway.base.session import Session
lazy from gateway.proto import web_pb2 as web

LINK_S = 600
PREFIX = "cgw_"


@dataclass(frozen=True, slots=True)
class Login:
    """A secret that has the present roles and scope of the user who created it."""

    id: str
    kind: str
    """One of link, browser, token, job and password."""
    name: str
    user: str
    owner: str
    roles: tuple[str, ...]
    scope: tuple[ScopeEntry, ...]
    created: datetime
    expires: datetime
    secret: str | None = field(default=None, repr=False, metadata=OMIT_IF_NONE)
    """Known only when the login is created."""

    def may_see(self, path: str) -> bool:
        """Whether the user may read the metadata of a volume or directory."""
        is_scoped = {"client"}.issuperset(self.roles)
        return not is_scoped or scope.allows(self.scope, path, write=False, snapshot=False)

    def may_change(self, path: str | None = None) -> bool:
        """Whether the MDS lets the user change this volume, or without a path any volume."""
        if {"admin", "gateway"}.intersection(self.roles):
            return True
        if path is None:
            return any(entry.write for entry in self.scope)
        return scope.allows(self.scope, path, write=True)

    def link(self, url: str) -> str:
        """The secret is in the fragment, which reaches no log and no preview service."""
        return f"{url}/login#{self.secret}"


@dataclass(frozen=True, slots=True)
class Password:
    """The state of a user's password. The times are null while none is set."""

    name: str
    """To log in with. It is empty for a caller without an identity in a secured cluster."""
    created: datetime | None
    expires: datetime | None
    """Renewing the user's certificate extends this."""
    needs_current: bool
    """Whether this caller must give the current password to change or remove it."""


class Logins:
    """An administrator lists and revokes the logins of all users, and others only their own."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(self, kind: str, expires_s: int, name: str = "") -> Login:
        """Creates a "link" or "token" of the session's identity, or a "job" of its login."""
        if not name.isprintable():
            raise InvalidArgumentError("a token's name must be printable text")
        secret, digest = _new_secret()
        request = web.CreateLoginRequest(
            digest=digest,
            kind=kind,
            owner=self._session.owner,
            name=name,
            lifetime_s=as_uint32(expires_s),
            credential_id=self._credential_id(),
        )
        return _login(self._session.call(request), secret)

    def redeem(self, link: str) -> Login:
        """Exchanges the secret of a link for that of a browser. Raises AccessError."""
        secret, digest = _new_secret()
        return _login(self._session.call(web.RedeemLinkRequest(secret=link, digest=digest)), secret)

    def log_in(self, name: str, password: str, address: str) -> Login:
        """Exchanges a password for the secret of a browser at `address`. Raises AccessError."""
        secret, digest = _new_secret()
        request = web.LogInRequest(
            user=_text(name), password=_text(password), digest=digest, client_address=address
        )
        return _login(self._session.call(request), secret)

    def password(self) -> Password:
        """The state of the caller's password."""
        request = web.GetPasswordRequest(credential_id=self._credential_id())
        return _password(self._session.call(request))

    def set_password(self, password: str, current: str = "", address: str = "") -> Password:
        """Sets the caller's password. Replacing one logs out the user's other browsers.

        Only a login gives `current`, and the `address` of its browser.
        """
        request = web.SetPasswordRequest(
            credential_id=self._credential_id(),
            current=_text(current),
            client_address=address,
            password=_text(password),
            owner=self._session.owner,
        )
        return _password(self._session.call(request))

    def remove_password(self, current: str = "", address: str = "") -> Password:
        """Also logs out the user's other browsers. Raises NotFoundError."""
        request = web.RemovePasswordRequest(
            credential_id=self._credential_id(), current=_text(current), client_address=address
        )
        return _password(self._session.call(request))

    def current(self) -> Login:
        """The login of a session from `Session.acting_as`. Raises AccessError if it has ended."""
        return _login(self._session.call(web.GetLoginRequest()))

    def list(self) -> tuple[Login, ...]:
        """The valid logins, oldest first."""
        return tuple(map(_login, self._session.call(web.ListLoginsRequest()).logins))

    def revoke(self, login_id: str) -> Login:
        """Ends a login at once. Raises NotFoundError."""
        return _login(self._session.call(web.RevokeLoginRequest(id=login_id.lower())))

    def servers(self) -> tuple[str, ...]:
        """The URLs of the running web servers."""
        return tuple(self._session.call(web.WebServersRequest()).urls)

    def _credential_id(self) -> int | None:
        own = None if self._session.login else identity.find(self._session.identity)
        return own.credential_id if own else None


def _text(typed: str) -> str:
    """The error of protobuf for invalid Unicode would quote the text."""
    if any("\ud800" <= character <= "\udfff" for character in typed):
        raise InvalidArgumentError("the name or password is not valid Unicode text")
    return typed


def _password(response: web.PasswordResponse) -> Password:
    created, expires = (
        datetime.fromtimestamp(seconds, UTC) if seconds else None
        for seconds in (response.created_s, response.expires_s)
    )
    return Password(response.name, created, expires, response.needs_current)


def _new_secret() -> tuple[str, bytes]:
    secret = PREFIX + secrets.token_hex(24)
    return secret, hashlib.sha256(secret.encode()).digest()


def _login(response: web.LoginResponse, secret: str | None = None) -> Login:
    record = response.login
    return Login(
        id=record.id,
        kind=record.kind,
        name=record.name,
        user=record.user,
        owner=record.owner,
        roles=tuple(response.roles),
        scope=tuple(ScopeEntry(entry.path, entry.write) for entry in response.scope),
        created=datetime.fromtimestamp(record.created_s, UTC),
        expires=datetime.fromtimestamp(record.expires_s, UTC),
        secret=secret,
    )
