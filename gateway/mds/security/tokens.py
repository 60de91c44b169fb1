# SPDX-License-Identifier: BSD-3-Clause
"""Join tokens. The store has only the SHA-256 of each token's secret."""

import hashlib
from collections.abc import Callable, Iterable, Iterator

from gateway.mds.security import users
from gateway.mds.security.authority import invalid
from gateway.mds.store import Space, Transaction, get_record, parse, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import security_pb2 as sec

LIFETIME_MAX_S = 30 * 86400
USES_MAX = 10_000
TOKENS_MAX = 10_000
LOCAL = "(local)"
"""The creator of a token that came through the Unix socket without an administrator's identity."""


def digest_of(secret: bytes) -> bytes:
    return hashlib.sha256(secret).digest()


def refused(detail: str) -> ClusterRefusalError:
    return ClusterRefusalError("UNAUTHENTICATED", detail)


def create(
    txn: Transaction,
    new: sec.NewToken,
    now_s: int,
    roles: Iterable[str],
    *,
    uses: int = 1,
    user: str | None = None,
) -> sec.TokenRecord:
    """Stores a token, in place of the user's former one. Also removes the expired tokens."""
    if len(new.digest) != hashlib.sha256().digest_size:
        raise invalid("the token's digest is not a SHA-256")
    if not 1 <= new.lifetime_s <= LIFETIME_MAX_S:
        raise invalid("a token must expire within 30 days")
    if not 1 <= uses <= USES_MAX:
        raise invalid(f"a token must have between 1 and {USES_MAX} uses")
    if new.creator not in (LOCAL, user):  # it may have been removed during the call
        creator = users.lookup(txn, new.creator)
        if creator is None or not users.is_active(creator):
            raise refused(f"the identity of {new.creator} has been disabled, deleted or rotated")
    remove(txn, lambda token: token.expires_s <= now_s or token.user == user)
    if txn.count(Space.TOKENS) >= TOKENS_MAX:
        raise ClusterRefusalError("RESOURCE_EXHAUSTED", f"the cluster has {TOKENS_MAX} tokens")
    record = sec.TokenRecord(
        id=new.digest[:6].hex(),
        roles=roles,
        user=user,
        uses_left=uses,
        expires_s=now_s + new.lifetime_s,
        creator=new.creator,
    )
    put_record(txn, Space.TOKENS, new.digest, record)
    return record


def find(txn: Transaction, digest: bytes, now_s: int) -> sec.TokenRecord:
    """Refuses (UNAUTHENTICATED) an unknown or expired token."""
    record = get_record(txn, Space.TOKENS, digest, sec.TokenRecord)
    if record is None:
        raise refused("the token is unknown: it has expired, or was revoked or replaced")
    if record.expires_s <= now_s:
        raise refused("the token has expired")
    return record


def use(txn: Transaction, digest: bytes, record: sec.TokenRecord) -> None:
    """Counts one use. The record stays until it expires, so that a lost reply can be repeated."""
    if record.uses_left == 0:
        raise refused("the token has already been used")
    record.uses_left -= 1
    put_record(txn, Space.TOKENS, digest, record)


def usable(txn: Transaction, now_s: int) -> list[sec.TokenRecord]:
    """The tokens with which a machine can still join, by expiry."""
    found = (token for _, token in _scan(txn) if token.uses_left and token.expires_s > now_s)
    return sorted(found, key=lambda token: token.expires_s)


def revoke(txn: Transaction, token_id: str) -> sec.TokenRecord:
    """Refuses (NOT_FOUND) an unknown ID."""
    removed = remove(txn, lambda token: token.id == token_id)
    if not removed:
        raise ClusterRefusalError(
            "NOT_FOUND", "there is no token with this ID; see `copygate cluster token --list`"
        )
    return removed[0]


def revoke_of(txn: Transaction, admin: sec.UserRecord, now_s: int) -> list[sec.TokenRecord]:
    """Removes the usable tokens with which an administrator could return: those that it created,
    and its own. A token from an earlier release names no creator, so it counts as one of them."""
    if "admin" not in admin.roles:
        return []

    def matches(token: sec.TokenRecord) -> bool:
        is_suspect = not token.creator and admin.expires_s > 0
        is_usable = token.uses_left > 0 and token.expires_s > now_s
        return is_usable and (is_suspect or admin.name in (token.creator, token.user))

    return remove(txn, matches)


def remove(txn: Transaction, matches: Callable[[sec.TokenRecord], bool]) -> list[sec.TokenRecord]:
    found = {key: token for key, token in _scan(txn) if matches(token)}
    for key in found:
        txn.delete(Space.TOKENS, key)
    return list(found.values())


def _scan(txn: Transaction) -> Iterator[tuple[bytes, sec.TokenRecord]]:
    for key, value in txn.scan(Space.TOKENS, skip_damaged=True):
        yield key, parse(sec.TokenRecord, value)
