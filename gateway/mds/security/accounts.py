# SPDX-License-Identifier: BSD-3-Clause
"""The transactions that create, change and remove users, and that let them join."""

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from gateway.mds.security import authority, logins, tokens, users
from gateway.mds.security.authority import invalid
from gateway.mds.store import Space, Transaction
from gateway.mds.store.refusal import ClusterRefusalError, RefusalError
from gateway.mds.volumes import rules
from gateway.proto import security_pb2 as sec
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.security import certificates, scope
from gateway.security.identity import ROLES, describe

USERS_MAX = 10_000
SCOPE_MAX = 256
HOSTS_MAX = 32

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")


def create_token(txn: Transaction, request: sec.CreateTokenRequest, now_s: int) -> sec.TokenRecord:
    """A token that creates a user with each use."""
    authority.get(txn)
    roles = _roles(request.roles)
    if "client" in roles:
        raise invalid("a client needs a scope; create it with `copygate user create`")
    return tokens.create(txn, request.token, now_s, roles, uses=request.uses)


def create(txn: Transaction, request: sec.CreateUserRequest, now_s: int) -> sec.UserResponse:
    """A user without a credential, and its token. Until the user joins, this can be repeated."""
    authority.get(txn)
    user = sec.UserRecord(name=request.name, roles=_roles(request.roles), created_s=now_s)
    _change_scope(user, request.scope, ())
    former = users.lookup(txn, request.name)
    if former is None:
        _check_new(txn, request.name)
    elif former.expires_s or (former.roles, former.scope) != (user.roles, user.scope):
        raise ClusterRefusalError(
            "ALREADY_EXISTS",
            f"the user {user.name} already exists; change it with `copygate user set`, or give it "
            "a new identity with `copygate user rotate`",
        )
    else:
        user = former
    users.put(txn, user)
    token = tokens.create(txn, request.token, now_s, user.roles, user=user.name)
    return sec.UserResponse(user=shown(user), token=token)


def change(txn: Transaction, request: sec.ChangeUserRequest, now_s: int) -> sec.UserResponse:
    user = users.get(txn, request.name)
    if request.disabled and not request.force:
        _keep_administrator(txn, user, now_s)
    if request.HasField("disabled"):
        user.disabled = request.disabled
    if request.disabled:
        logins.remove_of(txn, user.name)
    _change_scope(user, request.grant, request.revoke)
    if request.hosts:
        if "gateway" not in user.roles:
            raise invalid(f"only a gateway has host names, and {user.name} is not a gateway")
        user.hosts[:] = _hosts(request.hosts)
    users.put(txn, user)
    revoked = tokens.revoke_of(txn, user, now_s) if request.disabled else ()
    return sec.UserResponse(user=shown(user), revoked=revoked)


def rotate(txn: Transaction, request: sec.RotateUserRequest, now_s: int) -> sec.UserResponse:
    """A token for a new credential. The present one ends now, or when the token is used."""
    user = users.get(txn, request.name)
    revoked = []
    if not request.graceful:
        if not request.force:
            _keep_administrator(txn, user, now_s, "use --graceful, ")
        user.ClearField("credential_id")
        user.ClearField("joined_with")
        users.put(txn, user)
        revoked = tokens.revoke_of(txn, user, now_s)
    token = tokens.create(txn, request.token, now_s, user.roles, user=user.name)
    return sec.UserResponse(user=shown(user), token=token, revoked=revoked)


def delete(txn: Transaction, request: sec.DeleteUserRequest, now_s: int) -> sec.UserResponse:
    user = users.get(txn, request.name)
    if request.HasField("created_s") and request.created_s != user.created_s:
        raise ClusterRefusalError("NOT_FOUND", f"{user.name} was replaced by another user")
    if not request.force:
        _keep_administrator(txn, user, now_s)
    txn.delete(Space.USERS, user.name.encode())
    logins.remove_of(txn, user.name)
    revoked = tokens.revoke_of(txn, user, now_s)
    tokens.remove(txn, lambda token: token.user == user.name)
    return sec.UserResponse(user=shown(user), revoked=revoked)


def join(txn: Transaction, request: sec.JoinRequest, now_s: int) -> sec.CertificateResponse:
    """Exchanges a token for a new credential. A refusal does not count as a use."""
    digest = tokens.digest_of(request.secret)
    token = tokens.find(txn, digest, now_s)
    try:
        proof = hashlib.sha256(digest + certificates.key_digest(request.signing_request)).digest()
    except ValueError as error:
        raise invalid(str(error)) from error
    user = users.lookup(txn, request.name)
    if user is not None and users.is_active(user) and hmac.compare_digest(user.joined_with, proof):
        return authority.certify(txn, user, request.signing_request, now_s)  # the reply was lost
    tokens.use(txn, digest, token)
    if token.user:
        if user is None or user.name != token.user:
            raise tokens.refused(f"the token is for the user {token.user}")
        if user.disabled:
            raise tokens.refused(f"the user {user.name} is disabled")
    elif user is not None:
        raise ClusterRefusalError(
            "ALREADY_EXISTS",
            f"the user {user.name} already exists; choose another name with --name, or get a "
            f"token from `copygate user rotate {user.name}`",
        )
    else:
        _check_new(txn, request.name)
        user = sec.UserRecord(name=request.name, roles=token.roles, created_s=now_s)
    if "gateway" in user.roles:
        user.hosts[:] = _hosts(request.hosts, user.hosts)
    user.credential_id = 1 + secrets.randbelow((1 << 64) - 1)
    user.joined_with = proof
    logins.remove_of(txn, user.name)
    return authority.certify(txn, user, request.signing_request, now_s)


