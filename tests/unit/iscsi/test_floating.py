# SPDX-License-Identifier: BSD-3-Clause
"""The records of exports with a floating address, and their health."""

import pytest
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord

from gateway.errors import ExistsError, InvalidArgumentError, UnavailableError
from gateway.health import condition, paths
from gateway.iscsi import discovery, floating, records
from gateway.iscsi.vrrp.keepalived import MISSING

ADDRESS = "10.0.0.50/24"


def report(number, address=None, problem=""):
    found = GatewayReport(gateway=f"g{number}")
    ip, _, bits = (address or f"10.0.0.{number}/24").partition("/")
    found.addresses.add(ip=ip, interface="eth0", prefix_bits=int(bits))
    found.floating.problem = problem
    return found


def choose(running, address=ADDRESS, record=None, others=(), stopped=()):
    record = record or ExportRecord(iqn="new")
    return floating.choose(record, floating.parse(address), [*others, record], running, stopped)


def export(name="a", numbers=(1, 2, 3), address=ADDRESS):
    record = ExportRecord(iqn=f"iqn.2026-11.test:{name}", anyone=True)
    record.luns.append(ExportLun(lun=1, volume=f"/{name}"))
    return floating.applied(record, choose([*map(report, numbers)], address))


@pytest.mark.parametrize(
    "text",
    [
        *("", "10.0.0.50", "10.0.0.50/32", "10.0.0.0/24", "10.0.0.255/24", "10.0.0.50/33"),
        *("127.0.0.2/8", "224.0.0.18/24", "fe80::5/64", "fd00::5%eth0/64", "fd00::5", "host/24"),
    ],
)
def test_address_that_cannot_float_is_refused(text):
    with pytest.raises(InvalidArgumentError, match="not a valid floating address"):
        floating.parse(text)


def test_address_is_stored_in_one_notation():
    assert export(address=" 10.0.0.50/255.255.255.0").floating == ADDRESS
    choice = choose([report(1, "fd00::1/64")], "FD00:0::50/64")
    assert (choice.floating, choice.portals) == ("fd00::50/64", {"g1": ("[fd00::50]:3260",)})


def test_every_gateway_of_the_subnet_gets_the_same_port_and_the_others_are_named():
    running = [report(1), report(2), report(3, "10.0.1.3/24"), report(4, problem=MISSING)]
    choice = choose(running, stopped=["g5"])
    assert choice.addresses == {"g1": "10.0.0.1", "g2": "10.0.0.2"}
    assert [(one.gateway, one.reason) for one in choice.omitted] == [
        ("g3", "it has no address in 10.0.0.0/24"),
        ("g4", MISSING),
        ("g5", "it is not running"),
    ]
    record = export()
    for name in ("g1", "g2"):
        wanted = records.wanted(record, records.Access(name, "mds:1", "owner"))
        assert (wanted.portals, wanted.floating) == ({"10.0.0.50:3260"}, "10.0.0.50")
        assert all({"group=1", "floating=yes"} <= {*u.options.split(";")} for u in wanted.luns)
        lines = discovery.text([record], name).splitlines()
        assert lines[1:] == [f"group 1 {name}", "portal 10.0.0.50:3260,1"]


@pytest.mark.parametrize("address", ["10.0.0.255/16", "10.0.0.50/25"])
def test_prefix_must_be_that_of_the_gateways(address):
    with pytest.raises(UnavailableError, match=r"its subnet is 10\.0\.0\.0/24"):
        choose([report(1)], address)


def test_without_keepalived_the_error_says_what_to_install():
    with pytest.raises(UnavailableError, match="apt install keepalived"):
        choose([report(1, problem=MISSING)])


def test_gateway_that_is_down_keeps_its_place_and_a_moved_one_gets_its_new_address():
    running = [report(1, "10.0.0.21/24"), report(2), report(4)]
    wanted = {"g1": "10.0.0.21", "g2": "10.0.0.2", "g3": "10.0.0.3", "g4": "10.0.0.4"}
    for choice in (
        choose(running, record=export(), stopped=["g3"]),
        choose(running, others=[export()], stopped=["g3"]),
    ):
        assert (choice.addresses, choice.omitted) == (wanted, ())


