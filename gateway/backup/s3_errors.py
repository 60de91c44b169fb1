# SPDX-License-Identifier: BSD-3-Clause
"""Turns the errors of the object store library into short messages.

The library has few exception classes. The HTTP status and the cause are only in its text.
"""

from __future__ import annotations

import html
import re
from http import HTTPStatus

from obstore.exceptions import InvalidPathError, PermissionDeniedError, UnauthenticatedError

from gateway.backup.store import UnansweredError, full_error, missing_error
from gateway.errors import AccessError, CopygateError, NotFoundError

FULL = (
    *("no space left", "disk quota exceeded", "quotaexceeded", "storagefull", "507 insufficient"),
    "entitytoolarge",  # Swift's quotas: no object of ours is large
)
"""How stores report that they are full, in lower case."""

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
    "InvalidObjectState": "restore the objects from the archive storage class first",
}


def status_of(error: Exception) -> int | None:
    """The HTTP status of the reply, or None if there was no reply."""
    found = re.search(r"status code: (\d{3})", str(error))
    return int(found[1]) if found else None


def is_transient(error: Exception) -> bool:
    """Whether the same request can succeed later."""
    status = status_of(error)
    if status is None:
        return not isinstance(error, FileNotFoundError) and not _match(_PERMANENT, error)
    return status in (408, 429) or (status >= 500 and status not in (501, 507))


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
    code = _element(text, "Code")
    if any(words in text.partition("status code:")[2].lower() for words in FULL):
        return full_error(context)
    if code == "NoSuchBucket":
        return NotFoundError("the bucket does not exist", context={"target": url})
    if isinstance(error, FileNotFoundError):
        return missing_error(context)
    if isinstance(error, InvalidPathError):
        key = re.search(r'Path "(.*?)"', text)
        reason = f"the key {key[1] if key else ''!r} is not a valid path"
        hint = "rename or delete that object"
    elif status is not None or code:
        reply = ": ".join(filter(None, (code, _element(text, "Message"))))
        reason, hint = reply or _describe(status), _HINTS.get(code, "")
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
