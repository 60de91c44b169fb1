# SPDX-License-Identifier: BSD-3-Clause
"""The life of a user, renewal, and the ways back in."""

import asyncio
import shutil

import pytest
from support.waiting import eventually

from gateway.api import join as joining
from gateway.api.security import Security
from gateway.api.users import ScopeEntry, Users
from gateway.base import renewal
from gateway.base.loop import wait
from gateway.daemon import background
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
)
from gateway.mds.store import backup
from gateway.proto import security_pb2 as sec
from gateway.security import certificates
from gateway.security.identity import Identity

DAY_S = 86400


def works(site, name):
    try:
        Users(site.session(name)).renew()
    except AccessError:
        return False
    return True


def test_disable_enable_and_delete_decide_whether_an_identity_works(site):
    token = site.users.create("a", write=["disk"]).token
    assert site.users.get("a").state == "not joined"
    site.users.disable("a")
    with pytest.raises(AccessError, match="disabled"):
        site.join(token, "a")
    site.users.enable("a")
    site.join(token, "a")
    assert works(site, "a")
    assert site.users.disable("a").state == "disabled"
    assert not works(site, "a")
    site.users.enable("a")
    assert works(site, "a")
    pending = site.users.rotate("a", graceful=True).token
    site.users.delete("a")
    site.users.create("a")
    assert not works(site, "a")
    with pytest.raises(AccessError, match="unknown"):
        site.join(pending, "a")


def test_create_can_be_repeated_until_the_user_has_joined(site):
    first, second = (site.users.create("a", read=["x"]).token for _ in range(2))
    with pytest.raises(ExistsError):
        site.users.create("a", write=["x"])
    with pytest.raises(AccessError):
        site.join(first, "a")
    site.join(second, "a")
    with pytest.raises(ExistsError):
        site.users.create("a", read=["x"])


@pytest.mark.parametrize("graceful", [False, True])
def test_rotation_revokes_every_copy_of_the_identity(site, graceful):
    site.users.create("a", output=site.folder / "a")
    shutil.copytree(site.folder / "a", site.folder / "stolen")
    token = site.users.rotate("a", graceful=graceful).token
    assert works(site, "stolen") == graceful
    assert (site.folder / "stolen/client-key.pem").is_symlink() == graceful
    site.join(token, "a")
    assert (works(site, "a"), works(site, "stolen")) == (True, False)


def test_last_working_administrator_is_not_locked_out_by_accident(site):
    site.users.create("invited", roles=["admin"])
    site.users.create("away", roles=["admin"], output=site.folder / "away")
    site.users.disable("away")
    for change in (site.users.disable, site.users.delete, site.users.rotate):
        with pytest.raises(BusyError, match="last administrator"):
            change("admin")
    assert site.users.rotate("admin", output=site.folder / "admin").user.state == "active"
    site.users.enable("away")
    site.ahead_s = 91 * DAY_S
    with pytest.raises(BusyError, match="last administrator"):
        Users(site.local).disable("admin")
    Users(site.local).delete("admin", force=True)
    site.ahead_s = 0
    assert not works(site, "admin")
    assert site.init().admin.created
    assert works(site, "admin")


def test_only_a_narrower_scope_voids_tickets(site):
    site.users.create("a", read=["images/"], write=["disk"], output=site.folder / "a")

    def version():
        user = site.server.term.service.context.users
        return user.find(Identity(site.folder / "a").credential_id).scope_version

    site.users.change("a", write=["images"], read=["more"])
    assert version() == 0
    site.users.change("a", read=["disk"])
    assert version() == 1
    changed = site.users.change("a", remove=["/more"])
    assert changed.scope == (ScopeEntry("/disk", False), ScopeEntry("/images", True))
    assert version() == 2


def test_invalid_users_and_scopes_are_refused(site):
    for path in ("", "a/../b", "a//b", "disk@snap", "RecycleBin/x", "a b", "\udcff"):
        with pytest.raises(InvalidArgumentError):
            site.users.create("a", write=[path])
    for name in ("", "-a", "a" * 65, "a\n", "(local)", "\udcff"):
        with pytest.raises(InvalidArgumentError):
            site.users.create(name)
    for options in (
        {"roles": ["monitor"], "read": ["disk"]},
        {"roles": ["client", "admin"]},
        {"roles": ["root"]},
        {"write": ["vms"], "read": ["vms/gold"]},
        {"expires_s": 1 << 40},
    ):
        with pytest.raises(InvalidArgumentError):
            site.users.create("a", **options)
    with pytest.raises(NotFoundError):
        site.users.change("admin", remove=["disk"])
    assert [user.name for user in site.users.list()] == ["admin", "node1"]


