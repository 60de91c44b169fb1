# SPDX-License-Identifier: BSD-3-Clause
"""The certificate authority and the policy for plain connections, as records of the metadata."""

import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from gateway.mds.copysets.identity import cluster_uuid
from gateway.mds.security import users
from gateway.mds.store import Space, Transaction, get_record, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto import security_pb2 as sec
from gateway.security import certificates
from gateway.security.identity import ANY

KEY = b""
LIFETIME_S = 90 * 86400
LIFETIME_MIN_S = 3
LIFETIME_MAX_S = 10 * 365 * 86400
NETWORKS_MAX = 16


def invalid(detail: str) -> ClusterRefusalError:
    return ClusterRefusalError("INVALID_ARGUMENT", detail)


def lookup(txn: Transaction) -> sec.AuthorityRecord | None:
    return get_record(txn, Space.AUTHORITY, KEY, sec.AuthorityRecord)


def lookup_undamaged(txn: Transaction) -> sec.AuthorityRecord | None:
    """None also if the record is damaged, so that it can be replaced."""
    stored = [value for _, value in txn.scan(Space.AUTHORITY, skip_damaged=True)]
    return sec.AuthorityRecord.FromString(stored[0]) if stored else None


def get(txn: Transaction) -> sec.AuthorityRecord:
    """Refuses (NOT_FOUND) a cluster without an authority."""
    record = lookup(txn)
    if record is None:
        raise ClusterRefusalError(
            "NOT_FOUND",
            "the cluster has no certificate authority; run `copygate cluster init` on the machine "
            "of the MDS",
        )
    return record


def initialise(
    txn: Transaction, request: sec.InitAuthorityRequest, now_s: int, *, was_secured: bool
) -> bool:
    """Creates the authority unless there is one, and returns whether it did.

    Plain connections stay allowed if the cluster runs on them: it has chunkservers, and it never
    had an authority. `was_secured` tells of an authority that the metadata has lost.
    """
    if request.HasField("lifetime_s") and not (
        LIFETIME_MIN_S <= request.lifetime_s <= LIFETIME_MAX_S
    ):
        raise invalid(f"the certificate lifetime must be between {LIFETIME_MIN_S} s and 10 years")
    former = lookup_undamaged(txn) if request.replace else lookup(txn)
    if (
        former
        and request.HasField("if_certificate")
        and request.if_certificate != former.certificate
    ):
        raise ClusterRefusalError(
            "FAILED_PRECONDITION", "the authority has changed meanwhile; run the command again"
        )
    is_new = former is None or request.replace
    record = _create(txn, now_s) if former is None or request.replace else former
    if former is not None and is_new:
        record.lifetime_s = former.lifetime_s
        record.allow_plain[:] = former.allow_plain
    runs_plain = former is None and not was_secured and txn.count(Space.CHUNKSERVERS) > 0
    if runs_plain:
        record.allow_plain[:] = [ANY]
    record.lifetime_s = request.lifetime_s or record.lifetime_s
    put_record(txn, Space.AUTHORITY, KEY, record)
    return is_new


def _create(txn: Transaction, now_s: int) -> sec.AuthorityRecord:
    for space in (Space.USERS, Space.TOKENS, Space.LOGINS):
        for key, _ in list(txn.scan(space, skip_damaged=True)):
            txn.delete(space, key)
    created = certificates.Authority.create(cluster_uuid(txn), datetime.fromtimestamp(now_s, UTC))
    return sec.AuthorityRecord(
        certificate=created.certificate,
        key=created.key,
        ticket_key=secrets.token_bytes(32),
        lifetime_s=LIFETIME_S,
    )


def renew(txn: Transaction, now_s: int) -> sec.AuthorityRecord:
    """Extends the validity of the authority's certificate."""
    record = get(txn)
    present = certificates.Authority(record.certificate, record.key)
    record.first_certificate = record.first_certificate or record.certificate
    record.certificate = present.renewed(datetime.fromtimestamp(now_s, UTC)).certificate
    put_record(txn, Space.AUTHORITY, KEY, record)
    return record


def set_allow_plain(txn: Transaction, lines: Sequence[str]) -> None:
    """Each line is a network, or the only line is "any"."""
    record = get(txn)
    if len(lines) > NETWORKS_MAX:
        raise invalid(f"at most {NETWORKS_MAX} networks can be allowed")
    try:
        networks = [ANY] if list(lines) == [ANY] else map(str, map(ipaddress.ip_network, lines))
        record.allow_plain[:] = list(dict.fromkeys(networks))
    except ValueError as error:
        raise invalid(str(error)) from error
    put_record(txn, Space.AUTHORITY, KEY, record)


def certify(
    txn: Transaction, user: sec.UserRecord, signing_request: bytes, now_s: int
) -> sec.CertificateResponse:
    """Issues a certificate for the user's credential, and stores the user."""
    record = get(txn)
    if certificates.validity(record.certificate)[0].timestamp() > now_s:
        record = renew(txn, now_s)  # it was created while the clock was ahead
    subject = certificates.Subject(
        user.name, frozenset(user.roles), user.credential_id, tuple(user.hosts)
    )
    try:
        certificate = certificates.Authority(record.certificate, record.key).issue(
            subject,
            signing_request,
            datetime.fromtimestamp(now_s, UTC),
            timedelta(seconds=record.lifetime_s),
        )
    except ValueError as error:
        raise invalid(str(error)) from error
    user.issued_s, user.expires_s = now_s, now_s + record.lifetime_s
    users.put(txn, user)
    return sec.CertificateResponse(
        certificate=certificate, allow_plain=record.allow_plain, authority=record.certificate
    )
