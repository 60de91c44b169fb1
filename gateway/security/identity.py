# SPDX-License-Identifier: BSD-3-Clause
"""Finds and reads an identity directory. See docs/internals/security.md.

Every command imports this module, so it imports cryptography only to parse a certificate.
"""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import os
import re
import tempfile
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from gateway.errors import ConfigError, reason_of

log = logging.getLogger(__name__)

ROLES = ("admin", "monitor", "mds", "chunkserver", "gateway", "client")
SERVER_ROLES = ("mds", "chunkserver", "gateway")
DOMAIN = "copygate.internal"

VARIABLE = "COPYGATE_IDENTITY"
NONE = "none"
SYSTEM_DIRECTORY = Path("/var/lib/copygate-identity")
PEM_FILE = "identity.pem"
AUTHORITY_FILE = "ca-cert.pem"
ALLOW_PLAIN_FILE = "allow-plain"
ANY = "any"

REREAD_S = 1.0
FILE_MAX = 1 << 16
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_KEY = re.compile(rb"-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----")


@dataclass(frozen=True, slots=True)
class Principal:
    """The subject of a certificate."""

    name: str
    cluster: str
    roles: frozenset[str]
    credential_id: int
    expires: datetime
    valid_from: datetime


@dataclass(frozen=True, slots=True)
class Material:
    """The contents of an identity directory at one time, as PEM."""

    certificate: bytes
    key: bytes = field(repr=False)
    authority: bytes
    principal: Principal


def server_name(role: str) -> str:
    """The DNS name that a caller verifies when it expects a server with this role."""
    return f"{role}.{DOMAIN}"


def describe(certificate: bytes) -> Principal:
    """Parses a DER or PEM certificate without verifying it. Raises ValueError."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.x509.oid import NameOID  # noqa: PLC0415

    is_pem = certificate.lstrip().startswith(b"-----")
    load = x509.load_pem_x509_certificate if is_pem else x509.load_der_x509_certificate
    parsed = load(certificate)

    def values(oid: x509.ObjectIdentifier) -> list[str]:
        return [str(one.value) for one in parsed.subject.get_attributes_for_oid(oid)]

    def moment(name: str) -> datetime:
        # cryptography 42 added the _utc properties and deprecated the others.
        value: datetime = getattr(parsed, f"{name}_utc", None) or getattr(parsed, name)
        return value.replace(tzinfo=UTC)

    names, clusters = values(NameOID.COMMON_NAME), values(NameOID.ORGANIZATION_NAME)
    serials = values(NameOID.SERIAL_NUMBER)
    has_id = len(serials) == 1 and re.fullmatch(r"(?!0{16})[0-9a-f]{16}", serials[0])
    if len(names) != 1 or len(clusters) != 1 or not has_id:
        raise ValueError("the certificate does not describe a Copygate user")
    return Principal(
        name=names[0],
        cluster=clusters[0],
        roles=frozenset(values(NameOID.ORGANIZATIONAL_UNIT_NAME)).intersection(ROLES),
        credential_id=int(serials[0], 16),
        expires=moment("not_valid_after"),
        valid_from=moment("not_valid_before"),
    )


def plain_roles(lines: Iterable[str], ip: str) -> frozenset[str]:
    """The roles that the lines of allow-plain give to a plain caller. Empty: refuse it."""
    listed = list(lines)
    if ANY in listed:
        return frozenset(ROLES)
    try:
        address = ipaddress.ip_address(ip)
    except ValueError:
        return frozenset()
    address = getattr(address, "ipv4_mapped", None) or address
    for line in listed:
        with contextlib.suppress(ValueError):
            if address in ipaddress.ip_network(line):
                return frozenset({"gateway"})
    return frozenset()


class Identity:
    """An identity directory. The constructor raises ConfigError if the directory is unusable."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        self.pem_file = self.directory / PEM_FILE
        self.authority_file = self.directory / AUTHORITY_FILE
        self._files = b"", b""
        self._material = self._load()
        self._allow_plain = self._read_allow_plain()
        self._read_at = time.monotonic()
        self._problem = ""

    def __repr__(self) -> str:
        return f"Identity({str(self.directory)!r})"

    @property
    def principal(self) -> Principal:
        return self.read().principal

    @property
    def name(self) -> str:
        return self.principal.name

    @property
    def roles(self) -> frozenset[str]:
        return self.principal.roles

    @property
    def credential_id(self) -> int:
        return self.principal.credential_id

    def read(self, *, fresh: bool = False) -> Material:
        """The contents as of at most a second ago: the same object until the files change.

        If the files have become unusable, the previous contents stay in use.
        """
        if fresh or time.monotonic() - self._read_at >= REREAD_S:
            self._read_at = time.monotonic()
            self._allow_plain = self._read_allow_plain()
            try:
                self._material, self._problem = self._load(), ""
            except ConfigError as error:
                if str(error) != self._problem:
                    log.warning("continuing with the previous certificate: %s", error)
                self._problem = str(error)
        return self._material

    def allow_plain(self) -> tuple[str, ...]:
        """The lines of allow-plain, as of at most a second ago."""
        self.read()
        return self._allow_plain

    def set_allow_plain(self, lines: Iterable[str]) -> None:
        """Stores the cluster's setting if it differs from the file. Raises OSError."""
        wanted = tuple(lines)
        if wanted != self._read_allow_plain():
            write_allow_plain(self.directory, wanted)
        self._allow_plain = wanted

    def _read_allow_plain(self) -> tuple[str, ...]:
        try:
            text = _read(self.directory / ALLOW_PLAIN_FILE).decode(errors="replace")
        except OSError:
            return ()
        return tuple(filter(None, map(str.strip, text.splitlines())))

    def _load(self) -> Material:
        try:
            files = _read(self.pem_file), _read(self.authority_file)
            if files == self._files and all(files):
                return self._material
            material = _parse(*files)
        except (OSError, ValueError) as error:
            raise ConfigError(
                "cannot use the identity",
                context={"folder": self.directory, "reason": reason_of(error)},
                hint="create it with `copygate join`, or name another directory with --identity",
            ) from error
        self._files = files
        return material