def test_only_gateways_of_all_its_exports_hold_an_address():
    shared = [export("a", (1, 2, 3)), export("b", (2, 3, 4)), export("c", (1,), "10.0.0.51/24")]
    assert floating.members(shared, "10.0.0.50") == {"g2": "10.0.0.2", "g3": "10.0.0.3"}


def test_last_gateway_of_a_shared_address_is_not_removed():
    shared = [export("a"), export("b", (1,))]
    floating.check_holder_remains(export("a", (1, 3)), shared)
    floating.check_holder_remains(export("a", (2, 3)), shared[:1])
    with pytest.raises(InvalidArgumentError, match="no other gateway serves all"):
        floating.check_holder_remains(export("a", (2, 3)), shared)


def test_conflicting_addresses_are_refused():
    with pytest.raises(ExistsError, match="address of the gateway g1"):
        choose([report(1)], "10.0.0.1/24")
    with pytest.raises(ExistsError, match="address of the gateway g3"):  # which is down
        choose([report(1)], "10.0.0.3/24", others=[export()])
    with pytest.raises(ExistsError, match="same VRRP router ID"):
        choose([report(1, "10.0.0.1/16")], "10.0.1.50/16", others=[export()])
    assert choose([report(1, "10.0.1.1/24")], "10.0.1.50/24", others=[export()]).addresses


def test_fixed_portals_and_floating_addresses_do_not_mix():
    def change(portal):
        return records.Change("/a", "g1", portals=(portal,), allow_remote=True, anyone=True)

    with pytest.raises(InvalidArgumentError, match="has the floating address"):
        records.changed(export(), change("10.0.0.1:3260"), [])
    with pytest.raises(ExistsError, match="is a floating address"):
        records.changed(ExportRecord(iqn="b"), change("10.0.0.50:3261"), [export()])


def problems(**gateways):
    """The arguments have the fields of each running gateway's report."""
    record, targets = export(), {}
    for name, fields in gateways.items():
        luns = [GatewayReport.Lun(lun=1, state=fields.pop("state", "standby"))]
        target = GatewayReport.Target(iqn=record.iqn, open_portals=1, luns=luns, **fields)
        target.serving = not target.reason
        targets[name] = {record.iqn: target}
    return [*condition.of_lun(paths.describe(record, record.luns[0], targets, str))]


def test_holder_is_healthy_before_the_first_login():
    assert not problems(g1={"held_s": 0}, g2={}, g3={"state": "active"})


def test_address_without_a_holder_is_a_fault():
    [fault] = problems(g1={"state": "active"}, g2={}, g3={})
    assert fault.serious
    assert "no gateway has that address" in fault.what


def test_lost_standby_is_a_fault_only_if_it_was_the_last():
    [warning] = problems(g1={"held_s": 9}, g2={})
    [fault] = problems(g1={"held_s": 9}, g2={"state": "unavailable", "reason": "no link"})
    assert (warning.code, warning.serious) == ("path_lost", False)
    assert (fault.code, fault.serious) == ("no_standby", True)
    assert "no link" in fault.what


def test_two_holders_are_a_fault_that_names_the_protocol():
    [fault] = problems(g1={"held_s": 90, "state": "active"}, g2={"held_s": 9, "rival": "g1"}, g3={})
    assert fault.serious
    assert "several holders" in fault.what
    assert "protocol 112" in fault.hint


def test_last_report_of_a_dead_holder_is_no_conflict_and_hides_no_fault():
    dead = {"held_s": 900, "state": "active"}
    assert not problems(g1={**dead}, g2={"held_s": 2}, g3={})
    failing = {"held_s": 2, "state": "unavailable", "reason": "another client writes"}
    [fault] = problems(g1=dead, g2=failing, g3={})
    assert fault.serious
    assert "another client writes" in fault.what
