# SPDX-License-Identifier: BSD-3-Clause
"""The options of the web server, and their checks."""

import re
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from gateway.errors import ConfigError
from gateway.rpc.endpoint import Endpoint, written

# A dataclass would resolve a lazy import.
if TYPE_CHECKING:
    from gateway.api.backup_schedule import BackupJob
    from gateway.api.backups import Backups

LISTEN = "127.0.0.1:6780"
READY = "serving the web interface at "
_URL = re.compile(
    r"(https?)://([\w.-]+|\[[0-9a-f]*:[0-9a-f:.]+\])(?::(\d{1,5}))?((?:/[\w~-][\w.:~-]*)*)/?",
    re.ASCII | re.IGNORECASE,
)


def parse_url(text: str) -> str:
    """Returns the URL as browsers write it, without a final slash. Raises ConfigError."""
    found = _URL.fullmatch(text)
    try:
        urlsplit(text)  # it checks an IPv6 address
    except ValueError:
        found = None
    if found is None or not 0 < int(found[3] or 1) < 65536:
        raise ConfigError(
            f"--url is not valid: '{text}'", hint="write it as https://HOST[:PORT][/PREFIX]"
        )
    scheme, port = found[1].lower(), int(found[3] or 0)
    is_default = port in (0, 443 if scheme == "https" else 80)
    return f"{scheme}://{found[2].lower()}{'' if is_default else f':{port}'}{found[4]}"


@dataclass(frozen=True, kw_only=True)
class Settings:
    """Raises ConfigError for a combination that would expose logins."""

    listen: Endpoint
    given_url: str | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    behind_proxy: bool = False
    nbd_uri: str | None = None
    run_dir: Path | None = None
    backups: Backups | None = None
    backup_job: BackupJob | None = None
    backup_max_age_s: int = 0
    cluster_name: str | None = None

    def __post_init__(self) -> None:
        if self.listen.is_unix:
            raise ConfigError("--listen must be HOST:PORT")
        if self.tls_key and not self.tls_cert:
            raise ConfigError("--tls-key requires --tls-cert")
        if self.nbd_uri and "/NAME" not in self.nbd_uri:
            raise ConfigError("--nbd-uri must have /NAME in place of the volume")
        if self.behind_proxy and not self.given_url:
            raise ConfigError("--behind-proxy requires --url, the address that browsers use")
        if not (self.listen.is_local or self.tls_cert or self.behind_proxy):
            raise ConfigError(
                f"{self.listen} can be reached from other machines, and needs HTTPS",
                hint="use --tls-cert and --tls-key, or --behind-proxy if a proxy provides HTTPS",
            )
        if self.given_url and self.is_https != bool(self.tls_cert) and not self.behind_proxy:
            raise ConfigError("--url must begin with https:// with --tls-cert, and else http://")

    @property
    def url(self) -> str:
        """The address that browsers use."""
        host = socket.gethostname() if self.listen.is_wildcard else self.listen.host
        scheme = "https" if self.tls_cert else "http"
        return parse_url(self.given_url or f"{scheme}://{written(host, self.listen.port)}")

    @property
    def is_https(self) -> bool:
        return self.url.startswith("https:")

    @property
    def prefix(self) -> str:
        return urlsplit(self.url).path
