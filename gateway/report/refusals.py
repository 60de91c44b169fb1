# SPDX-License-Identifier: BSD-3-Clause
"""Does not repeat what the mail server has refused, because that can lock the account."""

import contextlib
import json
from datetime import datetime
from email.headerregistry import Address
from pathlib import Path

from gateway.errors import AccessError, UnavailableError
from gateway.report.document import Document
from gateway.report.smtp import Smtp
from gateway.security.identity import replace_file

PAUSE_S = 1800
"""After a permanent refusal (5xx); see RFC 5321, 4.5.4.1."""
_LOGIN, _5XX = "login", range(500, 600)


class Refusals:
    """For one run. The file has those of earlier runs, which count until the settings change."""

    def __init__(self, path: Path, smtp: Smtp, now: datetime) -> None:
        self._path, self._smtp, self._now_s = path, smtp, now.timestamp()
        self._pauses: dict[str, tuple[float, str, str]] = {}
        """For the login or a recipient: the end of the pause, and the error's message and hint."""
        with contextlib.suppress(
            FileNotFoundError, AttributeError, KeyError, TypeError, ValueError
        ):
            stored = json.loads(path.read_bytes())[smtp.fingerprint]
            for key, (end_s, message, hint) in stored.items():
                if 0 < end_s - self._now_s <= PAUSE_S:
                    self._pauses[key] = end_s, message, hint

    def send(self, document: Document, recipient: Address) -> None:
        """As `Smtp.send`. During a pause, it raises the earlier error and does not connect."""
        for key, kind in (_LOGIN, AccessError), (recipient.addr_spec, UnavailableError):
            if key in self._pauses:
                end_s, message, hint = self._pauses[key]
                minutes = (end_s - self._now_s) / 60
                when = f"in {minutes:.0f} min, or when the settings change"
                raise kind(message, hint=f"{hint}; the next attempt is {when}")
        try:
            self._smtp.send(document, recipient)
        except (AccessError, UnavailableError) as error:
            is_login, is_permanent = isinstance(error, AccessError), error.context["reply"] in _5XX
            if is_login or is_permanent:
                pause = self._now_s + PAUSE_S * is_permanent, error.message, error.hint
                self._pauses[_LOGIN if is_login else recipient.addr_spec] = pause
                stored = {self._smtp.fingerprint: self._pauses}
                replace_file(self._path, json.dumps(stored).encode(), 0o600)
            raise
