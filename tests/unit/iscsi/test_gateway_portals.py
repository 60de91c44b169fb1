# SPDX-License-Identifier: BSD-3-Clause
"""The fixed portals that are proposed beside a floating address."""

from types import SimpleNamespace

from gateway.proto.export_pb2 import ListExportsResponse

from gateway.api import gateway_portals


def test_floating_address_is_not_proposed_although_a_gateway_reports_it():
    reply = ListExportsResponse()
    record = reply.exports.add().record
    record.floating = "192.0.2.50/24"
    for name, own in (("a", "192.0.2.1"), ("b", "192.0.2.2")):
        record.gateways.add(gateway=name, group=1, portals=["192.0.2.50:3260"], address=own)
        reply.gateways.add(gateway=name).addresses.add(ip=own, prefix_bits=24)
    reply.gateways[0].addresses.add(ip="192.0.2.50", prefix_bits=32)
    session = SimpleNamespace(call=lambda _: reply, grpc_address="192.0.2.1:6701")
    proposed = [one.portal for one in gateway_portals.proposals(session)]
    assert proposed == ["192.0.2.1:3260", "192.0.2.2:3260"]
    [choice] = gateway_portals.networks(session)
    assert choice.portals == {"a": ("192.0.2.1:3260",), "b": ("192.0.2.2:3260",)}