def renew(
    txn: Transaction, name: str, request: sec.RenewRequest, now_s: int
) -> sec.CertificateResponse:
    """Certifies a new key for the same credential."""
    user = users.lookup(txn, name)
    if user is None or not users.is_active(user) or user.credential_id != request.credential_id:
        raise unknown_credential()
    return authority.certify(txn, user, request.signing_request, now_s)


def reissue(txn: Transaction, request: sec.ReissueRequest, now_s: int) -> sec.CertificateResponse:
    """Renews a certificate that is not valid yet. Its holder cannot use it in a handshake, so the
    request proves the possession of its key."""
    certificate, signing_request = request.certificate, request.signing_request
    try:
        is_ours = certificates.is_signed_by(certificate, authority.get(txn).certificate)
        if not is_ours or not certificates.is_proven(certificate, signing_request, request.proof):
            raise unknown_credential()
        holder = describe(certificate)
    except ValueError as error:
        raise invalid(str(error)) from error
    if holder.valid_from <= datetime.fromtimestamp(now_s, UTC):
        raise tokens.refused(
            "by the clock of the MDS, the certificate has already become valid; check the clocks"
        )
    asked = sec.RenewRequest(credential_id=holder.credential_id, signing_request=signing_request)
    return renew(txn, holder.name, asked, now_s)


def unknown_credential() -> ClusterRefusalError:
    return tokens.refused("the identity was disabled, rotated or deleted, or is of another cluster")


def shown(user: sec.UserRecord) -> sec.UserRecord:
    """The record as responses have it."""
    copy = sec.UserRecord()
    copy.CopyFrom(user)
    copy.ClearField("joined_with")
    return copy


def _keep_administrator(
    txn: Transaction, user: sec.UserRecord, now_s: int, alternative: str = ""
) -> None:
    """An administrator who has not joined, or whose certificate has expired, is no substitute."""
    if "admin" not in user.roles or not users.is_active(user):
        return
    others = (one for one in users.scan(txn) if one.name != user.name and "admin" in one.roles)
    if not any(users.is_active(one) and one.expires_s > now_s for one in others):
        raise ClusterRefusalError(
            "FAILED_PRECONDITION",
            f"{user.name} is the last administrator with a working identity; {alternative}add "
            "another administrator first, or use --force to leave only the MDS's unix socket",
        )


def _check_new(txn: Transaction, name: str) -> None:
    if not _NAME.fullmatch(name):
        raise invalid(
            f"{name[:80]!r} is not a valid user name: use up to 64 letters, digits and ._@-, "
            "beginning with a letter or digit"
        )
    if txn.count(Space.USERS) >= USERS_MAX:
        raise ClusterRefusalError("RESOURCE_EXHAUSTED", f"the cluster has {USERS_MAX} users")


def _roles(roles: Sequence[str]) -> list[str]:
    if not roles or not set(roles) <= set(ROLES):
        raise invalid(f"give one or more of these roles: {', '.join(ROLES)}")
    if "client" in roles and len(set(roles)) > 1:
        raise invalid("the role client cannot be combined with another role")
    return [role for role in ROLES if role in roles]


def _hosts(hosts: Sequence[str], former: Sequence[str] = ()) -> list[str]:
    """The given hosts, then as many former ones as fit."""
    if len(hosts) > HOSTS_MAX:
        raise invalid(f"a gateway can have at most {HOSTS_MAX} host names and addresses")
    try:
        return list(dict.fromkeys(map(certificates.check_host, (*hosts, *former))))[:HOSTS_MAX]
    except ValueError as error:
        raise invalid(str(error)) from error


def _change_scope(
    user: sec.UserRecord, grant: Sequence[sec.ScopeEntry], revoke: Iterable[str]
) -> None:
    """Raises the scope version, which voids the user's tickets, only if access is taken away."""
    if grant and "client" not in user.roles:
        raise invalid("only a user with the role client has a scope")
    before = {entry.path: entry.write for entry in user.scope}
    after = dict(before)
    for path in dict.fromkeys(revoke):
        if after.pop(path, None) is None:
            raise ClusterRefusalError(
                "NOT_FOUND",
                f"{path[:80]!r} is not an entry of the scope; see `copygate user show {user.name}`",
            )
    if len({entry.path for entry in grant}) < len(grant):
        raise invalid("a path is given more than once")
    after.update((_check_path(entry.path), entry.write) for entry in grant)
    if len(after) > SCOPE_MAX:
        raise invalid(f"a scope can have at most {SCOPE_MAX} entries; use a directory")
    entries = [sec.ScopeEntry(path=path, write=write) for path, write in sorted(after.items())]
    _check_read_only(entries)
    if any(path not in after or after[path] < write for path, write in before.items()):
        user.scope_version += 1
    del user.scope[:]
    user.scope.extend(entries)


def _check_read_only(entries: Sequence[sec.ScopeEntry]) -> None:
    """Entries only add access, so a read-only entry below a writable one would mislead."""
    writable = [entry for entry in entries if entry.write]
    for entry in entries:
        if not entry.write and scope.allows(writable, entry.path, write=True):
            raise invalid(f"{entry.path} cannot be read-only inside a writable directory")


def _check_path(path: str) -> str:
    try:
        names = rules.split_path(path)
    except RefusalError as refusal:
        raise invalid(refusal.detail) from refusal
    if rules.SNAPSHOT_MARK in path:
        raise invalid(f"{path} names a snapshot; give its volume, which includes the snapshots")
    if names[:1] == (RECYCLE_BIN,):
        raise invalid("the recycle bin cannot be in a scope")
    return path
