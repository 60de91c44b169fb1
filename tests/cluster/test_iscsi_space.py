# SPDX-License-Identifier: BSD-3-Clause
"""A gateway reports the space of each volume's pool, and warns when a real disk fills up."""

import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import scsi
from support.iscsi import missing
from support.iscsi_service import PREFIX, reaches
from support.raw_iscsi import RawSession
from support.tools import run
from support.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small file system"),
    pytest.mark.timeout(180),
]

IQN = f"{PREFIX}:a"
MIB = 1 << 20
AVAILABLE, USED = 1, 2
SOFT_THRESHOLD = 0x3807
TOPOLOGY = '[[pool]]\nname = "small"\nreplicas = 1\n'


@pytest.fixture
def small_disk(stack) -> Iterator[Path]:
    """The only disk of the pool "small"."""
    (stack.folder / "topology.toml").write_text(TOPOLOGY)
    stack.copygate("topology", "apply", stack.folder / "topology.toml")
    disk = stack.folder / "chunkserver-2"
    disk.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=400m", "copygate-test", disk)
    try:
        stack.add_chunkserver("--pool", "small", "--wal-size", "64M", "--reserve", "32M")
        yield disk
    finally:
        run("umount", "-l", disk)


def figures(portal: str, lun: int = 1) -> dict[int, int]:
    with RawSession(portal, IQN, lun=lun) as session:
        return scsi.resources_of(session.run(scsi.log_sense(0x0C), in_length=255).data)


def is_warned(portal: str, lun: int = 1) -> bool:
    with RawSession(portal, IQN, lun=lun) as session:
        session.run(scsi.test_unit_ready())  # takes the unit attention of the login
        first, second = (session.execute(scsi.write16(0, 8), b"d" * 4096) for _ in range(2))
    assert second.status == scsi.GOOD
    return first.code == SOFT_THRESHOLD


@pytest.mark.usefixtures("frequent_checks")
def test_hosts_are_warned_about_the_pool_that_holds_their_volume(stack, iscsi, small_disk):
    def shows_small_pool(lun):
        pools = stack.copygate_json("pool", "list")
        pool = next(pool for pool in pools if pool["name"] == "small")
        return figures(portal, lun) == {AVAILABLE: pool["free"] // MIB, USED: pool["used"] // MIB}

    stack.create_volume("b", "64M")
    (portal,) = iscsi.export("a")["portals"]
    iscsi.export_as_is("b", "--iqn", IQN, "--lun", "2")
    with RawSession(portal, IQN, lun=2) as session:
        assert session.run(scsi.write16(0, 4096), b"d" * 2 * MIB).status == scsi.GOOD
    wait_until(lambda: figures(portal, 2).get(USED), "the default pool's figures", interval=0.3)
    assert not shows_small_pool(2)

    iscsi.command("unexport", "b")
    stack.copygate("volume", "move", "b", "--pool", "small")
    stack.copygate("snapshot", "create", "b@s")
    iscsi.export_as_is("b", "--iqn", IQN, "--lun", "2")
    iscsi.export_as_is("b@s", "--iqn", IQN, "--lun", "3")
    wait_until(lambda: shows_small_pool(2) and shows_small_pool(3), "the new pool", interval=0.3)
    assert not is_warned(portal, 2)

    (small_disk / "other").write_bytes(bytes(shutil.disk_usage(small_disk).free - 30 * MIB))
    wait_until(lambda: is_warned(portal, 2), "the warning", interval=0.3)
    assert "chunkserver 2 is nearly full" in stack.copygate("status").stdout
    assert not is_warned(portal, 1)

    (tgtd,) = iscsi.tgtds()
    os.kill(tgtd, signal.SIGKILL)
    wait_until(lambda: reaches(portal, lun=2), "the new tgtd", interval=0.3)
    wait_until(lambda: is_warned(portal, 2), "the warning of the new tgtd", interval=0.3)

    (small_disk / "other").unlink()
    wait_until(lambda: not is_warned(portal, 2), "the end of the warnings", interval=0.3)

    stack.mds.stop()
    wait_until(lambda: figures(portal, 2) == {}, "the end of the figures", interval=0.3)
    stack.mds.start()
