# SPDX-License-Identifier: BSD-3-Clause
"""What is written down for initiators that ask for targets."""

from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord, GatewayPortals

from gateway.iscsi import discovery


def test_all_gateways_are_told_by_the_addresses_that_others_reach() -> None:
    record = ExportRecord(
        iqn="iqn.2026-11.test:a",
        luns=[ExportLun(lun=1, volume="/a")],
        acl=["iqn.2026-11.test:host"],
        gateways=[
            GatewayPortals(gateway="g1", group=1, portals=["0.0.0.0:3260", "127.0.0.1:3261"]),
            GatewayPortals(gateway="g2", group=2, portals=["[::]:3260", "192.0.2.2:3260"]),
        ],
    )
    empty = ExportRecord(iqn="iqn.2026-11.test:b", gateways=[GatewayPortals(gateway="g1", group=1)])
    assert discovery.text([record, empty], "g1").splitlines() == [
        "target iqn.2026-11.test:a",
        "group 1 g1",
        "peer 2 g2",
        "allow iqn.2026-11.test:host",
        "any4 3260,1",
        "local 127.0.0.1:3261,1",
        "portal 192.0.2.2:3260,2",
    ]
    assert discovery.text([record], "g2").splitlines() == [
        "target iqn.2026-11.test:a",
        "peer 1 g1",
        "group 2 g2",
        "allow iqn.2026-11.test:host",
        "any6 3260,2",
        "portal 192.0.2.2:3260,2",
        "any4 3260,2",
    ]
    assert discovery.text([], "g1") == ""
