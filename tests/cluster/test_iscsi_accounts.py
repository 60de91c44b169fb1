# SPDX-License-Identifier: BSD-3-Clause
"""A target with several CHAP accounts, on a real tgtd."""

import contextlib
import json

import pytest
from support import scsi
from support.csi import session_of
from support.iscsi import missing
from support.iscsi_login import discovered
from support.iscsi_service import FREQUENT_CHECKS, PREFIX, secret_file
from support.libiscsi import IscsiError, Session
from support.process import free_address
from support.waiting import wait_until

from gateway.api.exports import Exports
from gateway.errors import BusyError, InvalidArgumentError, NotFoundError, UnsupportedError

pytestmark = [
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
    pytest.mark.usefixtures("frequent_checks"),
]

TARGET = f"{PREFIX}:a"
ALICE, BOB, CAROL, GATE = (
    (name, f"secret-of-{name}") for name in ("alice", "bob", "carol", "gate")
)
REPLACEMENT = "another-secret"
HOST1, HOST2 = (f"iqn.2026-11.test:host{number}" for number in (1, 2))
AS_0_7 = f"""{FREQUENT_CHECKS}
from gateway.daemon import installation
installation.THIS.describe = lambda: installation.Installation(version="0.7.0", knows_grants=True)
"""


@pytest.fixture
def exports(stack, iscsi):
    with contextlib.closing(session_of(stack)) as session:
        yield Exports(session, iscsi.folder)


@pytest.fixture
def portal(exports):
    """Of the volume "a", which has the accounts of Alice and Bob."""
    exports.create("a", portals=[portal := free_address()], chap=ALICE, shared=True)
    exports.create("a", add_chap=BOB)
    return portal


def admitted(portal, *accounts):
    def is_admitted(account):
        try:
            with Session(portal, TARGET, chap=account):
                return True
        except IscsiError:
            return False

    return [account for account in accounts if is_admitted(account)]


def test_account_in_use_is_withdrawn_only_by_force(stack, iscsi, exports, portal, tmp_path):
    stack.create_volume("b", "1G")
    exports.create("b", iqn=TARGET)
    with (
        Session(portal, TARGET, initiator=HOST1, chap=ALICE) as first,
        Session(portal, TARGET, initiator=HOST2, chap=BOB),
    ):
        words = ["--add-chap", "alice", "--chap-secret-file", secret_file(tmp_path, REPLACEMENT)]
        refusal = iscsi.command("export", "b", *words, status=5).stderr
        assert HOST1 in refusal and HOST2 not in refusal
        for change in ({"remove_chap": "bob"}, {"no_chap": True}):
            with pytest.raises(BusyError, match=HOST2):
                exports.create("a", **change)
        assert not exports.create("a", add_chap=ALICE).changed
        assert exports.create("a", add_chap=CAROL).chap_users == ("alice", "bob", "carol")
        assert exports.create("a", remove_chap=["carol"]).changed

        exports.create("a", add_chap=("alice", REPLACEMENT), force=True)
        first.clear_attentions()
        first.good(scsi.read_capacity10(), in_length=8)

        def sessions():
            found = exports.connections("b").sessions
            return sorted((one.initiator, one.chap_user, one.chap_outdated) for one in found)

        expected = [(HOST1, "alice", True), (HOST2, "bob", False)]
        wait_until(lambda: sessions() == expected, "the accounts of the sessions")
        for words in (["sessions", "a"], ["sessions"]):
            shown = iscsi.command(*words).stdout
            assert "bob" in shown and f"has changed: {HOST1}" in shown
    assert admitted(portal, ALICE, BOB, CAROL, None) == [BOB]
    assert admitted(portal, ("alice", REPLACEMENT), ("bob", REPLACEMENT)) == [
        ("alice", REPLACEMENT)
    ]
    assert "secret" not in iscsi.command("list", "--json").stdout
    assert not any(one in iscsi.log.read_text() for one in (REPLACEMENT, BOB[1]))


def test_removal_hides_no_other_account_from_tgtd(exports, portal):
    everyone = ALICE, BOB, CAROL, GATE
    exports.create("a", add_chap=CAROL)
    exports.create("a", remove_chap="alice")
    assert admitted(portal, *everyone, None) == [BOB, CAROL]
    exports.create("a", remove_chap="bob")
    assert admitted(portal, *everyone, None) == [CAROL]
    exports.create("a", add_chap=GATE, remove_chap="carol")
    assert admitted(portal, *everyone, None) == [GATE]
    exports.create("a", no_chap=True)
    assert admitted(portal, None) == [None]


def test_every_account_has_discovery_and_mutual_chap_also_as_before(exports, portal):
    exports.create("a", mutual_chap=GATE, discovery_chap=True)
    exports.delete("a")
    exports.create("a", as_before=True)
    assert discovered(portal, ALICE) == discovered(portal, BOB) == ["a"]
    with pytest.raises(IscsiError):
        discovered(portal, ("bob", ALICE[1]))
    with (
        Session(portal, TARGET, initiator=HOST1, chap=ALICE),
        Session(portal, TARGET, initiator=HOST2, chap=BOB, mutual=GATE),
        pytest.raises(BusyError) as refusal,
    ):
        exports.create("a", mutual_chap=("gate", REPLACEMENT))
    assert refusal.value.context["by"] == HOST2


def test_one_account_is_never_taken_for_all(stack, exports, portal):
    with pytest.raises(InvalidArgumentError, match="bob"):
        exports.create("a", chap=ALICE)
    with pytest.raises(InvalidArgumentError, match="several"):
        exports.connect_script("a", "linux")
    with pytest.raises(NotFoundError):
        exports.connect_script("a", "linux", chap_user="carol")
    words = "iscsi", "connect-script", "a", "--for", "linux", "--chap", "bob", "--json"
    assert "chap_user=bob\n" in json.loads(stack.copygate(*words).stdout)["script"]
    exports.create("a", chap=CAROL, force=True)
    assert admitted(portal, ALICE, BOB, CAROL) == [CAROL]


def test_gateway_of_the_last_release_gets_no_second_account_unnoticed(
    stack, exports, gateways, portal
):
    path = {"gateway": "g2", "portals": [free_address()]}
    old = gateways("g2", AS_0_7)
    old.daemon.start()
    wait_until(lambda: "g2" in exports.gateways(), "the gateway's report")
    with pytest.raises(UnsupportedError, match="g2"):
        exports.create("a", **path, force=True)
    exports.create("a", **path, remove_chap="bob")
    with pytest.raises(UnsupportedError, match="g2"):
        exports.create("a", add_chap=BOB, force=True)

    old.daemon.stop()
    with pytest.raises(BusyError, match="g2"):
        exports.create("a", add_chap=BOB)
    exports.create("a", add_chap=BOB, force=True)
    old.daemon.start()
    wait_until(lambda: "first CHAP" in stack.copygate("status", status=None).stdout, "the report")