def test_user_cannot_renew_the_credential_of_another(site):
    site.users.create("a", output=site.folder / "a")
    request = sec.RenewRequest(
        credential_id=Identity(site.folder / "admin").credential_id,
        signing_request=certificates.signing_request(certificates.new_key()),
    )
    with pytest.raises(AccessError, match="not the caller's"):
        joining.call(site.session("a"), "Renew", request, sec.CertificateResponse)


def test_plain_caller_gets_no_identity_while_plain_connections_are_allowed(site):
    site.security.allow_plain()
    plain = site.session("none")
    assert len(Users(plain).list()) == 2
    with pytest.raises(AccessError, match="plain connection"):
        Users(plain).create("intruder", roles=["admin"])
    with pytest.raises(AccessError, match="plain connection"):
        Security(plain).create_token()


def test_daemon_renews_with_a_new_key_and_follows_the_policy(site):
    site.ahead_s = -31 * DAY_S
    site.users.create("a", roles=["gateway"], output=site.folder / "a")
    site.ahead_s = 0
    own = Identity(site.folder / "a")
    before = own.read()
    site.security.secure(curvebs_networks=["192.0.2.0/24"])

    async def run():
        task = asyncio.create_task(renewal.keep_renewed(own, site.admin.grpc_address))
        await eventually(own.allow_plain, "the renewal")
        await background.stop(task)

    wait(run())
    after = own.read(fresh=True)
    assert after.key != before.key
    assert after.principal.credential_id == before.principal.credential_id
    assert after.principal.expires > before.principal.expires
    assert own.allow_plain() == ("192.0.2.0/24",)


def test_unix_socket_is_the_way_back_after_all_certificates_have_expired(new_site):
    site = new_site()
    site.ahead_s = -100 * DAY_S
    site.init()
    Users(site.local).create("node2", roles=["chunkserver"], output=site.folder / "node2")
    site.local.close()  # it would renew the certificate through the Unix socket
    site.stop()
    site.ahead_s = 0
    site.start()
    with pytest.raises(CopygateError, match="expired"):
        site.users.list()
    local = Users(joining.Session(site.local.mds, identity="none"))
    wait(eventually(lambda: Identity(site.machine).principal.expires.timestamp() > site.now_s()))
    assert local.get("node2").state == "expired"
    site.secure()
    site.join(site.users.rotate("node2").token, "node2")
    assert works(site, "node2")


def test_metadata_backup_restores_the_authority(site):
    site.users.create("a", output=site.folder / "a")
    saved = backup.save(site.data, site.folder / "saved.sqlite")
    site.stop()
    shutil.rmtree(site.data)
    site.data.mkdir()
    backup.restore(saved, site.data)
    site.start()
    assert works(site, "a")


def test_new_authority_after_the_metadata_was_lost_stays_closed(site):
    site.users.create("a", output=site.folder / "a")
    site.stop()
    shutil.rmtree(site.data)
    site.data.mkdir()
    site.start()
    with pytest.raises(ExistsError, match="another authority"):
        site.init()
    assert site.init(replace=True).allow_plain == ()
    site.secure()
    assert site.join(site.users.create("a").token, "a", replace=True).created
    assert works(site, "a")


def test_replacing_the_authority_removes_users_and_tokens(site):
    site.users.create("a")
    before = site.init().fingerprint
    assert site.init(replace=True).fingerprint != before
    assert [user.name for user in Users(site.local).list()] == ["admin", "node1"]
    assert Security(site.local).list_tokens() == ()


def test_only_the_authority_in_the_warning_is_replaced(site):
    with pytest.raises(BusyError, match="has changed"):
        site.init(replace=True, confirm=lambda _: site.init(replace=True).created)
    present = site.init().fingerprint
    assert site.init(replace=True, confirm=lambda warning: present in warning).created
