# SPDX-License-Identifier: BSD-3-Clause
"""A client of the MDS's JoinService, for a machine that has no certificate yet.

It fetches the authority's certificate from an unverified server and compares it with the token's
fingerprints. It sends the token's secret only to a server that this authority has certified as an
MDS, or to a Unix socket.
"""

import asyncio
import contextlib
import errno
import ssl
from collections.abc import Sequence

from google.protobuf.message import Message

from gateway.errors import (
    AccessError,
    CopygateError,
    ExistsError,
    ForeignError,
    InvalidArgumentError,
    UnavailableError,
    UnsupportedError,
)
from gateway.proto import security_pb2 as sec
from gateway.rpc import frame
from gateway.rpc.client import BaiduClient, CallError
from gateway.rpc.endpoint import Endpoint
from gateway.security import certificates

ELECTION_S = 10.0
"""How long to keep asking while servers answer that they do not lead."""
PAUSE_S = 0.2
TIMEOUT_S = 5.0
_REFUSALS: dict[int, type[CopygateError]] = {
    frame.ERPCAUTH: AccessError,
    frame.EREQUEST: InvalidArgumentError,
    errno.EEXIST: ExistsError,
}


class NotServingError(UnavailableError):
    """The server was reached, but does not lead."""


async def get_authority(endpoint: Endpoint, tls: ssl.SSLContext | None) -> sec.GetAuthorityResponse:
    """Asks one server for its authority and its addresses."""
    request = sec.GetAuthorityRequest()
    return await _call(endpoint, tls, "GetAuthority", request, sec.GetAuthorityResponse)


async def join(
    endpoints: Sequence[Endpoint], pinned: bytes, request: sec.JoinRequest, pinned_key: bytes = b""
) -> tuple[bytes, sec.CertificateResponse]:
    """Returns the authority's certificate and the reply of the first server that leads."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + ELECTION_S
    while True:
        problems: dict[Endpoint, CopygateError] = {}
        for endpoint in endpoints:
            try:
                authority = await _pinned_authority(endpoint, pinned, pinned_key)
                tls = tls_context(authority)
                reply = await _call(endpoint, tls, "Join", request, sec.CertificateResponse)
            except (UnavailableError, ForeignError, UnsupportedError) as error:
                problems[endpoint] = error
            else:
                return authority, reply
        elects = any(isinstance(error, NotServingError) for error in problems.values())
        if not elects or loop.time() > deadline:
            raise _failure(problems)
        await asyncio.sleep(PAUSE_S)


def tls_context(authority: bytes | None) -> ssl.SSLContext:
    """Trusts only this authority. Without one, the server is not verified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    if authority is None:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority.decode("ascii"))
    return context


def reason(error: CopygateError) -> str:
    """Why a server could not be used, in a few words."""
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"its certificate was rejected: {cause.verify_message}"
    if isinstance(cause, ssl.SSLError | ConnectionResetError):
        return "it does not speak TLS, so it has no identity yet"
    return str(error.context.get("reason", error.message))


def is_pinned(authority: bytes, pinned: bytes, pinned_key: bytes) -> bool:
    """Whether this is a version of a token's authority. Earlier releases do not pin the key."""
    with contextlib.suppress(ValueError):
        has_key = certificates.key_fingerprint(authority) == pinned_key
        if has_key and certificates.is_signed_by(authority, authority):
            return True
        return certificates.fingerprint(authority) == pinned
    return False


async def _pinned_authority(endpoint: Endpoint, pinned: bytes, pinned_key: bytes) -> bytes:
    found = await get_authority(endpoint, tls_context(None))
    for known in (found.certificate, found.first_certificate):
        is_version = certificates.is_same_authority(found.certificate, known)
        if is_version and is_pinned(known, pinned, pinned_key):
            return certificates.normalised(found.certificate)
    raise ForeignError("its authority is not the one that issued the token")


async def _call[M: Message](
    endpoint: Endpoint, tls: ssl.SSLContext | None, method: str, request: Message, kind: type[M]
) -> M:
    service = f"{sec.DESCRIPTOR.package}.JoinService"
    try:
        async with BaiduClient(endpoint, body_max=1 << 20, tls=tls) as client:
            return (await client.call(service, method, request, kind, timeout_s=TIMEOUT_S))[0]
    except CallError as error:
        if error.code in (frame.ENOSERVICE, frame.ENOMETHOD):
            raise UnsupportedError(
                "the MDS is a CurveBS server or an older Copygate version",
                hint="upgrade all daemons before you secure the cluster",
            ) from error
        raise _REFUSALS.get(error.code, NotServingError)(error.text) from error


def _failure(problems: dict[Endpoint, CopygateError]) -> CopygateError:
    listed = "; ".join(f"{endpoint}: {reason(error)}" for endpoint, error in problems.items())
    if all(isinstance(error, ForeignError) for error in problems.values()):
        return ForeignError(
            f"the token is for another cluster ({listed})",
            hint="check --mds; if the authority was replaced, create a new token",
        )
    return UnavailableError(
        f"no metadata server accepts the request to join ({listed})",
        hint="list all metadata servers in --mds, and check this machine's clock; if the leading "
        "MDS has no identity yet, join on its machine first",
    )
