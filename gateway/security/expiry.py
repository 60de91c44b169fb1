# SPDX-License-Identifier: BSD-3-Clause
"""Decides when a certificate should have been renewed. Pure. Times are seconds since 1970."""

from datetime import datetime
from typing import NamedTuple

from gateway.security import certificates
from gateway.security.identity import Principal

AUTHORITY_NOTICE_S = 365 * 86400


class Validity(NamedTuple):
    """When a certificate was issued, and when it expires."""

    issued_s: int
    expires_s: int

    def is_overdue(self, now_s: float) -> bool:
        """True in the last third of the lifetime. Renewal is due after the first third."""
        return 3 * (self.expires_s - now_s) < self.expires_s - self.issued_s

    def is_ending(self, now_s: float) -> bool:
        """For an authority, which lasts for decades: true in its last year."""
        return self.is_overdue(now_s) and self.expires_s - now_s < AUTHORITY_NOTICE_S


def of_principal(principal: Principal) -> Validity:
    return _validity(principal.valid_from, principal.expires)


def of_authority(certificate: bytes) -> Validity:
    """Raises ValueError."""
    return _validity(*certificates.validity(certificate))


def _validity(start: datetime, end: datetime) -> Validity:
    return Validity(int((start + certificates.BACKDATE).timestamp()), int(end.timestamp()))
