# SPDX-License-Identifier: BSD-3-Clause
"""Authenticates a discovery session (RFC 7143, 12.1.3) with an account of any target of a portal.

No tgtd can do this: each knows only its own target's accounts, and the initiator names its account
only after the challenge. A tgtd continues the login at the operational stage.
"""

import base64
import hashlib
import hmac
import secrets
from collections.abc import Sequence

from gateway.iscsi.login_socket import AUTHENTICATION_FAILED, TO_OPERATIONAL, LoginSocket, Request
from gateway.iscsi.plan import Account, Wanted

MD5 = "5"
CHALLENGE_BYTES = 16
REQUESTS_MAX = 8


class RefusedError(Exception):
    """The initiator has been told. The message is the reason, for the log."""


async def authenticate(login: LoginSocket, first: Request, targets: Sequence[Wanted]) -> str | None:
    """Returns the user name, or None if the session needs no CHAP and `first` is still unread."""
    methods = first.keys.get("AuthMethod", "None") if first.is_security_stage else "None"
    offers_chap, offers_none = (name in methods.split(",") for name in ("CHAP", "None"))
    required = [one.discovery_chap for one in targets]
    # An initiator that also offers None may have the secret of another vendor's target.
    if not all(required) and (not offers_chap or (offers_none and not any(required))):
        return None
    if not any(one.accounts for one in targets):
        reason = "it requires authentication for discovery, but the export has no CHAP secret"
        raise _refuse(login, first, reason)
    if not offers_chap:
        raise _refuse(login, first, "it does not offer CHAP for discovery")
    login.respond(first, AuthMethod="CHAP")

    request = await login.peek()
    if MD5 not in request.keys.get("CHAP_A", "").split(","):
        reason = "it does not offer the CHAP algorithm MD5, the only one that is supported"
        raise _refuse(login, request, reason)
    number, challenge = secrets.randbelow(256), secrets.token_bytes(CHALLENGE_BYTES)
    login.respond(request, CHAP_A=MD5, CHAP_I=str(number), CHAP_C=f"0x{challenge.hex()}")

    request = await login.peek()
    try:
        keys = _verify(request.keys, number, challenge, targets)
    except KeyError, ValueError:
        raise _refuse(login, request, "its CHAP name or secret is wrong or missing") from None
    user = request.keys["CHAP_N"]
    while not request.transits and login.responses < REQUESTS_MAX:
        login.respond(request, 0, 0, **keys)  # the initiator checks the target's response first
        request, keys = await login.peek(), {}
    login.respond(request, TO_OPERATIONAL, 0, **keys)
    return user


def _refuse(login: LoginSocket, request: Request, reason: str) -> RefusedError:
    login.respond(request, status=AUTHENTICATION_FAILED)
    return RefusedError(reason)


def _verify(
    keys: dict[str, str], number: int, challenge: bytes, targets: Sequence[Wanted]
) -> dict[str, str]:
    """Returns the keys of the response. Targets can have one name with different secrets."""
    user, response = keys["CHAP_N"], _decode(keys["CHAP_R"])
    matches = [
        one
        for one in targets
        for account in one.accounts
        if account.user == user
        and hmac.compare_digest(_response(number, account, challenge), response)
    ]
    if not matches:
        raise ValueError("no account matches")
    if "CHAP_C" not in keys:
        return {}
    mutual = next((one.mutual for one in matches if one.mutual), None)
    theirs = _decode(keys["CHAP_C"])
    if mutual is None or theirs == challenge:
        raise ValueError("no mutual account, or a reflected challenge")
    text = keys["CHAP_I"]
    own = _response(int(text, 16 if text[:2].lower() == "0x" else 10), mutual, theirs)
    return {"CHAP_N": mutual.user, "CHAP_R": f"0x{own.hex()}"}


def _response(number: int, account: Account, challenge: bytes) -> bytes:
    text = bytes([number]) + account.secret.encode() + challenge
    return hashlib.md5(text, usedforsecurity=False).digest()


def _decode(value: str) -> bytes:
    prefix, digits = value[:2].lower(), value[2:]
    if prefix not in ("0x", "0b") or not digits:
        raise ValueError("not a binary value")
    if prefix == "0b":
        return base64.b64decode(digits)
    return bytes.fromhex("0" * (len(digits) % 2) + digits)
