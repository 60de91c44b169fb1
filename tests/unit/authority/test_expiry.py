# SPDX-License-Identifier: BSD-3-Clause
"""Warnings and metrics about certificates that expire."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from support import pki
from support.memory_store import MemoryStore

from gateway.health import expiry
from gateway.mds import metrics
from gateway.mds.copysets.identity import settle
from gateway.mds.security import authority, users
from gateway.mds.security.expiries import LISTED, Expiries
from gateway.proto import cluster_pb2 as cl
from gateway.proto import security_pb2 as sec
from gateway.security import certificates
from gateway.security.identity import Principal

DAY = 86400
NOW = int(time.time())


def user(name, age_s, lifetime_s, **fields):
    issued_s = NOW - age_s
    fields = {"credential_id": 1, "issued_s": issued_s, **fields}
    return sec.UserRecord(name=name, expires_s=issued_s + lifetime_s, **fields)


def status(records=(), expiries=None, authority_age_s=0):
    def transaction(txn):
        settle(txn)
        request = sec.InitAuthorityRequest()
        authority.initialise(txn, request, NOW - authority_age_s, was_secured=False)
        for record in records:
            users.put(txn, record)
        return (expiries or Expiries()).report(txn, NOW)

    return cl.ClusterStatusResponse(certificates=MemoryStore().run(transaction))


def metric(report, name):
    lines = metrics.describe(report, cl.ScheduleResponse()).splitlines()
    return next(
        float(line.split()[1]) for line in lines if line.startswith(f"copygate_mds_{name} ")
    )


@pytest.mark.parametrize(
    ("record", "word"),
    [
        (user("short", 20, 60), None),
        (user("due", 59 * DAY, 90 * DAY), None),
        (user("overdue", 61 * DAY, 90 * DAY), "expires"),
        (user("earlier-version", 61 * DAY, 90 * DAY, issued_s=None), "expires"),
        (user("gone", 91 * DAY, 90 * DAY), "expired"),
        (user("disabled", 91 * DAY, 90 * DAY, disabled=True), None),
        (user("not-joined", 91 * DAY, 90 * DAY, credential_id=None), None),
    ],
    ids=lambda value: getattr(value, "name", ""),
)
def test_only_an_overdue_renewal_is_reported(record, word):
    report = status([record])
    found = expiry.warnings(report, None)
    assert [f"{record.name} {word}" in text for text in found] == ([True] if word else [])
    assert metric(report, "certificates_overdue") == bool(word)


def test_certificate_that_was_renewed_but_not_stored_is_reported():
    now = datetime.fromtimestamp(NOW, UTC)
    old = Principal("node", "", frozenset(), 1, now + timedelta(days=9), now - timedelta(days=82))
    expiries, records = Expiries(), [user("node", 0, 90 * DAY)]
    expiries.observe("CheckIn", old)
    expiries.observe("Renew", old)
    assert not status(records, expiries).certificates.overdue
    expiries.observe("Renew", old)
    report = status(records, expiries)
    assert metric(report, "certificates_overdue") == 1
    assert metric(report, "certificate_expiry_timestamp_seconds") == NOW + 9 * DAY
    assert expiries.in_use(records[0]).expires_s == NOW + 9 * DAY


def test_many_old_identities_do_not_hide_an_urgent_one():
    records = [user(f"old-{i}", 900 * DAY, DAY) for i in range(2 * LISTED)]
    found = expiry.warnings(status([*records, user("urgent", 89 * DAY, 90 * DAY)]), None)
    assert "urgent" in found[0]
    assert found[expiry.SHOWN :][0].startswith(f"{2 * LISTED + 1 - expiry.SHOWN} more")


@pytest.mark.parametrize(("days_left", "warns"), [(366, False), (364, True), (-1, True)])
def test_authority_is_reported_in_its_last_year(days_left, warns):
    age_s = int(certificates.AUTHORITY_LIFETIME.total_seconds()) - days_left * DAY
    report = status(authority_age_s=age_s)
    assert ["renew-authority" in text for text in expiry.warnings(report, None)] == [True] * warns
    assert metric(report, "authority_overdue") == warns
    assert metric(report, "authority_expiry_timestamp_seconds") == NOW + days_left * DAY


def test_client_is_warned_from_its_own_files(tmp_path):
    created = datetime.now(UTC) - certificates.AUTHORITY_LIFETIME + timedelta(days=10)
    ending = pki.Authority(certificates.Authority.create("cluster", created))
    identity = ending.identity(tmp_path / "id", "vm7", ["client"], expired=True)
    about_authority, about_own = expiry.warnings(cl.ClusterStatusResponse(), identity)
    assert "renew-authority" in about_authority
    assert "rotate vm7" in about_own
    current = pki.Authority().identity(tmp_path / "new", "vm8", ["client"], lifetime_s=600)
    assert expiry.warnings(cl.ClusterStatusResponse(), current) == []
