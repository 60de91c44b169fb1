# SPDX-License-Identifier: BSD-3-Clause
"""Reads the text files that users write: configuration, topology, passwords and secrets.

Such a file is UTF-8, or UTF-16 or UTF-32 as Windows tools write it, with or without a byte order
mark, and its lines can end in CRLF.
"""

import codecs
import os
import re
from typing import BinaryIO

from gateway.errors import ConfigError, InvalidArgumentError
from gateway.units import format_size

TEXT_MAX = 1 << 20
SECRET_MAX = 4096
PASSWORD_VARIABLE = "COPYGATE_ROOT_PASSWORD"  # noqa: S105 - the name of a variable
ENVIRONMENT_FILE = "COPYGATE_S3_ENV_FILE"
"""Names the file that the variables came from, so that a mount can read its keys again."""

# UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def decode(raw: bytes) -> str:
    """Returns the text with LF line ends. Raises ValueError if the bytes are not text."""
    encoding = next((name for mark, name in _MARKS if raw.startswith(mark)), None)
    if encoding is None and len(raw) >= 2 and (raw[0] == 0) != (raw[1] == 0):
        encoding = "utf-16-be" if raw[0] == 0 else "utf-16-le"
    text = raw.decode(encoding or "utf-8-sig")
    if "\0" in text:
        raise ValueError("the text contains a NUL character")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_bytes(source: str | os.PathLike[str] | BinaryIO, what: str, limit: int) -> bytes:
    """Reads a path or an open file of at most ``limit`` bytes. Raises ConfigError."""
    try:
        if isinstance(source, str | os.PathLike):
            with open(source, "rb") as file:  # noqa: PTH123 - also a str
                raw = file.read(limit + 1)
        else:
            raw = source.read(limit + 1)
    except OSError as error:
        message = f"cannot read {what}: {error.strerror}"
        raise ConfigError(message, context=_context(source)) from error
    if len(raw) > limit:
        raise ConfigError(f"{what} is larger than {format_size(limit)}", context=_context(source))
    return raw


def read_text(source: str | os.PathLike[str] | BinaryIO, what: str, limit: int = TEXT_MAX) -> str:
    """Reads and decodes a file, such as "the topology file". Raises ConfigError."""
    try:
        return decode(read_bytes(source, what, limit))
    except ValueError:
        # The cause is left out because it quotes the content, which can be a secret.
        raise ConfigError(
            f"{what} is not a text file",
            context=_context(source),
            hint="save it as UTF-8 or UTF-16",
        ) from None


def read_secret(source: str | os.PathLike[str] | BinaryIO, what: str) -> str:
    """Reads a password: the first line that is not blank, without spaces and tabs around it.

    Raises ConfigError if there is none. csrc/base/secret_file.c follows the same rules.
    """
    secret = read_text(source, what, SECRET_MAX).lstrip(" \t\n").partition("\n")[0].rstrip(" \t")
    if not secret:
        raise ConfigError(f"{what} is empty", context=_context(source))
    return secret


def read_environment(path: str) -> dict[str, str]:
    """Lines of NAME=VALUE, as in the environment files of systemd, also after `export`."""
    found = {}
    lines = read_text(path, "the environment file").splitlines()
    for number, line in enumerate(map(str.strip, lines), 1):
        if match := re.fullmatch(r"""(?:export\s+)?(\w+)\s*=\s*(["']?)([^\0]*)\2""", line):
            found[match[1]] = match[3]
        elif line and line[0] not in "#;":
            raise InvalidArgumentError(f"line {number} of {path} is not of the form NAME=VALUE")
    return found


def _context(source: object) -> dict[str, object]:
    return {"file": source if isinstance(source, str | os.PathLike) else "standard input"}
