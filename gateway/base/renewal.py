# SPDX-License-Identifier: BSD-3-Clause
"""Keeps an identity up to date: its certificate, its copy of the authority, and its allow-plain.

Several processes may do this for one directory. Each locks it only to write, never during a call,
so a process whose renewals fail does not hold up `copygate join`.
"""

import asyncio
import errno
import logging
import math
import os
import time
from collections.abc import Sequence
from datetime import UTC, datetime

from google.protobuf.message import Message

from gateway.client.security import SecurityClient
from gateway.errors import (
    BusyError,
    ConfigError,
    CopygateError,
    ProtocolError,
    UnavailableError,
    reason_of,
)
from gateway.proto import security_pb2 as sec
from gateway.security import certificates, directory
from gateway.security.identity import ANY, AUTHORITY_FILE, Identity, Material, replace_file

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
                await update(identity, client)
                warned_at = -math.inf
            except (CopygateError, OSError) as error:
                # The daemon itself reports an MDS that is down.
                matters = _is_overdue(identity) or not isinstance(error, UnavailableError)
                if matters and time.monotonic() - warned_at > WARNING_INTERVAL_S:
                    warned_at = time.monotonic()
                    _warn(identity, error)
            await asyncio.sleep(pause_s(identity))


async def renew_if_due(identity: Identity, address: str, *, quiet: bool = False) -> bool:
    """For commands. Calls the MDS only if `needs_update`. Returns whether it logged a warning."""
    if not needs_update(identity):
        return False
    try:
        async with SecurityClient(address, identity, TIMEOUT_S) as client:
            await update(identity, client)
    except (CopygateError, OSError) as error:
        if _is_overdue(identity) and not quiet:
            _warn(identity, error)
            return True
    return False


def needs_update(identity: Identity) -> bool:
    """Whether a renewal is due, the authority expires first, or the cluster was being secured."""
    material = identity.read()
    outlasts = material.principal.expires > material.authority_validity[1]
    return outlasts or _is_due(identity) or awaits_repair(identity) or ANY in identity.allow_plain()


def awaits_repair(identity: Identity) -> bool:
    """Whether the identity cannot connect now, for a reason that `update` can correct."""
    material = identity.read()
    return _is_premature(material) or not certificates.is_current(material.authority)


async def update(identity: Identity, client: SecurityClient) -> None:
    """Renews if that is due, and otherwise checks in. Raises CopygateError or OSError."""
    identity.read(fresh=True)
    if directory.is_read_only(identity.directory):  # its provider renews it
        if _is_overdue(identity):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
    elif _is_due(identity):
        await renew(identity, client)
        log.debug("the certificate of %s lasts until %s", identity.name, identity.principal.expires)
    else:
        await check_in(identity, client)


async def renew(identity: Identity, client: SecurityClient, wait_s: float = TIMEOUT_S) -> None:
    """Renews now. Raises CopygateError or OSError, and then leaves the certificate as it was."""
    if not os.access(identity.directory, os.W_OK):  # the MDS would record a renewal in vain
        raise OSError(errno.EACCES, os.strerror(errno.EACCES))
    present, key = await _with_current_authority(identity, client), certificates.new_key()
    request = certificates.signing_request(key)
    allow_plain: Sequence[str] | None = None
    if _is_premature(present):
        response = await _reissue(present, request, client)
    else:
        response = await _renew(present, request, client)
        allow_plain = response.allow_plain
    if not certificates.is_issued(response.certificate, key, present.authority):
        raise ProtocolError("the renewed certificate is not from this identity's authority")
    if not certificates.is_current(response.certificate) and (
        certificates.is_current(present.certificate) or _is_premature(present)
    ):
        raise ConfigError(
            "the renewed certificate is not valid by this machine's clock",
            hint="correct the clock of this machine or of the MDS",
        )
    own = response.certificate, key
    await store(identity, present, response.authority, allow_plain, own, wait_s=wait_s)
    if _is_premature(present):
        log.warning("replaced the certificate of %s, which was not valid yet", identity.name)