def user_directory() -> Path:
    """The default directory for the identity of a person."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111
    return Path(base) / "copygate" / "identity"


def find(named: str | os.PathLike[str] | None = None, role: str | None = None) -> Identity | None:
    """The named identity, else that of COPYGATE_IDENTITY, else a default one, else None.

    Of the default directories, one with `role` is preferred. Raises ConfigError.
    """
    name = os.fspath(named or "") or os.environ.get(VARIABLE)
    if name:
        return None if name == NONE else Identity(Path(name).expanduser())
    first = None
    for directory in (user_directory(), SYSTEM_DIRECTORY):
        if os.access(directory / PEM_FILE, os.R_OK):
            found = Identity(directory)
            if role is None or role in found.roles:
                return found
            first = first or found
    return first


def write_allow_plain(directory: Path, lines: Iterable[str]) -> None:
    """Writes allow-plain, or removes it if there are no lines. Raises OSError."""
    if text := "".join(f"{line}\n" for line in lines):
        replace_file(directory / ALLOW_PLAIN_FILE, text.encode(), 0o644)
    else:
        (directory / ALLOW_PLAIN_FILE).unlink(missing_ok=True)


def replace_file(path: Path, data: bytes, mode: int) -> None:
    """Replaces a file atomically and durably. Raises OSError.

    The file belongs to the directory's owner, so that the daemons can read what root has renewed.
    """
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            if os.geteuid() == 0 and (owner := path.parent.stat()).st_uid != 0:
                os.fchown(descriptor, owner.st_uid, owner.st_gid)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        Path(temporary).replace(path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    parent = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(parent)
    finally:
        os.close(parent)


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(FILE_MAX)


def _parse(pem: bytes, authority: bytes) -> Material:
    certificate, key = _CERTIFICATE.search(pem), _KEY.search(pem)
    if certificate is None or key is None:
        raise ValueError(f"{PEM_FILE} does not contain a certificate and a private key")
    if _CERTIFICATE.search(authority) is None:
        raise ValueError(f"{AUTHORITY_FILE} does not contain a certificate")
    return Material(certificate[0] + b"\n", key[0] + b"\n", authority, describe(certificate[0]))
