# SPDX-License-Identifier: BSD-3-Clause
"""The choice of a portal on every gateway."""

import pytest
from gateway.proto.conditions_pb2 import LunFacts
from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord, GatewayPortals

from gateway.errors import InvalidArgumentError
from gateway.health import single_paths
from gateway.iscsi.all_gateways import GATEWAYS_MAX, Gateways

TWO_NETWORKS = ("172.17.0.1/16 10.0.0.1/24 10.9.0.1/24", "172.17.0.1/16 10.0.0.2/24 10.9.0.2/24")


def record(**portals):
    return ExportRecord(
        gateways=[GatewayPortals(gateway=g, portals=[p]) for g, p in portals.items()]
    )


def choose(*machines, target=None, other=None, preferred=(), stopped=()):
    reports = [GatewayReport(gateway=f"g{number}") for number in range(1, len(machines) + 1)]
    for report, addresses in zip(reports, machines, strict=True):
        for ip, _, bits in (one.partition("/") for one in f"{addresses} 127.0.0.1/8".split()):
            report.addresses.add(ip=ip, interface="eth", prefix_bits=int(bits) if bits else None)
    records = [one for one in (target, other) if one]
    return Gateways(reports, stopped, records, preferred).choose(target or record(), None)


def portals(*machines, **options):
    return " ".join(sum(choose(*machines, **options).portals.values(), ()))


def test_network_is_that_of_the_target_then_of_other_exports_then_of_the_cluster():
    storage, lan = record(g1="10.9.0.1:3260"), record(g1="10.0.0.1:3261")
    assert portals(*TWO_NETWORKS) == "10.0.0.1:3260 10.0.0.2:3260"
    assert portals(*TWO_NETWORKS, preferred=["10.9.0.2"]) == "10.9.0.1:3260 10.9.0.2:3260"
    assert portals(*TWO_NETWORKS, other=storage, preferred=["10.0.0.1"]).startswith("10.9.0.1")
    assert portals(*TWO_NETWORKS, other=storage, target=lan) == "10.0.0.2:3261"


def test_gateway_without_a_link_in_the_network_gets_no_portal_elsewhere():
    found = choose(*TWO_NETWORKS, "10.0.0.3/24", other=record(g1="10.9.0.1:3260"), stopped=["g4"])
    assert [*found.portals] == ["g1", "g2"]
    assert {one.gateway for one in found.omitted} == {"g3", "g4"}


@pytest.mark.parametrize(
    "machines",
    [("10.0.1.5/24", "10.0.2.5/24"), ("10.0.0.1", "10.0.0.2"), ("fd00::1/64", "fd00::2/64")],
    ids=["routed", "earlier release", "IPv6"],
)
def test_machines_with_one_address_all_get_a_portal(machines):
    assert [*choose(*machines).portals] == ["g1", "g2"]


def test_loopback_portal_stays_and_its_gateway_becomes_reachable():
    found = portals(*TWO_NETWORKS, target=record(g1="127.0.0.1:3261"))
    assert found == "127.0.0.1:3261 10.0.0.1:3260 10.0.0.2:3260"


def test_second_gateway_of_a_machine_and_those_above_the_limit_are_omitted():
    assert portals("10.0.0.1/24", "10.0.0.1/24") == "10.0.0.1:3260"
    found = choose(*(f"10.0.0.{number}/24" for number in range(1, 21)))
    assert (len(found.portals), len(found.omitted)) == (GATEWAYS_MAX, 20 - GATEWAYS_MAX)


def test_machines_with_only_loopback_are_refused():
    with pytest.raises(InvalidArgumentError):
        choose("", "")


def test_two_gateways_on_one_machine_are_a_single_path():
    def lun(volume, *gateways):
        return LunFacts(volume=volume, paths=[LunFacts.Path(gateway=one) for one in gateways])

    luns = [lun("/a", "g1", "g2"), lun("/b", "g1", "silent"), lun("/c", "silent")]
    assert dict(single_paths.find(luns, {"g1": "m", "g2": "m"})) == {"/a": "m", "/c": "silent"}
