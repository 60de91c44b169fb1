# SPDX-License-Identifier: BSD-3-Clause
"""An export whose portal cannot be served is refused before it is recorded."""

import socket

import pytest
from gateway.proto.export_pb2 import GatewayReport, ListExportsRequest
from gateway.proto.iscsi_pb2 import ExportRecord
from support.iscsi import missing
from support.process import free_address
from support.waiting import wait_until

from gateway.api import export_portals
from gateway.api.exports import Exports
from gateway.base.session import Session
from gateway.errors import BusyError, UnsupportedError
from gateway.iscsi.export_records import former_export, list_exports

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

REMOTE = {"allow_remote": True, "anyone": True}


@pytest.fixture
def taken():
    with socket.create_server(("127.0.0.1", 0)) as other:
        yield f"127.0.0.1:{other.getsockname()[1]}"


@pytest.fixture
def session(stack):
    with Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}") as made:
        yield made


@pytest.fixture
def exports(iscsi, session):
    """As on another machine than the gateway's."""
    made = Exports(session, iscsi.stack.folder / "none")
    wait_until(made.gateways, "the gateway's first report")
    return made


def test_refused_export_leaves_nothing_behind(iscsi, session, exports, taken):
    before = list_exports(session)
    refusal = iscsi.command("export", "a", "--portal", taken, status=BusyError.exit_code).stderr
    assert taken in refusal and "another program" in refusal
    for portals, why in (
        ([free_address(), taken], "another program"),
        ([taken.replace("127.0.0.1", "0.0.0.0")], "another program"),  # noqa: S104 - it is refused
        (["192.0.2.77:3260"], "does not have that address"),
    ):
        with pytest.raises(BusyError, match=why):
            exports.create("a", portals=portals, **REMOTE)
    assert list_exports(session) == before
    assert former_export(session, "/a", as_before=True) is None

    exports.create("a", portals=[portal := free_address()])
    before = list_exports(session)
    with pytest.raises(BusyError, match=taken):
        exports.create("a", portals=[taken])
    assert list_exports(session) == before
    iscsi.stack.create_volume("b", "1G")
    assert exports.create("b", portals=[portal]).changed  # targets share the gateway's own port


def test_target_that_has_lost_its_port_is_a_fault_and_takes_no_volume(iscsi, exports, taken):
    iscsi.daemon.stop()
    done = exports.create("a", gateway="g1", portals=[taken])
    assert not done.gateway_running
    iscsi.daemon.start()
    wait_until(lambda: any(done.iqn in s and taken in s for s in iscsi.log.read_text().split("\n")))

    def faults():
        return iscsi.stack.copygate("status", "--check", status=1).stdout

    wait_until(lambda: taken in faults(), "the fault", interval=0.3)
    assert "/a is not served" in faults()
    iscsi.stack.create_volume("b", "1G")
    with pytest.raises(BusyError, match=taken):
        exports.create("b", iqn=done.iqn)
    assert exports.create("a", timeout=30).changed
    exports.create("a", portals=[free_address()])
    wait_until(lambda: iscsi.state_of("a") == "serving", interval=0.2)


def _record(gateway, portal, **fields):
    record = ExportRecord(iqn="iqn.2026-11.test:a", **fields)
    record.gateways.add(gateway=gateway, group=1, portals=[portal])
    return record


def test_only_a_gateway_that_can_check_refuses(session, exports, taken, monkeypatch):

    def check(*arguments, **fields):
        export_portals.check_change(session, ExportRecord(), _record(*arguments, **fields))

    port = taken.partition(":")[2]
    check("g1", f"192.0.2.50:{port}", floating="192.0.2.50/24")  # a standby lacks the address
    with pytest.raises(BusyError):
        check("g1", taken, floating="127.0.0.1/8")
    report = GatewayReport(gateway="earlier", installation={"knows_grants": True})
    session.call(ListExportsRequest(report=report))
    check("earlier", taken)

    def as_earlier_mds(*_, **__):
        raise UnsupportedError("no such method")

    monkeypatch.setattr(type(session), "_call", as_earlier_mds)
    check("g1", taken)
