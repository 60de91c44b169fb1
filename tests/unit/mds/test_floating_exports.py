# SPDX-License-Identifier: BSD-3-Clause
"""The MDS's part in floating addresses: who yields a volume, and what it tells of the gateways."""

from gateway.proto import export_pb2 as ex
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns


async def export(mds, name, floating=None):
    await mds.client.create_volume(name, 1 << 30)
    record = iscsi_pb2.ExportRecord(iqn=f"iqn.2026-11.test:{name}", floating=floating)
    record.luns.add(lun=1, volume=f"/{name}")
    await mds.client.change_export(record, 0)


async def opens(mds, name, gateway):
    process = ns.ClientProcess(program="test", gateway=gateway)
    request = ns.OpenFileRequest(
        fileName=f"/{name}", process=process, onlyWriter=True, watches=True
    )
    return (await mds.call(request, ns.OpenFileResponse)).statusCode == ns.kOK


async def test_gateways_of_a_floating_address_yield_only_to_each_other(mds):
    await export(mds, "fixed")
    await export(mds, "floats", "10.0.0.50/24")
    await export(mds, "nbd", "10.0.0.50/24")
    assert [await opens(mds, "fixed", one) for one in ("g1", "g2")] == [True, False]
    assert [await opens(mds, "floats", one) for one in ("g1", "g2", None)] == [True, True, False]
    assert [await opens(mds, "nbd", one) for one in (None, "g1")] == [True, False]


async def test_connections_are_told_only_for_the_addresses_of_visible_exports(mds):
    await export(mds, "v", "10.0.0.50/24")
    report = ex.GatewayReport(gateway="new", installation={"knows_grants": True})
    for ip in ("10.0.0.50", "10.0.0.51"):
        report.floating.connections.add(ip=ip, hosts=["10.0.0.9:50000"])
    await mds.client.list_exports(report=report)
    [new] = await mds.client.list_gateways()
    assert list(new.floating.connections) == report.floating.connections[:1]
