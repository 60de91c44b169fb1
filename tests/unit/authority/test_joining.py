# SPDX-License-Identifier: BSD-3-Clause
"""`cluster init`, tokens and `join`."""

import os
import stat

import pytest
from click.testing import CliRunner
from cryptography import x509
from support import pki

from gateway.api import join as joining
from gateway.api.security import Security
from gateway.api.users import Users
from gateway.base import token as token_text
from gateway.base.loop import wait
from gateway.cli.main import cli
from gateway.client import join as join_client
from gateway.errors import (
    AccessError,
    ConfigError,
    ExistsError,
    ForeignError,
    InvalidArgumentError,
    UnavailableError,
)
from gateway.proto import security_pb2 as sec
from gateway.security import certificates, directory, identity
from gateway.security.identity import Identity


def names(site):
    return [user.name for user in site.users.list()]


def test_init_creates_two_private_identities_and_repeats_safely(new_site):
    site = new_site()
    first, again = site.init(), site.init()
    assert (first.created, first.allow_plain) == (True, ())
    assert first.machine.roles == ("mds", "chunkserver", "gateway")
    assert (again.created, again.admin.created, again.machine.created) == (False, False, False)
    assert again.fingerprint == first.fingerprint
    for folder in (site.machine, site.folder / "admin"):
        assert stat.S_IMODE((folder / "identity.pem").stat().st_mode) == 0o600


def test_init_is_refused_over_tcp_even_to_an_administrator(site):
    with pytest.raises(AccessError, match="Unix socket"):
        request = sec.InitAuthorityRequest(replace=True)
        joining.call(site.admin, "InitAuthority", request, sec.SecurityState)


def test_init_changes_nothing_if_a_directory_has_another_clusters_identity(new_site):
    site = new_site()
    pki.Authority().identity(site.folder / "admin", "admin", ["admin"])
    with pytest.raises(ExistsError, match="another authority"):
        site.init()
    assert not wait(join_client.get_authority(site.server.addresses[0], None)).certificate


def test_token_works_as_often_as_it_says(site):
    token = site.security.create_token(uses=2)
    for name in ("a", "b"):
        assert site.join(token, name, name=name).roles == ("chunkserver", "gateway")
    assert not site.join(token, "a", name="a").created
    with pytest.raises(AccessError, match="already been used"):
        site.join(token, "c", name="c")
    assert names(site) == ["a", "admin", "b", "node1"]
    assert site.security.list_tokens() == ()


def test_expired_and_revoked_tokens_are_refused(site):
    short, revoked = site.security.create_token(expires_s=60), site.security.create_token()
    site.security.revoke_token(revoked.id)
    with pytest.raises(AccessError, match="revoked"):
        site.join(revoked, "a")
    site.ahead_s = 61
    with pytest.raises(AccessError, match="the token has expired"):
        site.join(short, "a")


def test_secret_of_a_token_is_in_no_file_and_no_listing(site):
    token = site.security.create_token(uses=2)
    site.join(token, "a")
    secret = token_text.decode(token.token).secret
    assert [(one.id, one.token) for one in site.security.list_tokens()] == [(token.id, None)]
    stored = b"".join(path.read_bytes() for path in site.data.iterdir() if path.is_file())
    assert token.id.encode() in stored
    assert not any(form in stored for form in (secret, secret.hex().encode(), token.token.encode()))


def test_secret_is_not_sent_to_another_cluster(site, new_site, monkeypatch):
    other, contents = (
        new_site("other").secure(),
        token_text.decode(site.security.create_token().token),
    )
    del contents.addresses[:]
    sent, original = [], join_client._call

    def recorded(endpoint, tls, method, *rest):
        sent.append(method)
        return original(endpoint, tls, method, *rest)

    monkeypatch.setattr(join_client, "_call", recorded)
    with pytest.raises(ForeignError, match="another cluster"):
        Security(other.session("a")).join(token_text.encode(contents))
    assert sent == ["GetAuthority"]


def test_join_refuses_a_server_that_the_pinned_authority_has_not_certified(site):
    token = site.security.create_token()
    pki.Authority().identity(site.machine, "node1", ["mds"])
    site.restart()
    with pytest.raises(UnavailableError, match="its certificate was rejected"):
        site.join(token, "a")


