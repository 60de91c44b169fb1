# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots of a volume that libcurve writes. It raises the epoch without naming its session."""

import pytest
import pytest_asyncio
from support.waiting import eventually

from gateway.mds.volumes.epochs import NUMBER_BIT
from gateway.proto import nameserver2_pb2 as ns

pytestmark = pytest.mark.asyncio


async def call(mds, method, **fields):
    request = getattr(ns, f"{method}Request")(fileName="/disk", **fields)
    response = await mds.call(request, getattr(ns, f"{method}Response"))
    assert response.statusCode == ns.kOK
    return response


async def is_pending(mds):
    return (await mds.client.list_snapshots("/disk"))[0].is_pending


@pytest_asyncio.fixture
async def spread_epochs(mds, beat):
    """Creates the volume. Returns a function that has its chunkserver confirm all epochs."""
    await mds.add_chunkserver()
    await mds.client.create_volume("/disk", 1 << 30)

    async def spread():
        told = await mds.client.heartbeat(beat())
        await mds.client.heartbeat(beat(epoch_revision=told.epoch_revision))
        return told.epochs

    return spread


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("calls", ["IncreaseFileEpoch OpenFile", "OpenFile IncreaseFileEpoch"])
async def test_snapshot_waits_for_libcurve_with_an_epoch(mds, spread_epochs, calls, restart):
    for method in calls.split():
        await call(mds, method)
    if restart:
        await mds.restart()
    await spread_epochs()
    assert (await mds.client.create_snapshot("/disk@now", wait_s=0)).is_pending


@pytest.mark.parametrize(
    ("before", "after", "fenced"),
    [
        ("IncreaseFileEpoch", "GetFileInfo", True),
        ("IncreaseFileEpoch", "OpenFile", False),
        ("IncreaseFileEpoch", "IncreaseFileEpoch", False),
        ("GetFileInfo", "GetFileInfo", False),  # its writes carry no epoch
    ],
)
async def test_takeover_fences_only_an_older_epoch(mds, spread_epochs, before, after, fenced):
    await call(mds, before)
    await call(mds, "OpenFile")
    ours = (await call(mds, "OpenFile", numbered=True, watches=True)).protoSession.sessionID
    await call(mds, "IncreaseFileEpoch", sessionID=ours, numbered=True)
    await call(mds, "CloseFile", sessionID=ours)
    await call(mds, after)
    await spread_epochs()
    assert (await mds.client.create_snapshot("/disk@now", wait_s=0)).is_pending != fenced


async def test_chunkservers_refuse_the_old_number_of_a_silent_libcurve(mds, spread_epochs):
    """libcurve keeps writing when it cannot reach the MDS."""
    await call(mds, "OpenFile")
    await mds.client.create_snapshot("/disk@now", wait_s=0)
    mds.clock.move(60)
    told = []

    async def final():
        told.extend(await spread_epochs())
        return not await is_pending(mds)

    await eventually(final)
    assert {e.epoch for e in told if e.file_id & NUMBER_BIT} == {2}
