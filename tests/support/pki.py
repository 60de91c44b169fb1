# SPDX-License-Identifier: BSD-3-Clause
"""Writes identity directories without a cluster.

    authority = Authority()
    server = authority.identity(tmp_path / "server", "node1", ["mds", "chunkserver"])
    expired = authority.identity(tmp_path / "old", "alice", ["client"], expired=True)
    foreign = Authority().identity(tmp_path / "foreign", "admin", ["admin"])

No MDS lists these credentials. For users that an MDS knows, see secured.py.
"""

import secrets
import uuid
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from gateway.security import certificates, directory
from gateway.security.identity import Identity


class Authority:
    """A new certificate authority, or an existing one."""

    def __init__(self, existing: certificates.Authority | None = None) -> None:
        week_ago = datetime.now(UTC) - timedelta(days=7)
        self.authority = existing or certificates.Authority.create(str(uuid.uuid4()), week_ago)

    def identity(
        self,
        path: Path,
        name: str,
        roles: Iterable[str],
        *,
        credential_id: int | None = None,
        hosts: Iterable[str] = (),
        allow_plain: Iterable[str] = (),
        lifetime_s: float = 86400,
        expired: bool = False,
    ) -> Identity:
        """Creates or replaces the identity in `path`."""
        number = credential_id or 1 + secrets.randbits(63)
        subject = certificates.Subject(name, frozenset(roles), number, tuple(hosts))
        key, lifetime = certificates.new_key(), timedelta(seconds=lifetime_s)
        issued = datetime.now(UTC) - (lifetime + timedelta(hours=1) if expired else timedelta())
        request = certificates.signing_request(key)
        certificate = self.authority.issue(subject, request, issued, lifetime)
        directory.prepare(path)
        directory.install(path, certificate, key, self.authority.certificate, allow_plain)
        return Identity(path)
