# SPDX-License-Identifier: BSD-3-Clause
"""The TLS options of an NBD server or client, and the files that they name."""

import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from gateway.errors import ConfigError, InvalidArgumentError
from gateway.security import identity as identities
from gateway.security import pem
from gateway.textfile import TEXT_MAX, read_bytes, read_text
lazy from gateway.base.session import Session
lazy from gateway.nbd.gnutls import Credentials

Side = Literal["server", "client"]

KEY_BYTES_MIN = 16
KEY_BYTES_MAX = 512
USER_BYTES_MAX = 128
REVOKED_FILE = "ca-crl.pem"
_HEX = re.compile(r"(?:[0-9a-fA-F]{2})+")


@dataclass(frozen=True)
class Tls:
    """How one end of an NBD connection authenticates itself and its peer."""

    kind: Literal["cluster", "certificates", "psk"]
    path: str
    """Absolute: the identity directory, the certificate directory or the key file."""
    side: Side = "server"
    user: str | None = None
    """Which of the pre-shared keys a client presents. None: the only one."""

    @staticmethod
    def chosen(
        session: Session,
        cluster: bool,
        certificates: str | os.PathLike[str] | None,
        psk: str | os.PathLike[str] | None,
        *,
        side: Side = "server",
        user: str | None = None,
        prefix: str = "",
        plugin: str | None = None,
    ) -> Tls | None:
        """Checks the options --PREFIXtls, --PREFIXtls-certificates and --PREFIXtls-psk, and their
        files. Returns None if none is given. Raises InvalidArgumentError or ConfigError."""
        option = f"--{prefix}tls"
        given = cluster + (certificates is not None) + (psk is not None)
        if given > 1:
            raise InvalidArgumentError(
                f"give only one of {option}, {option}-certificates and {option}-psk"
            )
        if user is not None and psk is None:
            raise InvalidArgumentError(f"{option}-user requires {option}-psk")
        if not given:
            return None
        if plugin is not None:
            raise InvalidArgumentError(
                f"the {option} options apply only to the built-in NBD server",
                hint="remove --plugin, or run nbdkit with its own TLS options",
            )
        if psk is not None:
            tls = Tls("psk", str(Path(psk).absolute()), side, user)
        elif certificates is not None:
            tls = Tls("certificates", str(Path(certificates).absolute()), side)
        else:
            tls = Tls("cluster", _identity_directory(session, side, option), side)
        CredentialFiles(tls).load()
        return tls


def _identity_directory(session: Session, side: Side, option: str) -> str:
    identity = identities.find(session.identity, "gateway" if side == "server" else None)
    if identity is None:
        raise ConfigError(
            f"{option} requires a cluster identity, and there is none",
            hint=f"run `copygate join`, or use {option}-certificates or {option}-psk",
        )
    if side == "server" and "gateway" not in identity.roles:
        raise ConfigError(
            f"{option} requires an identity with the role gateway",
            context={"identity": identity.directory, "roles": ", ".join(sorted(identity.roles))},
            hint="join with a token for that role, and select the directory with --identity",
        )
    return str(identity.directory)


def read_keys(path: str) -> dict[str, bytes]:
    """Reads lines of USER:HEXKEY, as psktool writes them. Raises ConfigError."""
    keys: dict[str, bytes] = {}
    for number, raw in enumerate(read_text(path, "the key file").split("\n"), 1):
        line = raw.strip(" \t")
        if not line:
            continue
        try:
            user, key = _parse_key(line)
            if user in keys:
                raise ValueError("the user already has a key")
        except ValueError as error:
            raise ConfigError(
                f"invalid pre-shared key: {error}",
                context={"file": path, "line": number},
                hint='create a line with: echo "USER:$(openssl rand -hex 32)"',
            ) from None
        keys[user] = key
    return keys


