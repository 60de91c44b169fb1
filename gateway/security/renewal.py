# SPDX-License-Identifier: BSD-3-Clause
"""Renews an identity's certificate, with a new key, and keeps its allow-plain up to date.

Several processes may do this for one directory. The one that holds the directory's lock renews.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import os
import time
from datetime import UTC, datetime

from gateway.client.security import SecurityClient
from gateway.errors import BusyError, CopygateError, ProtocolError, UnavailableError, reason_of
from gateway.proto import security_pb2 as sec
from gateway.security import certificates, directory
from gateway.security.identity import ANY, Identity

log = logging.getLogger(__name__)

CHECK_IN_S = 5.0
RETRY_S = 0.5
TIMEOUT_S = 3.0
WARNING_INTERVAL_S = 3600.0


async def keep_renewed(identity: Identity, address: str) -> None:
    """Runs until it is cancelled. `address` is the gRPC address of the MDS."""
    warned_at = -math.inf
    async with SecurityClient(address, identity, TIMEOUT_S) as client:
        while True:
            try:
                await _update(identity, client)
                warned_at = -math.inf
            except (CopygateError, OSError) as error:
                # The daemon itself reports an MDS that is down.
                matters = _is_overdue(identity) or not isinstance(error, UnavailableError)
                if matters and time.monotonic() - warned_at > WARNING_INTERVAL_S:
                    warned_at = time.monotonic()
                    _warn(identity, error)
            await asyncio.sleep(_pause_s(identity))


async def renew_if_due(identity: Identity, address: str) -> None:
    """For commands. Calls the MDS only if a renewal is due or the cluster was being secured."""
    if not _is_due(identity) and ANY not in identity.allow_plain():
        return
    try:
        async with SecurityClient(address, identity, TIMEOUT_S) as client:
            await _update(identity, client)
    except (CopygateError, OSError) as error:
        if _is_overdue(identity):
            _warn(identity, error)


async def renew(identity: Identity, client: SecurityClient) -> None:
    """Renews now. Raises CopygateError or OSError, and then leaves the certificate as it was."""
    with directory.locked(identity.directory):
        key, present = certificates.new_key(), identity.read(fresh=True)
        request = sec.RenewRequest(
            credential_id=present.principal.credential_id,
            signing_request=certificates.signing_request(key),
        )
        response = await client.call("Renew", request, sec.CertificateResponse)
        if not certificates.is_issued(response.certificate, key, present.authority):
            raise ProtocolError("the renewed certificate is not from this identity's authority")
        await asyncio.to_thread(
            directory.store_certificate, identity.directory, response.certificate, key
        )
        identity.set_allow_plain(response.allow_plain)
    identity.read(fresh=True)


async def check_in(identity: Identity, client: SecurityClient) -> None:
    """Copies the cluster's setting for plain connections. Raises CopygateError or OSError."""
    request = sec.CheckInRequest(credential_id=identity.credential_id)
    response = await client.call("CheckIn", request, sec.CheckInResponse)
    identity.set_allow_plain(response.allow_plain)


async def _update(identity: Identity, client: SecurityClient) -> None:
    identity.read(fresh=True)
    if directory.is_read_only(identity.directory):  # its provider renews it
        if _is_overdue(identity):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return
    if not _is_due(identity):
        await check_in(identity, client)
        return
    try:
        await renew(identity, client)
    except BusyError:
        return
    log.debug("renewed the certificate of %s until %s", identity.name, identity.principal.expires)


def _is_due(identity: Identity) -> bool:
    return datetime.now(UTC) >= certificates.renewal_time(identity.principal)


def _is_overdue(identity: Identity) -> bool:
    """Whether half of the time for renewing has passed."""
    due = certificates.renewal_time(identity.principal)
    return datetime.now(UTC) >= due + (identity.principal.expires - due) / 2


def _pause_s(identity: Identity) -> float:
    """Short enough for many attempts between the renewal time and the expiry."""
    window = identity.principal.expires - certificates.renewal_time(identity.principal)
    return min(CHECK_IN_S, max(RETRY_S, window.total_seconds() / 20))


def _warn(identity: Identity, error: Exception) -> None:
    log.warning(
        "cannot update the identity in %s, whose certificate is valid until %s: %s",
        identity.directory,
        f"{identity.principal.expires:%Y-%m-%d %H:%M:%S} UTC",
        reason_of(error),
    )
