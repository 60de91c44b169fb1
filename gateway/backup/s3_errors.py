# SPDX-License-Identifier: BSD-3-Clause
"""Classifies the errors of the object store library, and turns them into short messages.

The library has few exception classes. The HTTP status and the cause are only in its text.
"""

import enum
import html
import re
from http import HTTPStatus

from obstore.exceptions import (
    AlreadyExistsError,
    InvalidPathError,
    PermissionDeniedError,
    UnauthenticatedError,
)

from gateway.backup.store import ArchivedError, UnansweredError, full_error, missing_error
from gateway.errors import AccessError, CopygateError, NotFoundError

FULL = (
    *("no space left", "disk quota exceeded", "quotaexceeded", "storagefull", "507 insufficient"),
    "entitytoolarge",  # Swift's quotas: no object of ours is large
    "storage cap exceeded",  # Backblaze B2
)
"""How stores report that they are full, in lower case."""

# What the standard retry mode of Amazon's SDKs repeats, whatever the HTTP status is.
_THROTTLING_CODES = (
    *("SlowDown", "RequestLimitExceeded", "BandwidthLimitExceeded", "LimitExceededException"),
    *("TooManyRequestsException", "ProvisionedThroughputExceededException"),
    *("TransactionInProgressException", "PriorRequestNotComplete"),
)
"""And all with "Throttl" in their name."""
_TRANSIENT_CODES = (
    *("RequestTimeout", "RequestTimeoutException", "InternalError", "ServiceUnavailable"),
    # S3's own: the body was cut or changed on its way, or another request was in progress.
    *("IncompleteBody", "BadDigest", "XAmzContentSHA256Mismatch", "ConnectionClosedByRequester"),
    *("OperationAborted", "ConditionalRequestConflict"),
)

_ENDPOINT = "check --endpoint or AWS_ENDPOINT_URL"
_REGION = "check --region or AWS_REGION"
_CA = "set AWS_CA_BUNDLE to the certificate of the CA that signed it"
# A pattern in the library's text, the reason and the hint. The first match counts.
_PERMANENT = (
    ("NotValidForName", "the server's certificate is for another host name", _ENDPOINT),
    (
        r"InvalidCertificate\(\s*(Expired|NotValidYet)",
        "the server's certificate has expired or is not valid yet",
        "renew the certificate, or correct the clock of this machine",
    ),
    (
        "CaUsedAsEndEntity",
        "the server's certificate is a CA certificate",
        f"give the server a certificate with CA:FALSE, and {_CA}",
    ),
    ("InvalidCertificate", "the server's certificate is not trusted", _CA),
    ("InvalidContentType", "the server does not use TLS", "start the endpoint with http://"),
    ("redirect without LOCATION", "the bucket is in another region", _REGION),
    ("Invalid(List|DeleteObjects)Response|invalid .* response", "the reply is not S3", _ENDPOINT),
    ("Missing(Etag|LastModified|ContentLength)", "the reply is not S3", _ENDPOINT),
)
_TRANSIENT = (
    ("dns error", "the host name cannot be resolved", _ENDPOINT),
    ("ConnectionRefused", "the connection was refused", _ENDPOINT),
    ("(Network|Host)Unreachable", "the server is unreachable", _ENDPOINT),
    ("TimedOut|kind: Timeout", "the request timed out", "check the server and the network"),
    ("kind: Interrupted|IncompleteMessage", "the server closed the connection", _ENDPOINT),
    ("", "the request failed", "run the command again with --debug to see the cause"),
)
_HINTS = {
    "RequestTimeTooSkewed": "correct the clock of this machine",
    "AuthorizationHeaderMalformed": _REGION,
    "ExpiredToken": "renew the credentials",
    "InvalidToken": "renew the credentials",
    "TokenRefreshRequired": "renew the credentials",
}


class Fault(enum.Enum):
    """What an error means for the request."""

    TRANSIENT = enum.auto()
    THROTTLED = enum.auto()
    FULL = enum.auto()
    NOT_FOUND = enum.auto()
    """The object, the bucket, or S3 itself is not there."""
    EXISTS = enum.auto()
    """A conditional write has found an object."""
    LASTING = enum.auto()
    """Somebody must act: on the keys, the clock, a certificate, a policy or the address."""


