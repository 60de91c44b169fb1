# SPDX-License-Identifier: BSD-3-Clause
"""Credentials for NBD with TLS that do not come from a cluster, and the clients that use them."""

import ipaddress
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.tools import run

DAY = timedelta(days=1)


class OwnAuthority:
    """Writes certificate directories in qemu's layout."""

    def __init__(self, name="Test CA"):
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        builder = self._builder(self._name, self._key, DAY)
        builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
        self.pem = builder.sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)

    def _builder(self, subject, key, left):
        now = datetime.now(UTC)
        return x509.CertificateBuilder(
            self._name, subject, key.public_key(), x509.random_serial_number()
        ).not_valid_before(now - 2 * DAY).not_valid_after(now + left)  # fmt: skip

    def issue(self, directory, side, name, *, left=DAY, ip="127.0.0.1", purpose=None):
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        builder = self._builder(subject, key, left)
        for extension in (
            x509.BasicConstraints(False, None),
            x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(ip))]),
            x509.ExtendedKeyUsage(
                [getattr(x509.ExtendedKeyUsageOID, f"{purpose or side}_AUTH".upper())]
            ),
        ):
            builder = builder.add_extension(extension, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        directory.mkdir(exist_ok=True)
        (directory / "ca-cert.pem").write_bytes(self.pem)
        (directory / f"{side}-cert.pem").write_bytes(certificate.public_bytes(Encoding.PEM))
        (directory / f"{side}-key.pem").write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        )
        return directory

    def revoke(self, client, server):
        """Writes the server's revocation list."""
        now = datetime.now(UTC)
        certificate = x509.load_pem_x509_certificate((client / "client-cert.pem").read_bytes())
        entry = x509.RevokedCertificateBuilder(certificate.serial_number, now - DAY).build()
        builder = x509.CertificateRevocationListBuilder().issuer_name(self._name)
        builder = builder.last_update(now - DAY).next_update(now + DAY)
        signed = builder.add_revoked_certificate(entry).sign(self._key, hashes.SHA256())
        (server / "ca-crl.pem").write_bytes(signed.public_bytes(Encoding.PEM))


def x509_uri(port, export, directory):
    return f"nbds://127.0.0.1:{port}/{export}?tls-certificates={directory}"


def psk_uri(port, export, user, file):
    return f"nbds://{user}@127.0.0.1:{port}/{export}?tls-psk-file={file}"


def qemu_io(port, export, credentials, *commands, options=(), status=0):
    """`credentials` is such as "x509,dir=DIR"."""
    return run(
        *("qemu-io", *options, "--object", f"tls-creds-{credentials},id=tls,endpoint=client"),
        *(word for command in commands for word in ("-c", command)),
        *("--image-opts", f"driver=nbd,host=127.0.0.1,port={port},export={export},tls-creds=tls"),
        status=status,
    )


def nbd_client_list(port, directory):
    """Listing needs no kernel driver."""
    done = run(
        *("nbd-client", "-l", "-cacertfile", directory / "ca-cert.pem"),
        *("-certfile", directory / "client-cert.pem", "-keyfile", directory / "client-key.pem"),
        *("127.0.0.1", str(port)),
    )
    return [line.partition(":")[0] for line in done.stdout.splitlines() if "Copygate" in line]


def audit_records(file: Path, **wanted):
    """The records with these values. `reason` may be a part of the reason."""
    reason = wanted.pop("reason", "")
    records = map(json.loads, file.read_text().splitlines() if file.exists() else ())
    return [r for r in records if wanted.items() <= r.items() and reason in r.get("reason", "")]
