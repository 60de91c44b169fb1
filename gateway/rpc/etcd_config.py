# SPDX-License-Identifier: BSD-3-Clause
"""The settings of an etcd client: member URLs, certificates, user and password."""

from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import grpc

from gateway import textfile
from gateway.errors import ConfigError, InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import pem

DEFAULT_PORT = 2379
_CREDENTIALS_HINT = "use --etcd-user NAME and --etcd-password-file FILE"


@dataclass(frozen=True, slots=True)
class Address:
    """A parsed client URL."""

    endpoint: Endpoint
    tls: bool


def parse_url(url: str) -> Address:
    """Parses "http://a:2379". The scheme and the port are optional. Raises ConfigError."""
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        port = DEFAULT_PORT if parts.port is None else parts.port
        if parts.scheme in ("http", "https") and parts.hostname and "@" not in url:
            endpoint = parse_endpoint(str(Endpoint(host=parts.hostname, port=port)))
            if not endpoint.is_unix:
                return Address(endpoint, parts.scheme == "https")
    except ValueError, InvalidArgumentError:
        pass
    raise ConfigError(
        "invalid etcd address",
        context={"--etcd": url},
        hint="use a URL such as http://a:2379, or http://[fd00::1]:2379 for IPv6",
    )


@dataclass(frozen=True, slots=True)
class EtcdConfig:
    """Where etcd's members are ("http://a:2379"), and how to authenticate. Raises ConfigError."""

    endpoints: tuple[str, ...]
    ca: Path | None = None
    """The authority that signed the members' certificates; None: one that the system trusts."""
    certificate: Path | None = None
    """The client certificate, if etcd requires one; and its key."""
    key: Path | None = None
    user: str | None = None
    password_file: Path | None = None
    """Read at each login, so that the password can change while the client runs."""
    discovery: bool = True
    """Also use the members that etcd lists and that ``endpoints`` lacks."""

    def __post_init__(self) -> None:
        # Before any URL is quoted: a comma in a password splits it over two of them.
        if any("@" in url for url in self.endpoints):
            raise ConfigError("--etcd must not contain a user or password", hint=_CREDENTIALS_HINT)
        if ":" in (self.user or ""):
            raise ConfigError("--etcd-user must not contain a password", hint=_CREDENTIALS_HINT)
        if bool(self.user) != (self.password_file is not None):
            raise ConfigError("--etcd-user and --etcd-password-file must be specified together")
        for url in self.endpoints:
            parse_url(url)

    def options(self) -> list[str]:
        """The options of `copygate mds` that connect in the same way."""
        given = {
            "--etcd": ",".join(self.endpoints),
            "--etcd-ca": self.ca,
            "--etcd-cert": self.certificate,
            "--etcd-key": self.key,
            "--etcd-user": self.user,
            "--etcd-password-file": self.password_file,
        }
        return [str(word) for pair in given.items() if pair[1] for word in pair]

    def password(self) -> str:
        """Reads the password file. Raises ConfigError."""
        assert self.password_file is not None  # noqa: S101 - there is a user
        return textfile.read_secret(self.password_file, "the password file for etcd")

    def tls_credentials(self) -> grpc.ChannelCredentials:
        """Reads the certificates. Raises ConfigError."""
        if (self.certificate is None) != (self.key is None):
            raise ConfigError("--etcd-cert and --etcd-key must be specified together")
        return grpc.ssl_channel_credentials(
            _read(self.ca, pem.CERTIFICATE, "--etcd-ca"),
            _read(self.key, pem.KEY, "--etcd-key"),
            _read(self.certificate, pem.CERTIFICATE, "--etcd-cert"),
        )


def _read(path: Path | None, label: str, option: str) -> bytes | None:
    return None if path is None else pem.read(path, label, f"the file of {option}")
