# SPDX-License-Identifier: BSD-3-Clause
"""What a gateway reports about the pool of each volume."""

import asyncio
from types import SimpleNamespace

import pytest
from support.waiting import LIMIT_S

from gateway.errors import AccessError, UnavailableError, UnsupportedError
from gateway.iscsi import space
from gateway.mds.security.rules import rule_for
from gateway.proto import cluster_pb2 as cl
from gateway.proto import export_pb2 as ex
from gateway.proto import nameserver2_pb2 as ns

GIB = 1 << 30
OK = {"space": {"room_bytes": 50 * GIB}}
LOW = {"space": {"room_bytes": 9 * GIB, "nearly_full": True}}
FULL = {"space": {"shortage": cl.SpaceReport.SPACE}}
SILENT = {"online": False, "state": cl.ChunkserverStatus.UNSTABLE}
OFFLINE = {"online": False, "state": cl.ChunkserverStatus.OFFLINE}


def cluster(*servers, **pool):
    status = cl.ClusterStatusResponse()
    for name, free in (("default", 7), ("fast", 8)):
        status.pools.add(name=name, replicas=3, copysets=1, free_bytes=free, used_bytes=3, **pool)
    for server in servers:
        status.chunkservers.add(**{"online": True, "capacity_bytes": 100 * GIB, **server})
    return status


def client_of(*replies):
    """Fails at a request beyond the replies."""
    left = list(replies)

    async def status():
        if isinstance(reply := left.pop(0), Exception):
            raise reply
        return reply

    return SimpleNamespace(status=status)


def volume(pool="default", link=None):
    return SimpleNamespace(pool=pool, link=link)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (cluster(OK, OK, OK), "ok:7:3"),
        (cluster(OK, LOW, OK), "low:7:3"),
        (cluster(OK, FULL, OK), "low:7:3"),
        (cluster(OK, OK, OFFLINE), "ok:7:3"),
        (cluster(OK, {**LOW, "pool": "fast"}), "ok:7:3"),
        (cluster(OK, {**LOW, "retiring": True}), "ok:7:3"),
        (cluster(OK, OK, SILENT), "unknown"),
        (cluster(OK, LOW, SILENT), "low"),
        (cluster(OFFLINE), "unknown"),
        (cluster(OK, leaderless=1), "ok"),
    ],
)
async def test_report_follows_the_disks_of_the_pool(status, expected):
    assert await space.read(client_of(status), {"/v": volume()}) == {"/v": expected}


async def test_one_request_serves_all_volumes():
    volumes = {f"/{n}": volume(pool) for n, pool in enumerate(["fast", "", "undeclared"] * 40)}
    reports = await space.read(client_of(cluster(OK, {**LOW, "pool": "fast"})), volumes)
    assert list(reports.values()) == ["low:8:3", "ok:7:3", "ok:7:3"] * 40


async def test_ceph_image_has_no_report_and_needs_no_request():
    assert await space.read(client_of(), {"/image": volume("", ns.RbdLink())}) == {}


async def test_mds_without_pool_reports_gives_a_warning_without_figures():
    status = cluster(LOW)
    status.ClearField("pools")
    assert await space.read(client_of(status), {"/v": volume()}) == {"/v": "low"}


@pytest.mark.parametrize("error", [UnavailableError, AccessError, UnsupportedError])
async def test_space_is_unknown_without_a_status_and_a_failing_target_blocks_no_other(
    monkeypatch, error
):
    sent = asyncio.Queue()

    async def fail(_parameters_of):
        raise UnavailableError("tgtd does not respond")

    async def record(parameters_of):
        sent.put_nowait(parameters_of("/v"))

    monkeypatch.setattr(space, "CHECK_S", 0)
    targets = {"a": SimpleNamespace(update_luns=fail), "b": SimpleNamespace(update_luns=record)}
    client = client_of(cluster(OK), *[error("no status")] * 9)
    task = asyncio.create_task(space.keep_reporting(client, targets, lambda: {"/v": volume()}))
    async with asyncio.timeout(LIMIT_S):
        assert [await sent.get(), await sent.get()] == ["space=ok:7:3", "space=unknown"]
    task.cancel()


def test_every_role_that_may_run_a_gateway_may_read_the_status():
    request = ex.ListExportsRequest(report=ex.GatewayReport(gateway="g"))
    serving = rule_for("copygate.ExportService", "ListExports", request)
    assert serving.roles <= rule_for("copygate.ClusterService", "Status", None).roles