def _parse_key(line: str) -> tuple[str, bytes]:
    """The errors do not quote the line, which is secret."""
    user, colon, digits = (part.strip(" \t") for part in line.partition(":"))
    if not colon or not user or not _HEX.fullmatch(digits):
        raise ValueError("the line is not USER:KEY with a key of hexadecimal digit pairs")
    if user.startswith("#"):  # psktool's form of a name that contains a colon
        try:
            user = bytes.fromhex(user[1:]).decode()
        except ValueError:
            raise ValueError("the file cannot contain comments; delete the line") from None
    if not user.isprintable() or not 0 < len(user.encode()) <= USER_BYTES_MAX:
        raise ValueError(f"the user's name must have 1 to {USER_BYTES_MAX} printable bytes")
    if not KEY_BYTES_MIN <= len(digits) // 2 <= KEY_BYTES_MAX:
        raise ValueError(f"the key must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX} bytes")
    return user, bytes.fromhex(digits)


class CredentialFiles:
    """Loads the credentials, and loads them again when their files have changed."""

    def __init__(self, tls: Tls) -> None:
        self.contents: dict[str, bytes] = {}
        """Of the last successful `load`: the keys by user, or the PEM texts."""
        self._tls = tls
        self._loaded: Credentials | None = None

    def load(self) -> Credentials:
        """Raises ConfigError."""
        is_psk = self._tls.kind == "psk"
        contents = self._keys() if is_psk else self._certificates()
        if self._loaded is None or contents != self.contents:
            try:
                self._loaded = (
                    Credentials.pre_shared(contents) if is_psk else Credentials.x509(**contents)
                )
            except ValueError as error:
                raise ConfigError(
                    f"cannot load the TLS credentials: {error}",
                    context={"path": self._tls.path, **self._culprit(str(error))},
                ) from None
            self.contents = contents
        return self._loaded

    def _culprit(self, failure: str) -> dict[str, str]:
        """The files that a message of csrc/frontends/nbd/tls.c is about."""
        side, is_cluster = self._tls.side, self._tls.kind == "cluster"
        files = {
            "authority": identities.AUTHORITY_FILE,
            "revocation": REVOKED_FILE,
            "private key": identities.PEM_FILE
            if is_cluster
            else f"{side}-cert.pem, {side}-key.pem",
        }
        return next(({"file": name} for word, name in files.items() if word in failure), {})

    def _keys(self) -> dict[str, bytes]:
        tls = self._tls
        keys = read_keys(tls.path)
        if tls.user is not None:
            if tls.user not in keys:
                raise ConfigError(
                    f"the key file has no user {tls.user}", context={"file": tls.path}
                )
            return {tls.user: keys[tls.user]}
        if tls.side == "client" and len(keys) > 1:
            raise ConfigError(
                "the key file has several users",
                context={"file": tls.path},
                hint="select one with --tls-user",
            )
        return keys

    def _certificates(self) -> dict[str, bytes]:
        directory, side = Path(self._tls.path), self._tls.side

        def read(name: str, label: str) -> bytes:
            return pem.read(directory / name, label, "a TLS file")

        authorities, revoked = read(identities.AUTHORITY_FILE, pem.CERTIFICATE), b""
        if self._tls.kind == "cluster":
            path = directory / identities.PEM_FILE
            raw = read_bytes(path, "a TLS file", TEXT_MAX)  # one read, because renewal replaces it
            certificate = pem.from_file(raw, pem.CERTIFICATE, "a TLS file", path)
            key = pem.from_file(raw, pem.KEY, "a TLS file", path)
        else:
            certificate = read(f"{side}-cert.pem", pem.CERTIFICATE)
            key = read(f"{side}-key.pem", pem.KEY)
            if os.path.lexists(directory / REVOKED_FILE):
                revoked = read(REVOKED_FILE, pem.REVOCATION_LIST)
            if side == "server":
                _refuse_cluster_certificate(certificate, directory)
        return {
            "authorities": authorities,
            "revoked": revoked,
            "certificate": certificate,
            "key": key,
        }


def _refuse_cluster_certificate(certificate: bytes, directory: Path) -> None:
    """As a certificate directory, an identity would admit every user of its cluster to all
    volumes, including disabled users."""
    try:
        identities.describe(certificate)
    except ValueError:
        return
    raise ConfigError(
        "the certificate directory holds a cluster identity",
        context={"directory": directory},
        hint="use --tls with --identity, which enforces the scope of each user",
    )
