# SPDX-License-Identifier: BSD-3-Clause
"""The space that snapshots take comes back."""

import contextlib
import os
import random
from pathlib import Path

import pytest
from support.tools import copygate, copygate_json
from support.up import Up
from support.waiting import wait_until

from gateway.core import Client

MIB = 1 << 20
SIZE = 48 * MIB
"""Three chunks."""


def used(folder: Path) -> int:
    """What the chunk files take on the disk, when the disk has them."""
    total = 0
    for path in folder.rglob("chunks/*/chunk_*"):
        # One may be deleted in this moment.
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file.fileno())
            total += os.fstat(file.fileno()).st_blocks * 512
    return total


def await_none(*command: str) -> None:
    """Waits until the command lists nothing."""
    wait_until(lambda: not copygate_json(*command), "an empty list")


@pytest.mark.parametrize("replicas", [1, 3])
def test_what_snapshots_and_clones_take_comes_back_with_the_last_one(
    replicas: int, tmp_path: Path
) -> None:
    data, pick = tmp_path / "up", random.Random(1)
    options = ("--replicas", str(replicas))
    content = bytearray(pick.randbytes(SIZE))
    for _ in range(2):  # both places for the chunks' metadata are used then
        with Up(data, *options) as up, Client(up.ready["mds"]) as client:
            with client.open_volume("disk") as volume:
                volume.pwrite(bytes(content), 0)
            up.daemon.stop()
    before = used(data)
    assert before >= replicas * SIZE
    with Up(data, *options) as up, Client(up.ready["mds"]) as client:
        where = ("--mds", up.ready["mds"], "--mds-grpc", up.ready["mds_grpc"])

        def write(name: str, offset: int) -> None:
            with client.open_volume(name) as volume:
                volume.pwrite(pick.randbytes(4 * MIB), offset)

        copygate(*where, "snapshot", "create", "disk@a")
        for offset in (0, 20 * MIB, 40 * MIB):
            write("disk", offset)
        copygate(*where, "clone", "disk@a", "copy")
        write("copy", 8 * MIB)
        copygate(*where, "snapshot", "create", "copy@b")
        write("copy", 8 * MIB)
        most = before + replicas * 5 * 4 * MIB
        wait_until(lambda: used(data) >= most, "the chunk files")
        copygate(*where, "flatten", "copy")
        kept = copygate_json(*where, "snapshot", "rollback", "disk@a", "--take-over")["kept"]
        copygate(*where, "volume", "delete", "copy", "--permanent", "--with-snapshots")
        await_none(*where, "volume", "list", "--deleted")
        copygate(*where, "snapshot", "delete", "disk@a", kept)
        await_none(*where, "snapshot", "list", "disk")
        # A replica hears some seconds late that the last entry of an idle copyset counts.
        wait_until(lambda: used(data) < before + MIB, "the replicas' space")
        up.daemon.stop()
    # Where a file is in more pieces the file system may need a block to say so.
    # Each of its two slots also keeps the block of its region map.
    assert used(data) <= before + replicas * 3 * 4096 * SIZE // (16 * MIB)
    with (
        Up(data, *options) as up,
        Client(up.ready["mds"]) as client,
        client.open_volume("disk") as volume,
    ):
        assert volume.pread(SIZE, 0) == content
