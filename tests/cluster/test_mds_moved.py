# SPDX-License-Identifier: BSD-3-Clause
"""The metadata move to etcd and back, and are backed up there, while volumes are used."""

from collections.abc import Callable
from pathlib import Path

import pytest
from support.cells import default_layout
from support.etcd import Etcd
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer

from gateway.core import Client

pytestmark = pytest.mark.timeout(180)

SIZE = 1 << 30


def test_a_store_moves_to_etcd_and_back_under_load(
    tmp_path: Path, stack_factory: Callable[..., Stack]
) -> None:
    etcd = Etcd(tmp_path).start()
    stack = stack_factory()
    shared = ("--etcd", etcd.endpoints[0])
    data = ("mds", "--data", stack.folder / "mds")
    stack.create_volume("disk", str(SIZE))
    writer = Writer(stack.gateway("disk").uri, default_layout(SIZE), seed=3).start()
    alone = stack.mds.argv

    def move(direction: str, *options: str) -> None:
        stack.mds.stop()
        stack.copygate(*data, *shared, "migrate", direction)
        stack.mds.argv = [*alone, *options]
        stack.mds.start()
        stack.create_volume(f"made-after{direction}", "1G")
        before = writer.stats.acknowledged
        wait_until(lambda: writer.stats.acknowledged > before + 500, "load")

    move("--to-etcd", *shared)
    stack.copygate(*data, "backup", tmp_path / "backup")
    move("--to-sqlite")
    writer.stop()
    assert writer.stats.reconnects == 0
    listed = {volume["path"] for volume in stack.copygate_json("volume", "list")}
    assert listed == {"/disk", "/made-after--to-etcd", "/made-after--to-sqlite"}

    # What is written where the backup knows of nothing tells its age, before a heartbeat does.
    with Client(stack.mds_address) as client, client.open_volume("made-after--to-sqlite") as volume:
        volume.pwrite(bytes(4096), 0)

    stack.mds.stop()
    stack.copygate(*data, "restore", "--set-aside", tmp_path / "backup")
    stack.mds.start()
    refused = stack.copygate("volume", "create", "new", "1G", status=8)
    assert "older than its chunkservers" in refused.stderr
    etcd.stop()