@pytest.mark.parametrize(
    "options",
    [{"name": "admin"}, {"name": "a b"}, {"hosts": ["MDS.Copygate.Internal."]}, {"hosts": ["*.x"]}],
    ids=str,
)
def test_refused_join_does_not_use_the_token(site, options):
    token = site.security.create_token()
    with pytest.raises(ExistsError if options == {"name": "admin"} else InvalidArgumentError):
        site.join(token, "a", **options)
    assert site.join(token, "a", name="a").created


def test_unusable_or_occupied_directory_does_not_use_the_token(site):
    token = site.security.create_token()
    (site.folder / "file").write_text("")
    foreign = pki.Authority().identity(site.folder / "taken", "old", ["admin"])
    with pytest.raises(ConfigError, match="cannot write"):
        site.join(token, "file/a")
    with pytest.raises(ExistsError, match="another authority"):
        site.join(token, "taken")
    assert site.join(token, "taken", replace=True).created
    [kept] = (site.folder / "taken").glob("replaced-*")
    assert Identity(kept).read() == foreign._material


def test_join_whose_reply_was_lost_can_be_repeated_with_the_same_key_only(site):
    contents = token_text.decode(site.security.create_token().token)

    def ask(key):
        signing = certificates.signing_request(key)
        request = sec.JoinRequest(secret=contents.secret, signing_request=signing, name="a")
        _, reply = wait(join_client.join(site.server.addresses[1:], contents.authority, request))
        return identity.describe(reply.certificate).credential_id

    key = certificates.new_key()
    assert ask(key) == ask(key)
    with pytest.raises(AccessError, match="already been used"):
        ask(certificates.new_key())


@pytest.mark.parametrize("ahead_h", [-20, 20])
def test_join_works_with_a_clock_in_the_wrong_time_zone(new_site, ahead_h):
    site = new_site()
    site.ahead_s = ahead_h * 3600
    site.secure()
    site.join(site.security.create_token(["monitor"]), "a", name="a")
    assert Users(site.session("a")).get("a").state == "active"


def test_join_names_the_clock_if_it_is_days_behind(new_site):
    site = new_site()
    site.ahead_s = 3 * 86400
    site.init()
    site.restart()
    with pytest.raises(UnavailableError, match="not yet valid") as refusal:
        site.join(Security(site.local).create_token(), "a")
    assert "clock" in refusal.value.hint


def test_mistyped_token_is_refused_without_being_quoted():
    text = token_text.encode(sec.JoinToken(secret=b"s" * 24, authority=b"a" * 32))
    assert token_text.decode(f" {text[:30]}\r\n{text[30:]}\n").secret == b"s" * 24
    for wrong in ("", text[1:], text[:-3], text[:8], text[:20] + "é" + text[21:], text + "AAAA"):
        with pytest.raises(InvalidArgumentError) as refusal:
            token_text.decode(wrong)
        assert text[10:20] not in str(refusal.value)


def test_commands_pipe_a_token_into_the_default_directories(site):
    def run(*words, given=None):
        result = CliRunner().invoke(cli, words, input=given, catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout

    admin = ("--mds", site.local.mds, "--identity", "none")
    run("join", given=run(*admin, "cluster", "token").splitlines()[0])
    run("join", given=run(*admin, "user", "create", "bob", "--role", "admin").splitlines()[0])
    assert identity.find().name == "bob"
    assert identity.find(role="chunkserver").directory == identity.SYSTEM_DIRECTORY
    assert "bob" in run(*admin, "user", "list")
    with pytest.raises(InvalidArgumentError, match="not accepted as an argument"):
        run("join", "cgjoin1.secret")


def test_client_certificate_cannot_pose_as_a_server(site):
    site.users.create("mds.copygate.internal", output=site.folder / "a")
    parsed = x509.load_pem_x509_certificate(Identity(site.folder / "a").read().certificate)
    alternatives = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [name.value for name in alternatives] == ["user.copygate.internal"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_that_root_writes_belong_to_the_units_user(monkeypatch):
    monkeypatch.setattr(directory, "SERVICE_USER", "nobody")
    own = pki.Authority().identity(identity.SYSTEM_DIRECTORY, "a", ["mds"], allow_plain=["any"])
    assert {path.owner() for path in (own.directory, *own.directory.iterdir())} == {"nobody"}


def test_identity_keeps_its_certificate_while_the_file_is_damaged(tmp_path):
    own = pki.Authority().identity(tmp_path / "a", "a", ["admin"])
    before = own.read()
    own.pem_file.write_text("damaged")
    assert own.read(fresh=True) is before
    with pytest.raises(ConfigError, match="cannot use the identity"):
        identity.find(tmp_path / "a")
