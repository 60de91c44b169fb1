# SPDX-License-Identifier: BSD-3-Clause
"""MdsClient and the library send the same requests (decision 65)."""

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.curvebs import GIB, CurveBS

import gateway
from gateway.client.mds import MdsClient
from gateway.errors import ExistsError
from gateway.proto import nameserver2_pb2 as ns

PACKAGE = Path(gateway.__file__).parent
BUILDERS = {PACKAGE / "client/mds.py", PACKAGE / "client/_requests.py"}
# A request class that is called with fields, or chosen by a conditional expression.
BUILT = re.compile(r"\b(\w+Request)(?=\([^)]| if )")
OTHER_PURPOSES = {
    ("client/servers.py", "GetFileInfoRequest"),  # finds the leader
    ("mds/copysets/moves.py", "RetireChunkserverRequest"),  # stays inside the server
}


def test_requests_of_the_client_are_built_nowhere_else() -> None:
    built = {path: set(BUILT.findall(path.read_text())) for path in PACKAGE.rglob("*.py")}
    shared = {name for path in BUILDERS for name in built.pop(path)}
    repeated = {
        (str(path.relative_to(PACKAGE)), name)
        for path, names in built.items()
        for name in names & shared
    }
    assert repeated == OTHER_PURPOSES, "use Session.run or gateway/client/_requests.py"


@pytest.fixture
async def curve() -> AsyncIterator[CurveBS]:
    async with CurveBS().serving() as server:
        yield server


@pytest.fixture
async def client(curve: CurveBS) -> AsyncIterator[MdsClient]:
    async with MdsClient(curve.address, identity="none") as mds:
        await mds.create_folder("d")
        await mds.create_volume("d/a", 10 * GIB)
        yield mds


async def test_rename_keeps_an_existing_destination_on_curvebs(client: MdsClient) -> None:
    other = await client.create_volume("b", 10 * GIB)
    with pytest.raises(ExistsError):
        await client.rename("d/a", "b")
    assert await client.info("b") == other


async def test_snapshot_is_listed_and_deleted_on_curvebs(curve: CurveBS, client: MdsClient) -> None:
    curve.CreateSnapShot(ns.CreateSnapShotRequest(fileName="/d/a"), ns.CreateSnapShotResponse())
    assert [snapshot.path for snapshot in await client.list_snapshots("d/a")] == ["/d/a@1"]
    await client.delete_snapshot("d/a@1")
    assert not curve.snapshots


async def test_listing_has_allocated_sizes_on_curvebs(curve: CurveBS, client: MdsClient) -> None:
    curve.segments[curve.files["/d/a"].id].add(0)
    assert [volume.allocated for volume in await client.list("d")] == [GIB]
