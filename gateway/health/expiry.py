# SPDX-License-Identifier: BSD-3-Clause
"""Warns about certificates whose renewal is overdue, and about an authority that expires."""

import contextlib
import shlex
import time
from collections.abc import Iterator
from datetime import UTC, datetime

from gateway.proto import cluster_pb2 as cl
from gateway.security import expiry
from gateway.security.identity import Identity

SHOWN = 5


def warnings(report: cl.ClusterStatusResponse, identity: Identity | None) -> list[str]:
    """`identity` is the caller's. Clients learn only of theirs."""
    told = report.certificates
    found = [*_authority(told, identity)]
    own = [*_own(identity)] if identity is not None else []
    others = [one for one in told.listed if not (own and identity and one.user == identity.name)]
    found += own
    found += (_user(one, told.now_s) for one in others[:SHOWN])
    if more := told.overdue - len(told.listed) + len(others[SHOWN:]):
        found.append(f"{more} more certificates were not renewed in time; see `copygate user list`")
    return found


def is_authority_ending(told: cl.CertificateReport) -> bool:
    """Whether it is time to renew the cluster's authority."""
    validity = expiry.Validity(told.authority.issued_s, told.authority.expires_s)
    return told.HasField("authority") and validity.is_ending(told.now_s)


def _authority(told: cl.CertificateReport, identity: Identity | None) -> Iterator[str]:
    remedy = "`copygate cluster renew-authority`"
    if is_authority_ending(told):
        when = _when(told.authority.expires_s, told.now_s)
        yield f"the certificate authority {when}, which ends all TLS connections; run {remedy}"
    elif identity is not None:
        with contextlib.suppress(ValueError):  # a TLS connection reports an unusable file
            copy, now_s = expiry.of_authority(identity.read().authority), time.time()
            if copy.is_ending(now_s):
                first = (
                    ""
                    if told.HasField("authority")
                    else f"have an administrator run {remedy}, then "
                )
                yield (
                    f"the authority's certificate in {identity.authority_file} "
                    f"{_when(copy.expires_s, now_s)}; {first}run `copygate user renew`"
                )


def _own(identity: Identity) -> Iterator[str]:
    validity, now_s = expiry.of_principal(identity.principal), time.time()
    if validity.is_overdue(now_s):
        remedy = "make the directory writable and run `copygate user renew`"
        if validity.expires_s < now_s:
            remedy = _rejoin(identity.name)
        yield (
            f"the certificate of {identity.name} in {identity.directory} "
            f"{_when(validity.expires_s, now_s)}; {remedy}"
        )


def _user(one: cl.CertificateStatus, now_s: int) -> str:
    remedy = "renewal is overdue: check the logs of its daemons, or run `copygate user renew` as it"
    if one.expires_s < now_s:
        remedy = f"{_rejoin(one.user)}, or delete the user"
    return f"the certificate of {one.user} {_when(one.expires_s, now_s)}; {remedy}"


def _rejoin(user: str) -> str:
    return f"run `copygate join` with a token from `copygate user rotate {shlex.quote(user)}`"


def _when(expires_s: int, now_s: float) -> str:
    verb = "expired" if expires_s < now_s else "expires"
    return f"{verb} on {datetime.fromtimestamp(expires_s, UTC):%Y-%m-%d %H:%M} UTC"
