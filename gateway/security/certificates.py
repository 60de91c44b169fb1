# SPDX-License-Identifier: BSD-3-Clause
"""Creates keys, signing requests and certificates. All values are PEM."""

import hashlib
import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from gateway.security.identity import (
    DOMAIN,
    ROLES,
    SERVER_ROLES,
    Principal,
    server_name,
    validity_of,
)

BACKDATE = timedelta(days=1)
"""A certificate is valid on a machine whose clock is this far behind, as with a wrong time zone."""
AUTHORITY_LIFETIME = timedelta(days=50 * 365)
LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")

_PEM = serialization.Encoding.PEM
_PROOF_CONTEXT = b"copygate reissue\0"
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)[a-z0-9_][a-z0-9_-]{0,62}(\.[a-z0-9_][a-z0-9_-]{0,62})*")


@dataclass(frozen=True, slots=True)
class Subject:
    """What a certificate says about its holder."""

    name: str
    roles: frozenset[str]
    credential_id: int
    hosts: tuple[str, ...] = ()
    """The names and addresses of a gateway, which NBD clients verify."""


@dataclass(frozen=True, slots=True)
class Authority:
    """A cluster's certificate authority."""

    certificate: bytes
    key: bytes = field(repr=False)

    @classmethod
    def create(cls, cluster: str, now: datetime) -> Authority:
        key = new_key()
        private = _load_key(key)
        key_id = x509.SubjectKeyIdentifier.from_public_key(private.public_key())
        # With a name of its own, a replaced authority is reported as unknown, not as forged.
        name = _name(cluster, f"Copygate authority {key_id.digest[:4].hex()}")
        return cls(_self_signed(name, private, now - BACKDATE, now + AUTHORITY_LIFETIME), key)

    def renewed(self, now: datetime) -> Authority:
        """The same key and name, so every issued certificate verifies with either version.

        The validity only grows. A renewal with a wrong clock therefore does no harm.
        """
        start, end = validity(self.certificate)
        start, end = min(start, now - BACKDATE), max(end, now + AUTHORITY_LIFETIME)
        name = _load(self.certificate).subject
        return Authority(_self_signed(name, _load_key(self.key), start, end), self.key)

    def issue(self, subject: Subject, request: bytes, now: datetime, lifetime: timedelta) -> bytes:
        """Certifies the key of a signing request and ignores the rest of it. Raises ValueError."""
        issuer, private = _load(self.certificate), _load_key(self.key)
        cluster = issuer.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)[0].value
        name = _name(
            str(cluster),
            subject.name,
            *((NameOID.ORGANIZATIONAL_UNIT_NAME, role) for role in ROLES if role in subject.roles),
            (NameOID.SERIAL_NUMBER, f"{subject.credential_id:016x}"),
        )
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
        # An administrator's command is the server of a lazy restore.
        if not subject.roles.isdisjoint((*SERVER_ROLES, "admin")):
            purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
        issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(private.public_key())
        certificate = (
            _builder(name, issuer.subject, _requested_key(request), now - BACKDATE, now + lifetime)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            # Older versions of qemu reject a critical key usage without key encipherment.
            .add_extension(_key_usage(signs_certificates=False), critical=False)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName(_alternative_names(subject)), critical=False)
            .add_extension(issuer_id, critical=False)
            .sign(private, hashes.SHA256())
        )
        return certificate.public_bytes(_PEM)


def new_key() -> bytes:
    """A new private key."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def signing_request(key: bytes) -> bytes:
    """A request that proves possession of the key. The authority chooses the subject."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "copygate")])
    builder = x509.CertificateSigningRequestBuilder().subject_name(name)
    return builder.sign(_load_key(key), hashes.SHA256()).public_bytes(_PEM)


def key_digest(request: bytes) -> bytes:
    """Identifies the key of a valid signing request. Raises ValueError."""
    return x509.SubjectKeyIdentifier.from_public_key(_requested_key(request)).digest


def fingerprint(certificate: bytes) -> bytes:
    """The SHA-256 of the first certificate in the PEM. Raises ValueError."""
    return _load(certificate).fingerprint(hashes.SHA256())


def normalised(certificate: bytes) -> bytes:
    """The first certificate in the PEM, without whatever else it contains. Raises ValueError."""
    return _load(certificate).public_bytes(_PEM)


def key_fingerprint(certificate: bytes) -> bytes:
    """The SHA-256 of the public key, which a renewed authority keeps. Raises ValueError."""
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    try:
        return hashlib.sha256(_load(certificate).public_key().public_bytes(*form)).digest()
    except UnsupportedAlgorithm as error:
        raise ValueError("the certificate is malformed") from error


