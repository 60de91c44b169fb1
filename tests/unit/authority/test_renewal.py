# SPDX-License-Identifier: BSD-3-Clause
"""Renewal of the authority, of certificates from the future, and by idle connections."""

import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import copygate
import pytest
from support import pki
from support.waiting import wait_until

from gateway.api import join as joining
from gateway.api.security import Security
from gateway.api.users import Users
from gateway.base import renewal, renewing
from gateway.base import token as token_text
from gateway.base.loop import wait
from gateway.errors import AccessError, ConfigError, CopygateError
from gateway.proto import security_pb2 as sec
from gateway.security import certificates, directory
from gateway.security.identity import Identity

DAY_S = 86400


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(renewing, "FIRST_PAUSE_S", 0.05)
    monkeypatch.setattr(renewal, "CHECK_IN_S", 0.05)


def files(site, name):
    return Identity(site.folder / name).read()


def issued_at(site, name, days, roles=("monitor",)):
    """An identity that the MDS issued while its clock was off by so many days."""
    site.ahead_s = days * DAY_S
    with joining.Session(site.local.mds, identity="none") as local:
        Users(local).create(name, roles=roles, output=site.folder / name)
    site.ahead_s = 0
    return files(site, name)


def with_authority(new_site, monkeypatch, left):
    """A cluster whose authority expires after `left`, which may be negative."""
    site, create = new_site(), certificates.Authority.create
    age = certificates.AUTHORITY_LIFETIME - left
    with monkeypatch.context() as patch:
        patch.setattr(certificates.Authority, "create", lambda name, now: create(name, now - age))
        site.init()
    site.restart()
    return site


def lists_users(site, name):
    try:
        with site.session(name) as session:
            return bool(Users(session).list())
    except CopygateError:
        return False


def test_renewed_authority_reaches_identities_and_keeps_tokens(new_site, monkeypatch):
    site = with_authority(new_site, monkeypatch, timedelta(days=10))
    old = issued_at(site, "command", 0).authority
    issued_at(site, "rotated", 0)
    token = site.security.create_token(uses=3)
    earlier_release = token_text.decode(token.token)
    earlier_release.ClearField("authority_key")

    site.security.renew_authority()
    site.ahead_s = 5
    renewed = site.security.renew_authority()
    assert renewed.expires > datetime.now(UTC) + timedelta(days=49 * 365)
    new = files(site, "admin").authority
    assert certificates.fingerprint(new).hex() == renewed.fingerprint
    assert new != old
    wait_until(lambda: files(site, "machine").authority == new, "the MDS's check-in")
    assert lists_users(site, "command")
    assert files(site, "command").authority == new

    assert site.join(token, "a", name="a").created
    assert not site.join(token, "a", name="a").created
    Security(site.session("b")).join(token_text.encode(earlier_release), name="b")
    site.join(site.users.rotate("rotated").token, "rotated")
    assert {files(site, name).authority for name in ("a", "b", "rotated")} == {new}
    (site.folder / "admin" / "ca-cert.pem").write_bytes(old)
    assert not site.init().created


def test_expired_authority_is_renewed_and_identities_recover(new_site, monkeypatch, tmp_path):
    site = with_authority(new_site, monkeypatch, timedelta(days=-1))
    issued_at(site, "command", 0)
    assert not lists_users(site, "command")
    Security(site.local).renew_authority()
    wait_until(lambda: lists_users(site, "command"), "the identity to fetch the authority")


def test_only_a_wider_certificate_with_the_same_key_supersedes_an_authority():
    now = datetime.now(UTC)
    first = pki.Authority().authority
    second = first.renewed(now)
    assert certificates.supersedes(second.certificate, first.certificate)
    assert not certificates.supersedes(first.certificate, second.certificate)
    foreign = pki.Authority().authority.renewed(now)
    subject = certificates.Subject("a", frozenset({"admin"}), 1)
    request = certificates.signing_request(certificates.new_key())
    issued = first.issue(subject, request, now, timedelta(days=60 * 365))
    for other in (foreign.certificate, issued, b""):
        assert not certificates.supersedes(other, first.certificate)
    for days in (-9000, 9000):
        assert certificates.is_current(first.renewed(now + timedelta(days=days)).certificate)


