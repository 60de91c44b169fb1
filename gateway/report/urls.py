# SPDX-License-Identifier: BSD-3-Clause
"""Sends a document to a chat, a webhook or a phone, through a URL of the Apprise library.

Any part of a URL after its scheme can be a secret, so no message, log or record contains one.
"""

import hashlib
import logging
import os
import re
import ssl
from dataclasses import dataclass, field

lazy import apprise

from gateway.errors import ConfigError, UnavailableError
from gateway.report.document import Document, as_lines

URLS_MAX = 8
"""The names of all must fit into the record of failed services."""
TIMEOUT_S = 30
_LOGGERS = ("apprise", "urllib3", "requests_oauthlib", "oauthlib")


@dataclass(frozen=True, slots=True)
class AlertUrl:
    name: str
    """Its position and scheme, such as "URL 1 (workflows)"."""
    url: str = field(repr=False)

    @property
    def key(self) -> str:
        """Identifies it in the record of what was sent."""
        return f"URL {hashlib.sha256(self.url.encode()).hexdigest()[:16]}"

    def send(self, document: Document) -> None:
        """Returns when the service has accepted it. Raises ConfigError or UnavailableError."""
        if (service := apprise.Apprise.instantiate(self.url)) is None:
            raise ConfigError(
                f"Apprise does not accept {self.name}",
                hint="compare it with the service's page at https://appriseit.com/services/; a "
                "plain webhook is jsons://HOST/PATH, and a password must be percent-encoded",
            )
        result = apprise.Apprise(service).notify(
            as_lines(document),
            document.caption,
            notify_type=document.severity,
            body_format=apprise.NotifyFormat.TEXT,
            timeout=TIMEOUT_S,
        )
        if not result:
            codes = re.findall(r"error=(\d{3})\b", " ".join(one.message for one in result.logs()))
            reason = f"the service answered {codes[-1]}" if codes else "it was not delivered"
            raise UnavailableError(
                f"cannot send an alert to {self.name}: {reason}",
                hint="check the URL, and that this machine reaches the service and trusts its "
                "certificate",
            )


def parse_urls(text: str) -> list[AlertUrl]:
    """Reads one URL from each line that is not blank or a comment. Raises ConfigError."""
    lines = (line.strip() for line in text.splitlines())
    urls = dict.fromkeys(line for line in lines if line and not line.startswith("#"))
    if len(urls) > URLS_MAX:
        raise ConfigError(f"there are {len(urls)} URLs for alerts, and the limit is {URLS_MAX}")
    found = []
    for number, url in enumerate(urls, 1):
        if not (match := re.fullmatch(r"([a-zA-Z0-9]{1,16})://\S+", url)):
            raise ConfigError(
                f"URL {number} for alerts is not of the form SERVICE://...",
                hint="give each URL by itself, without quotation marks, and write a space as %20",
            )
        found.append(AlertUrl(f"URL {number} ({match[1]})", url))
    return found


def prepare_process() -> None:
    """Keeps the libraries from logging URLs, and makes them trust the system's authorities."""
    for name in _LOGGERS:
        logging.getLogger(name).propagate = False
    if authorities := ssl.get_default_verify_paths().cafile:
        os.environ.setdefault("REQUESTS_CA_BUNDLE", authorities)