def validity(certificate: bytes) -> tuple[datetime, datetime]:
    """When a certificate becomes valid, and when it expires. Raises ValueError."""
    return validity_of(_load(certificate))


def is_current(certificate: bytes) -> bool:
    """Whether a certificate is valid by this machine's clock. Raises ValueError."""
    start, end = validity(certificate)
    return start <= datetime.now(UTC) < end


def is_signed_by(certificate: bytes, authority: bytes) -> bool:
    """Checks only the signature."""
    try:
        parsed = _load(certificate)
        return _verifies(authority, parsed.signature, parsed.tbs_certificate_bytes)
    except ValueError:
        return False


def is_issued(certificate: bytes, key: bytes, authority: bytes) -> bool:
    """Whether the authority has signed the certificate, and the certificate is for this key."""
    if not is_signed_by(certificate, authority):
        return False
    keys = _load(certificate).public_key(), _load_key(key).public_key()
    ours, theirs = map(x509.SubjectKeyIdentifier.from_public_key, keys)
    return ours == theirs


def is_same_authority(candidate: bytes, known: bytes) -> bool:
    """Whether `candidate` is a version of the authority `known`. Only its key can create one."""
    return is_signed_by(candidate, known) and key_fingerprint(candidate) == key_fingerprint(known)


def supersedes(candidate: bytes, known: bytes) -> bool:
    """Whether `candidate` is a renewal of the authority `known`."""
    if candidate == known or not is_same_authority(candidate, known):
        return False
    (start, end), (known_start, known_end) = validity(candidate), validity(known)
    is_wider = start <= known_start and end >= known_end
    return is_wider or (is_current(candidate) and (end > known_end or not is_current(known)))


def prove(key: bytes, request: bytes) -> bytes:
    """Signs a signing request with the key that it is to replace."""
    return _load_key(key).sign(_PROOF_CONTEXT + request, ec.ECDSA(hashes.SHA256()))


def is_proven(certificate: bytes, request: bytes, proof: bytes) -> bool:
    """Whether the certificate's holder made the proof. Raises ValueError."""
    return _verifies(certificate, proof, _PROOF_CONTEXT + request)


def renewal_time(principal: Principal) -> datetime:
    """When a third of the certificate's lifetime has passed."""
    issued = principal.valid_from + BACKDATE
    return issued + (principal.expires - issued) / 3


def check_host(host: str) -> str:
    """Returns a gateway's host name or IP address in normal form. Raises ValueError."""
    try:
        return str(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        name = host.lower().removesuffix(".")
    if not _HOST_NAME.fullmatch(name):
        raise ValueError(f"{host[:64]!r} is not a host name or an IP address")
    if f".{name}".endswith(f".{DOMAIN}"):
        raise ValueError(f"host names in {DOMAIN} are reserved for roles")
    return name


def _alternative_names(subject: Subject) -> list[x509.GeneralName]:
    # Without any DNS name, TLS libraries would accept the user's name as a host name.
    roles = [role for role in SERVER_ROLES if role in subject.roles] or ["user"]
    names: list[x509.GeneralName] = [x509.DNSName(server_name(role)) for role in roles]
    hosts = (*subject.hosts, *LOOPBACK_HOSTS) if "gateway" in subject.roles else ()
    for host in dict.fromkeys(map(check_host, hosts)):
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return names


def _requested_key(request: bytes) -> ec.EllipticCurvePublicKey:
    try:
        parsed = x509.load_pem_x509_csr(request)
        key, is_signed = parsed.public_key(), parsed.is_signature_valid
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError("the signing request is malformed") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("the key is not an ECDSA P-256 key")
    if not is_signed:
        raise ValueError("the signing request has an invalid signature")
    return key


def _load(certificate: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(certificate)
    except x509.InvalidVersion as error:
        raise ValueError("the certificate is malformed") from error


def _load_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    loaded = serialization.load_pem_private_key(key, password=None)
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise ValueError("the key is not an ECDSA key")
    return loaded


def _name(cluster: str, common: str, *more: tuple[x509.ObjectIdentifier, str]) -> x509.Name:
    attributes: Iterable[tuple[x509.ObjectIdentifier, str]] = (
        (NameOID.ORGANIZATION_NAME, cluster),
        *more,
        (NameOID.COMMON_NAME, common),
    )
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in attributes])


def _self_signed(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime
) -> bytes:
    certificate = (
        _builder(name, name, key.public_key(), start, end)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(_PEM)


def _verifies(certificate: bytes, signature: bytes, data: bytes) -> bool:
    """Whether the certificate's key made the signature. Raises ValueError."""
    try:
        key = _load(certificate).public_key()
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return False
        key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    start: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