def test_cluster_that_was_initialised_in_the_future_recovers(new_site):
    site = new_site()
    site.ahead_s = 40 * DAY_S
    site.init()
    assert not certificates.is_current(files(site, "admin").authority)
    site.ahead_s = 0
    wait_until(lambda: lists_users(site, "admin"), "valid certificates")


def test_certificate_from_the_future_is_replaced_only_for_its_enabled_holder(site):
    future, revoked = issued_at(site, "future", 40), issued_at(site, "revoked", 40)
    expired = issued_at(site, "expired", -100)
    foreign = pki.Authority().identity(
        site.folder / "foreign", "future", ["monitor"], credential_id=future.principal.credential_id
    )
    site.users.disable("revoked")
    request = certificates.signing_request(certificates.new_key())
    for holder, key in [
        (future, certificates.new_key()),
        (revoked, revoked.key),
        (expired, expired.key),
        (foreign.read(), foreign.read().key),
    ]:
        proof = certificates.prove(key, request)
        asked = sec.ReissueRequest(
            certificate=holder.certificate, signing_request=request, proof=proof
        )
        with pytest.raises(AccessError):
            joining.call(site.session("none"), "Reissue", asked, sec.CertificateResponse)
    assert lists_users(site, "future")
    issued_at(site, "core", 40)
    site.session("core").core().close()
    assert certificates.is_current(files(site, "core").certificate)


def test_working_certificate_is_not_exchanged_for_one_from_the_future(site):
    before = issued_at(site, "a", 0)
    site.ahead_s = 40 * DAY_S
    with pytest.raises(ConfigError, match="clock"):
        Users(site.session("a")).renew()
    assert files(site, "a") == before


def renewers():
    return {thread for thread in threading.enumerate() if thread.name == "renewal"}


@pytest.mark.parametrize("holder", ["unused connection", "core client", "forgotten connection"])
def test_renewal_lasts_as_long_as_its_holder(site, holder):
    before = issued_at(site, "a", -31, roles=["gateway"])
    others, session = renewers(), site.session("a")
    if holder == "core client":
        held = session.core()
        session.close()
    else:
        held = copygate.connect(session.mds, mds_grpc=session.mds_grpc, identity=session.identity)
    wait_until(lambda: files(site, "a").key != before.key, "the renewal")
    (thread,) = renewers() - others
    if holder == "forgotten connection":
        del held
        gc.collect()
    else:
        held.close()
    wait_until(lambda: not thread.is_alive(), "the renewal to end")


def test_join_and_renew_wait_for_the_lock(site):
    issued_at(site, "a", 0)
    token, notices = site.users.rotate("a", graceful=True).token, []
    before = files(site, "admin")
    with ThreadPoolExecutor() as pool:
        with directory.locked(site.folder / "a"), directory.locked(site.folder / "admin"):
            renewed = pool.submit(site.users.renew)
            joined = pool.submit(site.join, token, "a", notice=notices.append)
            wait_until(lambda: notices or joined.done(), "join to wait")
            assert not joined.done()
            assert not renewed.done()
        assert joined.result().created
        renewed.result()
    assert files(site, "admin").key != before.key


def test_late_renewal_does_not_overwrite_a_newer_identity(site):
    former = issued_at(site, "a", 0)
    own = Identity(site.folder / "a")
    site.users.rotate("a", output=own.directory)
    newer = files(site, "a")
    wait(renewal.store(own, former, b"", ["any"], (former.certificate, former.key)))
    assert (own.read(fresh=True), own.allow_plain()) == (newer, ())
