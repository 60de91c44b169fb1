# SPDX-License-Identifier: BSD-3-Clause
"""The sessions and reservations of all gateways, through the MDS of a secured cluster."""

import copygate
import pytest
from gateway.proto.export_pb2 import ListExportsRequest
from support import scsi
from support.iscsi import missing
from support.iscsi_service import PREFIX, Iscsi, reaches
from support.libiscsi import INITIATOR, Session
from support.process import free_port
from support.secured import SecuredStack
from support.waiting import wait_until

from gateway.api import export_state
from gateway.api.export_connections import GatewaySession, Registration

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))


def connect(stack, identity):
    grpc = f"127.0.0.1:{stack.grpc_port}"
    return copygate.connect(stack.mds_address, mds_grpc=grpc, identity=identity)


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """The volume "a" on two gateways, with a session on each and one refused login."""
    with SecuredStack(tmp_path_factory.mktemp("c")) as stack, connect(stack, stack.admin) as admin:
        portals = {name: f"127.0.0.1:{free_port()}" for name in ("g1", "g2")}
        gateways = [Iscsi(stack, name) for name in portals]
        admin.volumes.create("a", "64M")
        try:
            for gateway in gateways:
                gateway.daemon.start()
                copygate.Exports(stack.session, gateway.folder).create(
                    "a", portals=[portals[gateway.name]], acl=[INITIATOR], lun=1
                )
            assert not reaches(portals["g2"], who="stranger")
            target = f"{PREFIX}:a"
            with Session(portals["g1"], target) as first, Session(portals["g2"], target):
                first.clear_attentions()
                wait_until(lambda: len(admin.exports.connections("a").sessions) == 2, interval=0.2)
                yield stack, admin, first
        finally:
            for gateway in gateways:
                gateway.close()


def test_sessions_of_all_gateways_are_shown(served):
    stack, admin, _ = served
    found = admin.exports.connections("a")
    assert admin.exports.gateways() == ("g1", "g2")
    assert found.sessions == tuple(GatewaySession(g, INITIATOR, "127.0.0.1") for g in ("g1", "g2"))
    assert [login.initiator for login in found.refused] == ["iqn.2026-11.test:stranger"]
    assert found.unknown == ()
    assert stack.copygate_json("iscsi", "sessions", "a") == copygate.to_json(found)
    assert "stranger" not in str(stack.session.call(ListExportsRequest()))


def test_sessions_of_silent_gateways_are_unknown(served, monkeypatch):
    exports = served[1].exports
    monkeypatch.setattr(export_state, "AWAY_MS", -1)
    found = exports.connections("a")
    assert (found.sessions, found.unknown, exports.gateways()) == ((), ("g1", "g2"), ())


def test_role_and_scope_apply(served):
    stack, admin, _ = served
    for identity in (stack.user("watcher", ["monitor"]), stack.user("reader", read=["a"])):
        with connect(stack, identity) as user:
            assert user.exports.connections("a") == admin.exports.connections("a")
    with connect(stack, stack.user("other", write=["b"])) as user:
        with pytest.raises(copygate.NotFoundError):
            user.exports.connections("a")
        assert "iqn" not in str(user._session.call(ListExportsRequest(logins_of="/a")))


def test_reservations_are_described(served):
    stack, admin, session = served
    assert admin.exports.connections("a").reservation is None
    session.good(bytes([0x16, 0, 0, 0, 0, 0]))  # RESERVE(6)
    assert admin.exports.connections("a").reservation == f"SCSI-2 RESERVE by {INITIATOR}"
    session.good(bytes([0x17, 0, 0, 0, 0, 0]))  # RELEASE(6)
    session.good(scsi.persistent_out(scsi.REGISTER_AND_IGNORE), scsi.reserve_parameters(0, 0xAB))
    assert not admin.exports.connections("a").registrations[0].holder
    for kind, words in ((5, "registrants only"), (7, "all registrants")):
        session.good(scsi.persistent_out(scsi.RESERVE, kind), scsi.reserve_parameters(0xAB))
        found = admin.exports.connections("a")
        assert found.reservation == f"write exclusive, {words}"
        assert found.registrations == (Registration(INITIATOR, "0x00000000000000ab", holder=True),)
        session.good(scsi.persistent_out(scsi.RELEASE, kind), scsi.reserve_parameters(0xAB))
    assert "0x00000000000000ab" in stack.copygate("iscsi", "sessions", "a").stdout


def test_snapshot_has_its_own_connections(served):
    _, admin, _ = served
    admin.snapshots.create("a@s")
    with pytest.raises(copygate.NotFoundError):
        admin.exports.connections("a@s")
    admin.exports.create("a@s", gateway="g1", portals=[f"127.0.0.1:{free_port()}"])
    found = admin.exports.connections("a@s")
    assert (found.sessions, found.registrations) == ((), ())
