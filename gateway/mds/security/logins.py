# SPDX-License-Identifier: BSD-3-Clause
"""The links, browser logins and tokens of the web interface. The store has only their digests."""

import hashlib
from collections.abc import Callable, Iterator

from gateway.mds.security import users
from gateway.mds.security.authority import invalid
from gateway.mds.store import Space, Transaction, get_record, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError, DeniedError
from gateway.proto.web_pb2 import LoginRecord
from gateway.units import format_period

BROWSER_S = 12 * 3600
LIFETIME_MAX_S = {"link": 86400, "browser": BROWSER_S, "token": 3650 * 86400, "job": 30 * 86400}
PER_USER_MAX = 100
"""Of each kind. A new one replaces the oldest, except for tokens."""
NAME_MAX = 64
ENDED = "the login is not valid: it was used, has expired or was revoked"
WRONG_PASSWORD = "the name or the password is wrong"  # noqa: S105 - a message
TOO_MANY_ATTEMPTS = "too many attempts with a password"


class PasswordError(DeniedError):
    """`user` is for the audit log only. It is empty unless the name has a password."""

    def __init__(self, detail: str, user: str) -> None:
        super().__init__(detail)
        self.user = user


def create(txn: Transaction, digest: bytes, login: LoginRecord) -> LoginRecord:
    """Stores a login and gives it its ID. Also removes the expired ones."""
    if len(digest) != hashlib.sha256().digest_size or txn.get(Space.LOGINS, digest) is not None:
        raise invalid("the login's digest is not a new SHA-256")
    limit_s = LIFETIME_MAX_S[login.kind]
    if not 0 < login.expires_s - login.created_s <= limit_s:
        raise invalid(f"a {login.kind} must expire within {format_period(limit_s)}")
    if len(login.name) > NAME_MAX or not login.name.isprintable():
        raise invalid(f"a token's name can have up to {NAME_MAX} printable characters")
    if login.credential_id:  # it may have been disabled during the call
        user = users.lookup(txn, login.user)
        if user is None or not users.is_active(user):
            raise DeniedError(ENDED)
    remove(txn, lambda other: other.expires_s <= login.created_s)
    alike = [one for _, one in scan(txn) if (one.user, one.kind) == (login.user, login.kind)]
    if len(alike) >= PER_USER_MAX:
        if login.kind == "token":
            raise ClusterRefusalError(
                "RESOURCE_EXHAUSTED", f"{login.user} has {PER_USER_MAX} tokens; revoke one first"
            )
        oldest = min(alike, key=lambda one: one.created_s)
        remove(txn, lambda other: other.id == oldest.id)
    login.id = digest[:8].hex()
    put_record(txn, Space.LOGINS, digest, login)
    return login


def find(txn: Transaction, secret: bytes, now_s: int, *, link: bool = False) -> LoginRecord:
    """Raises DeniedError. A link is good only for `redeem`."""
    login = get_record(txn, Space.LOGINS, hashlib.sha256(secret).digest(), LoginRecord)
    if login is None or login.expires_s <= now_s or (login.kind == "link") != link:
        raise DeniedError(ENDED)
    return login


def redeem(txn: Transaction, secret: bytes, digest: bytes, now_s: int) -> LoginRecord:
    """Replaces a link by a browser's login."""
    login = find(txn, secret, now_s, link=True)
    txn.delete(Space.LOGINS, hashlib.sha256(secret).digest())
    login.kind, login.created_s, login.expires_s = "browser", now_s, now_s + BROWSER_S
    return create(txn, digest, login)


def remove(txn: Transaction, matches: Callable[[LoginRecord], bool]) -> list[LoginRecord]:
    found = {key: login for key, login in scan(txn) if matches(login)}
    for key in found:
        txn.delete(Space.LOGINS, key)
    return list(found.values())


def remove_browsers(txn: Transaction, password: LoginRecord, keep: LoginRecord | None) -> None:
    """Ends the logins that a former password may have given, except that of the caller."""
    remove(
        txn,
        lambda login: (
            (login.kind, login.credential_id) == ("browser", password.credential_id)
            and (keep is None or login.id != keep.id)
        ),
    )


def remove_of(txn: Transaction, user: str) -> None:
    """Ends a user's logins and password, so that enabling the user again does not revive them."""
    remove(txn, lambda login: login.user == user)


def scan(txn: Transaction) -> Iterator[tuple[bytes, LoginRecord]]:
    """All records, without the hashes of passwords."""
    for key, value in txn.scan(Space.LOGINS, skip_damaged=True):
        login = parse(LoginRecord, value)
        login.ClearField("password")
        yield key, login