def classify(error: Exception) -> Fault:
    """The one place that decides what an error of S3 means, for backups and file systems."""
    status, code = status_of(error), code_of(error)
    reply = str(error).partition("status code:")[2].lower()
    if status == 429 or code in _THROTTLING_CODES or "Throttl" in code:
        return Fault.THROTTLED
    if any(words in reply for words in FULL):
        return Fault.FULL
    if code in _TRANSIENT_CODES or status == 408 or (status or 0) >= 500:
        return Fault.LASTING if status == 501 else Fault.TRANSIENT
    if isinstance(error, FileNotFoundError):
        return Fault.NOT_FOUND
    if isinstance(error, AlreadyExistsError) and not (status == 409 and code):
        return Fault.EXISTS
    is_refused = status or code or isinstance(error, InvalidPathError) or _match(_PERMANENT, error)
    return Fault.LASTING if is_refused else Fault.TRANSIENT


def code_of(error: Exception) -> str:
    """S3's name for the error, or nothing if the reply has none."""
    return _element(str(error), "Code")


def status_of(error: Exception) -> int | None:
    """The HTTP status of the reply, or None if there was no reply."""
    found = re.search(r"status code: (\d{3})", str(error))
    return int(found[1]) if found else None


def is_transient(error: Exception) -> bool:
    """Whether the same request can succeed later."""
    return classify(error) in (Fault.TRANSIENT, Fault.THROTTLED)


def is_left_to_caller(error: Exception) -> bool:
    """Whether it is transient, but the library does not repeat the request: it reads no codes."""
    status = status_of(error)
    return status is not None and status < 500 and status not in (408, 429) and is_transient(error)


def is_timeout(error: Exception) -> bool:
    """Whether the client stopped waiting for the reply."""
    return status_of(error) is None and bool(re.search("TimedOut|kind: Timeout", str(error)))


def is_overtaken(error: Exception) -> bool:
    """Whether a write was answered without an ETag, as Swift does if a later one finished first."""
    return "MissingEtag" in str(error)


def translated(error: Exception, action: str, url: str, name: str) -> CopygateError:
    """The error to raise if `action` failed for the object `name` at the target `url`."""
    text, status = str(error), status_of(error)
    context = {"target": url, "object": name}
    code = code_of(error)
    if classify(error) is Fault.FULL:
        return full_error(context)
    if code == "NoSuchBucket":
        return NotFoundError("the bucket does not exist", context={"target": url})
    if code == "InvalidObjectState":
        return ArchivedError(
            "the object is in an archive storage class, and cannot be read (InvalidObjectState)",
            context=context,
            hint="restore the objects from the archive first, and exclude this prefix from the "
            "lifecycle rules that archive objects",
        )
    if isinstance(error, FileNotFoundError):
        return missing_error(context)
    if isinstance(error, InvalidPathError):
        key = re.search(r'Path "(.*?)"', text)
        reason = f"the key {key[1] if key else ''!r} is not a valid path"
        hint = "rename or delete that object"
    elif status is not None or code:
        reply = ": ".join(filter(None, (code, _element(text, "Message"))))
        reason, hint = reply or _describe(status), _HINTS.get(code, "")
        if code == "InvalidRequest" and "Content-MD5" in reply:
            hint = "a bucket with Object Lock needs AWS_CHECKSUM_ALGORITHM=SHA256"
    else:
        reason, hint = _match(_PERMANENT + _TRANSIENT, error) or ("", "")
    denied = isinstance(error, PermissionDeniedError | UnauthenticatedError)
    if denied or status in (401, 403) or code == "AccessDenied":
        return AccessError(
            f"the backup target denied permission to {action}: {reason}",
            context=context,
            hint=hint or "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
        )
    if "TokenRequest" in text or "/latest/api/token" in text:
        reason, hint = f"no instance credentials: {reason}", "attach a role to the instance"
    return UnansweredError(
        f"cannot {action} at the backup target: {reason}", context=context, hint=hint
    )


def _match(causes: tuple[tuple[str, str, str], ...], error: Exception) -> tuple[str, str] | None:
    return next(((why, hint) for words, why, hint in causes if re.search(words, str(error))), None)


def _element(text: str, tag: str) -> str:
    found = re.search(f"<{tag}>([^<]*)</{tag}>", text)
    return " ".join(html.unescape(found[1]).split())[:200].rstrip(".") if found else ""


def _describe(status: int | None) -> str:
    phrase = next((known.phrase for known in HTTPStatus if known == status), "")
    return f"HTTP status {status} {phrase}".rstrip()
