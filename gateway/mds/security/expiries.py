# SPDX-License-Identifier: BSD-3-Clause
"""Tracks when the certificates that are in use expire.

A user's record describes its newest certificate, which the user may have failed to store. So the
certificate that a daemon presents in its regular calls counts too.
"""

from gateway.mds.security import authority, users
from gateway.mds.store import Transaction
from gateway.proto import cluster_pb2 as cl
from gateway.proto import security_pb2 as sec
from gateway.security import expiry
from gateway.security.expiry import Validity
from gateway.security.identity import Principal

LISTED = 100
OBSERVED = frozenset({"CheckIn", "Heartbeat", "Renew"})
"""Callers of these methods reconnect after a renewal. The IO core keeps its connections."""


class Expiries:
    """In memory only. Changed on the event loop; `report` runs in a transaction."""

    def __init__(self) -> None:
        self._presented: dict[int, Principal] = {}
        self._renewed: dict[int, Principal] = {}

    def observe(self, method: str, principal: Principal) -> None:
        """Records a successful call of a method in OBSERVED."""
        credential = principal.credential_id
        if method == "Renew" and self._renewed.get(credential) != principal:
            # Its next call, perhaps weeks later, shows whether it has stored the new certificate.
            self._renewed[credential] = principal
            self._presented.pop(credential, None)
        else:
            self._presented[credential] = principal

    def in_use(self, user: sec.UserRecord) -> sec.UserRecord:
        """Gives the record the dates of the presented certificate, if that expires first."""
        if presented := self._presented.get(user.credential_id):
            validity = expiry.of_principal(presented)
            if validity.expires_s < user.expires_s:
                user.issued_s, user.expires_s = validity
        return user

    def report(self, txn: Transaction, now_s: int) -> cl.CertificateReport | None:
        """None if the cluster has no authority."""
        record = authority.lookup_undamaged(txn)
        if record is None:
            return None
        in_use = {}
        for user in map(self.in_use, filter(users.is_active, users.scan(txn))):
            issued_s = user.issued_s or user.expires_s - record.lifetime_s
            in_use[user.name] = Validity(issued_s, user.expires_s)
        overdue = [(name, one) for name, one in in_use.items() if one.is_overdue(now_s)]
        # Long-expired identities of machines that are gone must not hide the others.
        overdue.sort(key=lambda entry: abs(entry[1].expires_s - now_s))
        return cl.CertificateReport(
            now_s=now_s,
            authority=_status("", expiry.of_authority(record.certificate)),
            first_expiry_s=min((one.expires_s for one in in_use.values()), default=None),
            overdue=len(overdue),
            listed=[_status(*entry) for entry in overdue[:LISTED]],
        )


def _status(user: str, validity: Validity) -> cl.CertificateStatus:
    return cl.CertificateStatus(user=user, issued_s=validity.issued_s, expires_s=validity.expires_s)
