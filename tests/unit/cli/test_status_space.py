# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate status` says of disks without room for new data."""

from types import SimpleNamespace

import pytest

from gateway.chunkserver.reports import space_report
from gateway.cli import status
from gateway.health import advice, health
from gateway.proto import cluster_pb2 as cl

GIB = 1 << 30


def space(*, room: int = 50 * GIB, inodes: int = 0, free: int = 0, shortage: int = 0):
    stats = SimpleNamespace(
        capacity_bytes=100 * GIB,
        room_bytes=room,
        total_inodes=inodes,
        free_inodes=free,
        shortage=shortage,
    )
    return space_report(stats)


def described(*spaces: cl.SpaceReport, full: int = 0, metadata_full: str = ""):
    response = cl.ClusterStatusResponse(
        volumes=1,
        allocated_bytes=GIB,
        version="",
        replicas=3,
        copysets=cl.CopysetSummary(
            copysets=2, leaderless=0, without_majority=0, degraded=0, changing=0, full=full
        ),
        zones_missing=0,
        metadata_full=metadata_full,
    )
    for number, report in enumerate(spaces, 1):
        response.chunkservers.add(
            id=number,
            address="",
            data_directory="",
            online=True,
            capacity_bytes=100 * GIB,
            used_bytes=0,
            copysets=2,
            leaders=1,
            zone="",
            retiring=False,
            lagging=0,
            space=report,
        )
    return health.describe(response, "", {})


def test_nearly_full_is_a_warning_and_no_fault(capsys):
    data = described(space(room=9 * GIB), space())
    assert data.healthy
    assert data.warnings == ("the disk of chunkserver 1 is nearly full: 9 GiB left",)
    status._show(data)
    assert "online, nearly full" in capsys.readouterr().out


def test_few_inodes_are_nearly_full():
    data = described(space(inodes=1000, free=99), space(inodes=1000, free=100))
    assert [s.space.nearly_full for s in data.chunkservers] == [True, False]


@pytest.mark.parametrize(
    ("shortage", "name", "text"), [(1, "space", "full"), (2, "inodes", "full: no inodes left")]
)
def test_a_disk_without_room_is_not_healthy_and_says_what_lacks(shortage, name, text):
    data = described(space(room=0, shortage=shortage), space(), space())
    assert not data.healthy
    assert data.chunkservers[0].space.shortage == name
    assert data.chunkservers[0].space.state == text
    assert advice.headline(data).startswith("DEGRADED")


def test_refused_data_is_the_headline():
    full = space(room=0, shortage=1)
    data = described(full, full, space(), full=2)
    assert advice.headline(data).startswith("FULL")
    assert "2 full: new data is refused" in advice.copyset_summary(data)


def test_a_full_metadata_store_is_not_healthy():
    data = described(space(), metadata_full="the disk of the metadata store is full")
    assert not data.healthy
    assert advice.headline(data).startswith("FULL")
