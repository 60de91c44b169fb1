# SPDX-License-Identifier: BSD-3-Clause
"""Reads PEM as editors and other tools save it. csrc/rpc/tls_identity.c accepts the same files."""

import base64
import binascii
import os
import re

from gateway.errors import ConfigError
from gateway.textfile import TEXT_MAX, read_bytes

CERTIFICATE = "CERTIFICATE"
KEY = "PRIVATE KEY"
REVOCATION_LIST = "X509 CRL"

_NOUNS = {
    CERTIFICATE: "certificate",
    KEY: "unencrypted private key",
    REVOCATION_LIST: "revocation list",
}
# PEM is ASCII. Dropping these bytes removes byte order marks and converts UTF-16 and UTF-32.
_IGNORED = bytes([0, *range(128, 256)])


def extract(raw: bytes, label: str) -> list[bytes]:
    """The blocks with this label, in standard form. Raises ValueError if there is none or one is
    damaged; its text continues a sentence that begins with the file's name."""
    text, noun = raw.translate(None, _IGNORED), _NOUNS[label]
    pattern = f"-----BEGIN ((?:EC |RSA |X509 )?{label})-----(?:([^-]+)-----END \\1-----)?"
    blocks = []
    for name, body in re.findall(pattern.encode(), text):
        try:
            data = base64.b64decode(b"".join(body.split()), validate=True)
        except binascii.Error:
            data = b""
        if not data:
            raise ValueError(f"contains an incomplete or damaged {noun}")
        encoded = base64.b64encode(data)
        lines = b"\n".join(encoded[start : start + 64] for start in range(0, len(encoded), 64))
        blocks.append(b"-----BEGIN %s-----\n%s\n-----END %s-----\n" % (name, lines, name))
    if not blocks:
        raise ValueError(f"contains no {noun} in PEM format")
    return blocks


def read(path: str | os.PathLike[str], label: str, what: str) -> bytes:
    """All blocks of a file that have this label. Raises ConfigError."""
    return from_file(read_bytes(path, what, TEXT_MAX), label, what, path)


def from_file(raw: bytes, label: str, what: str, path: str | os.PathLike[str]) -> bytes:
    """As `read`, for contents that have been read already."""
    try:
        return b"".join(extract(raw, label))
    except ValueError as error:
        raise ConfigError(f"cannot load {what}: it {error}", context={"file": path}) from None
