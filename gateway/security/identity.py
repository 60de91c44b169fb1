# SPDX-License-Identifier: BSD-3-Clause
"""Finds and reads an identity directory. See docs/internals/security.md.

Every command imports this module, so it imports cryptography only to parse a certificate.
"""

import contextlib
import ipaddress
import logging
import os
import re
import tempfile
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

lazy from cryptography import x509
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key
lazy from cryptography.x509 import Certificate
lazy from cryptography.x509.oid import NameOID

from gateway.errors import ConfigError, reason_of
from gateway.security import pem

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
    authority_validity: tuple[datetime, datetime]

    @property
    def is_current(self) -> bool:
        """Whether both certificates are valid by this machine's clock."""
        now, (start, end) = datetime.now(UTC), self.authority_validity
        return start <= now < end and self.principal.valid_from <= now < self.principal.expires


def server_name(role: str) -> str:
    """The DNS name that a caller verifies when it expects a server with this role."""
    return f"{role}.{DOMAIN}"


def describe(certificate: bytes) -> Principal:
    """Parses a DER or PEM certificate without verifying it. Raises ValueError."""
    is_pem = certificate.lstrip().startswith(b"-----")
    load = x509.load_pem_x509_certificate if is_pem else x509.load_der_x509_certificate
    parsed = load(certificate)

    def values(oid: x509.ObjectIdentifier) -> list[str]:
        return [str(one.value) for one in parsed.subject.get_attributes_for_oid(oid)]

    valid_from, expires = validity_of(parsed)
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
        expires=expires,
        valid_from=valid_from,
    )


def validity_of(certificate: Certificate) -> tuple[datetime, datetime]:
    """When a certificate becomes valid, and when it expires."""
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc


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

        Contents that are not valid now are always read again, in case they were just renewed.
        If the files have become unusable, the previous contents stay in use.
        """
        is_old = time.monotonic() - self._read_at >= REREAD_S
        if fresh or is_old or not self._material.is_current:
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
            with _naming(PEM_FILE):
                own = _read(self.pem_file)
            with _naming(AUTHORITY_FILE):
                files = own, _read(self.authority_file)
            if files == self._files and all(files):
                return self._material
            material = _parse(*files)
        except _FileError as error:
            raise ConfigError(
                "cannot use the identity",
                context={"folder": self.directory, "reason": str(error)},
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
    first = None
    for directory in candidates(named):
        found = Identity(directory)
        if role is None or role in found.roles:
            return found
        first = first or found
    return first


def candidates(named: str | os.PathLike[str] | None = None) -> list[Path]:
    """The directories among which `find` chooses. Their contents are not read."""
    if name := os.fspath(named or "") or os.environ.get(VARIABLE):
        return [] if name == NONE else [Path(name).expanduser()]
    defaults = user_directory(), SYSTEM_DIRECTORY
    return [directory for directory in defaults if os.access(directory / PEM_FILE, os.R_OK)]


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


class _FileError(Exception):
    """Says which file of an identity is unusable, and why."""


@contextlib.contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _FileError(f"cannot read {name}: {error.strerror or reason_of(error)}") from error
    except ValueError as error:
        raise _FileError(f"{name} {error}") from error


def _parse(own: bytes, authorities: bytes) -> Material:
    malformed = ValueError, TypeError, KeyError, UnsupportedAlgorithm, x509.InvalidVersion
    with _naming(PEM_FILE):
        certificate, key = pem.extract(own, pem.CERTIFICATE)[0], pem.extract(own, pem.KEY)[0]
        try:
            principal = describe(certificate)
            certified = x509.load_pem_x509_certificate(certificate).public_key()
            public = load_pem_private_key(key, password=None).public_key()
        except malformed as error:
            raise ValueError("does not contain a Copygate user's certificate and key") from error
        key_id = x509.SubjectKeyIdentifier.from_public_key
        if key_id(certified) != key_id(public):  # type: ignore[arg-type]
            raise ValueError("contains a private key that does not belong to its certificate")
    with _naming(AUTHORITY_FILE):
        trusted = pem.extract(authorities, pem.CERTIFICATE)
        try:
            parsed = list(map(x509.load_pem_x509_certificate, trusted))
            parsed[0].public_key()
        except malformed as error:
            raise ValueError("contains a damaged certificate") from error
    return Material(certificate, key, b"".join(trusted), principal, validity_of(parsed[0]))