async def check_in(identity: Identity, client: SecurityClient) -> None:
    """Copies the authority and the setting for plain connections. Raises as `renew` does."""
    present = await _with_current_authority(identity, client)
    request = sec.CheckInRequest(credential_id=present.principal.credential_id)
    response = await client.call("CheckIn", request, sec.CheckInResponse)
    is_renewed = certificates.supersedes(response.authority, present.authority)
    if is_renewed or tuple(response.allow_plain) != identity.allow_plain():
        await store(identity, present, response.authority, response.allow_plain)


def pause_s(identity: Identity) -> float:
    """Short enough for many attempts between the renewal time and the expiry."""
    window = identity.principal.expires - certificates.renewal_time(identity.principal)
    return min(CHECK_IN_S, max(RETRY_S, window.total_seconds() / 20))


async def _renew(
    present: Material, request: bytes, client: SecurityClient
) -> sec.CertificateResponse:
    asked = sec.RenewRequest(credential_id=present.principal.credential_id, signing_request=request)
    return await client.call("Renew", asked, sec.CertificateResponse)


async def _reissue(
    present: Material, request: bytes, client: SecurityClient
) -> sec.CertificateResponse:
    proof = certificates.prove(present.key, request)
    asked = sec.ReissueRequest(
        certificate=present.certificate, signing_request=request, proof=proof
    )
    return await _call_plain(client, "Reissue", asked, sec.CertificateResponse)


async def _with_current_authority(identity: Identity, client: SecurityClient) -> Material:
    """The identity's files, after an attempt to replace an authority that is not valid now."""
    present = identity.read(fresh=True)
    if certificates.is_current(present.authority):
        return present
    asked = sec.GetAuthorityRequest()
    response = await _call_plain(client, "FetchAuthority", asked, sec.GetAuthorityResponse)
    if certificates.supersedes(response.certificate, present.authority):
        await store(identity, present, response.certificate, None)
    return identity.read()


async def _call_plain[M: Message](
    client: SecurityClient, method: str, request: Message, kind: type[M]
) -> M:
    """For an identity whose TLS handshakes fail. The messages hold no secret, and the caller uses
    only those parts of the reply that the authority has signed."""
    async with SecurityClient(client.address, None, TIMEOUT_S) as plain:
        return await plain.call(method, request, kind)


async def store(
    identity: Identity,
    asked_with: Material,
    authority: bytes,
    allow_plain: Sequence[str] | None,
    own: tuple[bytes, bytes] | None = None,
    *,
    wait_s: float = TIMEOUT_S,
) -> None:
    """Writes a reply, except where another process has renewed or joined since the request."""

    def write() -> None:
        with directory.locked(identity.directory):
            present = identity.read(fresh=True)
            if present.principal.credential_id != asked_with.principal.credential_id:
                return
            if certificates.supersedes(authority, present.authority):
                path = identity.directory / AUTHORITY_FILE
                replace_file(path, certificates.normalised(authority), 0o644)
            if own is not None and present.certificate == asked_with.certificate:
                directory.store_certificate(identity.directory, *own)
            if allow_plain is not None:
                identity.set_allow_plain(allow_plain)
            identity.read(fresh=True)

    deadline_s = time.monotonic() + wait_s
    while True:  # the thread must not wait, because it cannot be cancelled
        try:
            return await asyncio.to_thread(write)
        except BusyError:
            if time.monotonic() >= deadline_s:
                raise
        await asyncio.sleep(directory.LOCK_POLL_S)


def _is_premature(material: Material) -> bool:
    """Whether the certificate is not valid yet: a clock was ahead when the MDS issued it."""
    return datetime.now(UTC) < material.principal.valid_from


def _is_due(identity: Identity) -> bool:
    due = certificates.renewal_time(identity.principal)
    return datetime.now(UTC) >= due or _is_premature(identity.read())


def _is_overdue(identity: Identity) -> bool:
    """Whether half of the time for renewing has passed, or the identity cannot connect."""
    due = certificates.renewal_time(identity.principal)
    is_late = datetime.now(UTC) >= due + (identity.principal.expires - due) / 2
    return is_late or awaits_repair(identity)


def _warn(identity: Identity, error: Exception) -> None:
    log.warning(
        "cannot update the identity in %s, whose certificate is valid from %s until %s: %s",
        identity.directory,
        f"{identity.principal.valid_from:%Y-%m-%d %H:%M:%S}",
        f"{identity.principal.expires:%Y-%m-%d %H:%M:%S} UTC",
        reason_of(error),
    )
