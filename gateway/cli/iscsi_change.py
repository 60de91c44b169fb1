# SPDX-License-Identifier: BSD-3-Clause
"""Reads the CHAP options of `copygate iscsi export`."""

import codecs
import io
import logging
import stat
import sys
from pathlib import Path

from gateway.errors import InvalidArgumentError
lazy from gateway import textfile
lazy from gateway.iscsi import rules
lazy from gateway.iscsi.plan import Account

log = logging.getLogger("gateway.iscsi")


def read_secret(path: Path | None, option: str) -> bytes | None:
    """A secret from the first line of a file; '-' is the next line of standard input."""
    if path is None:
        return None
    what = f"the secret of {option}"
    if str(path) == "-":
        line = sys.stdin.buffer.readline(textfile.SECRET_MAX + 1)
        if line.startswith(codecs.BOM_UTF16_LE) and line.endswith(b"\n"):
            line += sys.stdin.buffer.read(1)  # the second byte of the line feed
        return textfile.read_secret(io.BytesIO(line), what).encode()
    secret = textfile.read_secret(path, what)
    if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        log.warning("%s: other users can access %s; restrict it with chmod 600", option, path)
    return secret.encode()


def account(user: str | None, path: Path | None, option: str) -> Account | None:
    """A CHAP account from its two options, which go together."""
    if (user is None) != (path is None):
        raise InvalidArgumentError(
            f"{option} and {option.replace('add-', '')}-secret-file must be given together",
            hint="put the secret (12 to 16 characters) in a file, not on the command line",
        )
    secret = read_secret(path, option)
    if user is None or secret is None:
        return None
    rules.check_user(user, option)
    return Account(user, rules.check_secret(secret, option).decode())
