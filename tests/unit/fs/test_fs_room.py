# SPDX-License-Identifier: BSD-3-Clause
"""How many bytes a mount may buffer, before and after its pool is measured."""

from types import SimpleNamespace

import pytest

from gateway.errors import UnsupportedError
from gateway.fs.service import room
from gateway.proto import cluster_pb2 as cl
from gateway.proto import fs_pb2 as pb


async def test_no_room_is_granted_until_the_pool_is_measured(monkeypatch):
    monkeypatch.setattr(room, "MEASURE_S", 0)
    status = cl.ClusterStatusResponse(pools=[{"name": "default", "free_bytes": room.MARGIN + 5}])
    rooms = room.Rooms(SimpleNamespace(status=lambda: status))
    assert rooms.limit("fs", 9, ()) == 0
    for is_known in (False, True):
        status.pools[0].free_known = is_known
        await rooms.prepare_mount(pb.FileSystem(name="fs", place="pool default"))
        assert rooms.limit("fs", 9, ()) == 5 * is_known


@pytest.mark.parametrize("fields", [{"data": "s3://bucket"}, {"place": "pool default"}])
async def test_place_that_can_never_be_measured_sets_no_limit(fields):
    def status():
        raise UnsupportedError("CurveBS has no status")

    rooms = room.Rooms(SimpleNamespace(status=status))
    await rooms.prepare_mount(pb.FileSystem(name="fs", **fields))
    assert rooms.limit("fs", 9, ()) == 9
