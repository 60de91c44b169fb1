# SPDX-License-Identifier: BSD-3-Clause
"""The text form of a join token."""

import base64
import zlib

from gateway.errors import InvalidArgumentError, ProtocolError
from gateway.proto.security_pb2 import JoinToken
from gateway.rpc.service import decode_message

PREFIX = "cgjoin1."


def encode(token: JoinToken) -> str:
    body = token.SerializeToString()
    return PREFIX + base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def decode(text: str) -> JoinToken:
    """Ignores white space and a BOM. Raises InvalidArgumentError, which omits the token."""
    compact = "".join(text.replace("\ufeff", "").split())
    if not compact.startswith(PREFIX):
        raise InvalidArgumentError(
            f"this is not a join token: it does not begin with {PREFIX}",
            hint="get one from `copygate cluster token` or `copygate user create`",
        )
    try:
        raw = base64.urlsafe_b64decode(compact.removeprefix(PREFIX) + "==")
        if raw[-4:] != _checksum(raw[:-4]):
            raise ValueError("wrong checksum")
        return decode_message(JoinToken, raw[:-4])
    except ValueError, ProtocolError:
        raise InvalidArgumentError(
            "the join token is incomplete or mistyped", hint="copy the whole token again"
        ) from None


def _checksum(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(4, "big")
