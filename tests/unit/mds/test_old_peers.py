# SPDX-License-Identifier: BSD-3-Clause
"""Peers of releases before 0.7.0 are refused by name, and do not look healthy."""

import asyncio

import grpc
import pytest
from gateway.proto.daemons_pb2 import FileServiceReport
from gateway.proto.export_pb2 import GatewayReport

from gateway import core, releases
from gateway.client._capabilities import Capability, learn
from gateway.daemon import installation
from gateway.errors import CopygateError, UnsupportedError
from gateway.health import advice, faults, health
from gateway.mds.doors import grpc_server
from gateway.proto import nameserver2_pb2 as ns

OLD, LAST = {"version": "0.6.0"}, {"version": "0.7.0", "knows_grants": True}


async def status(mds):
    return health.describe(await mds.client.status(), "", {})


async def refused(call, peer):
    with pytest.raises(CopygateError, match=peer) as raised:
        await call
    assert releases.REMEDY in str(raised.value)


async def test_chunkserver_is_refused_until_it_is_upgraded(mds, beat):
    await refused(mds.add_chunkserver(knows_grants=None), "127.0.0.1:8201")
    assert not (await status(mds)).chunkservers

    await mds.add_chunkserver()
    await refused(mds.client.heartbeat(beat(installation=OLD)), "chunkserver at 127.0.0.1")
    found = await status(mds)
    assert not found.chunkservers[0].online
    assert any(releases.REMEDY in fault.what for fault in faults.of_cluster(found))
    assert next(advice._disks(found)).startswith("upgrade chunkserver 1")

    await mds.client.heartbeat(beat(installation=LAST))
    [server] = (await status(mds)).chunkservers
    assert (server.online, server.refused) == (True, None)


async def test_gateway_is_refused_and_not_listed(mds):
    await mds.client.list_exports(report=GatewayReport(gateway="g1", installation=LAST))
    assert await mds.client.list_gateways()
    old = GatewayReport(gateway="g1", installation=OLD)
    await refused(mds.client.list_exports(report=old), "gateway g1")
    assert not await mds.client.list_gateways()


async def test_file_service_is_refused_and_shown_as_offline(mds):
    def report(installed):
        return mds.client.call(FileServiceReport(address="a:1", leads=True, installation=installed))

    await refused(report(OLD), "service at a:1")
    [service] = (await status(mds)).file_services
    assert service.state == "offline"
    assert releases.REMEDY in service.problem

    await report(LAST)
    assert [one.state for one in (await status(mds)).file_services] == ["leads"]


async def test_only_old_clients_of_copygate_cannot_open(mds):
    await mds.add_chunkserver()
    await mds.client.create_volume("/v", 1 << 30)

    def open_as(version):
        process = {"program": "nbdkit"}
        return mds.client.call(
            ns.OpenFileRequest(fileName="/v", clientVersion=version, process=process)
        )

    await refused(open_as("copygate 0.6.0"), "nbdkit at 127.0.0.1")
    assert not await mds.client.clients("/v")
    for version in ("copygate 0.7.0", "copygate 0.10.0", "0.0.6", "1.2.7+abc", None):
        assert (await open_as(version)).statusCode == ns.kOK


async def test_core_shows_the_refusal(mds, monkeypatch):
    def open_volume():
        with core.Client(str(mds.server.addresses[0]), owner="alice") as client:
            client.open_volume("/v")

    await mds.client.create_volume("/v", 1 << 30)
    monkeypatch.setattr(releases, "OLDEST", "99.0")
    await refused(asyncio.to_thread(open_volume), "is older than")


async def test_metadata_server_is_asked_for_its_release(mds, monkeypatch):
    def failure_as_in_the_last_release(_, error):
        return grpc_server._refusal(grpc.StatusCode.INVALID_ARGUMENT, str(error))

    async def learned_from(version):
        monkeypatch.setattr(installation.THIS, "version", version)
        await mds.restart()
        return await learn(mds.client)

    assert Capability.SERVICES in await learned_from("0.6.0"), "the first reply is enough"
    monkeypatch.setattr(grpc_server, "_failure", failure_as_in_the_last_release)
    assert Capability.SERVICES in await learned_from("0.7.0")
    with pytest.raises(UnsupportedError, match="metadata server at 127") as raised:
        await learned_from("0.6.0")
    assert raised.value.hint == releases.REMEDY
