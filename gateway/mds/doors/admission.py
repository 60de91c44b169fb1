# SPDX-License-Identifier: BSD-3-Clause
"""Who a caller is, and whether it may keep a connection. It lives as long as the server."""

import logging
import os
from dataclasses import dataclass
from pathlib import Path

from gateway.daemon.audit import AuditLog
from gateway.errors import ConfigError
from gateway.mds.security import logins, tokens
from gateway.mds.security.rules import ADMIN, CHUNKSERVERS, EVERYONE, READERS
from gateway.mds.security.users import User, Users
from gateway.mds.store.refusal import DeniedError, NotFitError, NotLeaderError
from gateway.proto.web_pb2 import LoginRecord
from gateway.rpc.service import Peer
from gateway.security import identity as identities
from gateway.security.identity import ANY, Identity, plain_roles

log = logging.getLogger(__name__)

DATA_PATH = "tcp"
"""Peer.transport on the baidu_std port."""


class NoAuthorityError(NotFitError):
    """This is not a denial, which clients take for a revocation and which fails their IO."""

    def __init__(self) -> None:
        super().__init__(
            "the metadata has no certificate authority; restore a backup, or start the MDS "
            "with --identity none"
        )


@dataclass(frozen=True, slots=True)
class Caller:
    roles: frozenset[str]
    user: User | None = None


_UNRESTRICTED = Caller(EVERYONE)


class Admission:
    """The acceptors' policy. ``named`` as MdsConfig.identity."""

    def __init__(self, named: str | None, audit: AuditLog) -> None:
        self._named = named or os.environ.get(identities.VARIABLE)
        self._audit = audit
        self._identity: Identity | None = None
        self._problem = ""
        self._users: Users | None = None
        self._is_locked = False

    def start(self, *, uses_tcp: bool, locked: bool) -> None:
        """With ``locked`` or a named identity, the server is not open even before it has been
        secured. Raises ConfigError if the identity exists and is unusable."""
        self._is_locked = locked or (uses_tcp and self._named not in (None, "", identities.NONE))
        if not uses_tcp and not self._named:
            self._named = identities.NONE
        self._identity = self._find(uses_tcp=uses_tcp)
        if self._identity is None and self._named not in (None, "", identities.NONE):
            refusal = "; TCP callers are refused until it has one" if uses_tcp else ""
            log.warning("%s has no identity for the role mds yet%s", self._named, refusal)

    def follow(self, users: Users | None, *, has_records: bool = False) -> None:
        """Uses the users of a term; None: this server does not lead. ``has_records``: the store has
        an authority, even if its record is damaged."""
        self._is_locked |= has_records or self._has_authority
        self._users = users

    def identity(self) -> Identity | None:
        """Looks for a first identity until there is one."""
        if self._identity is None:
            try:
                self._identity = self._find(uses_tcp=True)
            except ConfigError as error:
                if str(error) != self._problem:
                    log.error("%s", error)
                self._problem = str(error)
            if self._identity is not None:
                log.info("using the identity in %s", self._identity.directory)
        return self._identity

    @property
    def is_open(self) -> bool:
        """Neither the cluster nor this server has been secured."""
        return self._identity is None and not self._is_locked and not self._has_authority

    @property
    def allow_plain(self) -> tuple[str, ...]:
        if self._users is not None and self._users.initialised:
            return self._users.allow_plain
        if self._identity is not None:
            return self._identity.allow_plain()
        return () if self._is_locked else (ANY,)

    def caller(self, peer: Peer) -> Caller:
        """Raises DeniedError or NotFitError. The texts are short enough for the IO core to show."""
        if peer.login is not None:
            return self.of_login(peer.login)
        if not peer.ip:
            return _UNRESTRICTED
        if not peer.tls:
            return self._plain(peer)
        principal = peer.principal
        if principal is None:
            raise DeniedError("the caller presented no certificate; run `copygate join`")
        if self._users is None:
            return Caller(frozenset())  # it is only told which server leads
        if not self._users.initialised:
            if principal.roles & CHUNKSERVERS:
                return Caller(CHUNKSERVERS)  # `mds recover` needs their reports
            raise NoAuthorityError
        user = self._users.find(principal.credential_id)
        if user is None or user.name != principal.name:
            raise DeniedError(
                f"the identity of {principal.name} has been disabled, deleted or rotated"
            )
        return Caller(user.roles & principal.roles, user)

    def of_login(self, login: LoginRecord) -> Caller:
        """The present rights of the caller that created a login. Raises DeniedError."""
        if self._users is None:
            raise NotLeaderError(in_doubt=True)  # a denial would cancel the user's jobs
        if not login.credential_id and (login.user == tokens.LOCAL or ANY in self.allow_plain):
            return Caller(ADMIN)
        if (user := self._users.find(login.credential_id)) is None:
            raise DeniedError(logins.ENDED)
        return Caller(user.roles & READERS, user)

    def admits(self, peer: Peer) -> bool:
        try:
            self.caller(peer)
        except DeniedError, NotFitError:
            return False
        return True

    def refused(self, peer: Peer, reason: str) -> None:
        self._audit.refusal("Connect", reason, user=user_name(peer), address=str(peer))

    @property
    def _has_authority(self) -> bool:
        return self._users is not None and self._users.initialised

    def _plain(self, peer: Peer) -> Caller:
        lines = self.allow_plain
        if ANY in lines:
            return _UNRESTRICTED
        if peer.transport == DATA_PATH and (roles := plain_roles(lines, peer.ip)):
            return Caller(roles)
        if self._identity is None:
            raise DeniedError(
                "this metadata server refuses connections without TLS, but has no identity; run "
                "`copygate cluster init` or `copygate join` on its machine"
            )
        raise DeniedError(
            "the cluster refuses connections without TLS; get an identity with `copygate join`, "
            "or select one with --identity"
        )

    def _find(self, *, uses_tcp: bool) -> Identity | None:
        named = self._named
        if named and _is_empty(Path(named).expanduser()):
            return None  # `cluster init` or `join` may fill it later
        found = identities.find(named, "mds")
        if found is None or "mds" in found.roles:
            return found
        if named and uses_tcp:
            raise ConfigError(
                f"the identity of {found.name} lacks the role mds",
                context={"folder": found.directory},
                hint="join with a token for the role mds, or name another directory",
            )
        return None


def _is_empty(directory: Path) -> bool:
    """Whether it is known to have no identity. An unreadable directory is an error instead."""
    try:
        (directory / identities.PEM_FILE).lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def user_name(peer: Peer) -> str:
    """The caller's name in the audit log. No user can have a name in parentheses."""
    if peer.login is not None:
        return peer.login.user
    if peer.principal is not None:
        return peer.principal.name
    return "(local)" if not peer.ip else "(no certificate)" if peer.tls else "(plain)"
