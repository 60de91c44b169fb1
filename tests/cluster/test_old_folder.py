# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver's folder that comes back from a backup is refused, and rejoins as an empty one."""

import shutil
import subprocess
from collections.abc import Callable

import pytest
from support.advice import await_health, follow_advice
from support.cells import default_layout
from support.process import says
from support.stack import Stack
from support.waiting import wait_until
from support.writer import Writer

pytestmark = pytest.mark.timeout(240)

SIZE = 1 << 30
OUTDATED = 12


@pytest.fixture
def trio(stack_factory: Callable[..., Stack]) -> Stack:
    """Three chunkservers."""
    return stack_factory(
        replicas=3, chunkserver_options=("--wal-size", "64M"), mds_options=("--copysets", "2")
    )


def test_a_restored_folder_does_not_vote_and_rejoins_by_one_command(trio: Stack) -> None:
    trio.create_volume("disk", str(SIZE))
    writer = Writer(trio.gateway("disk").uri, default_layout(SIZE), seed=3).start()
    wait_until(lambda: writer.stats.acknowledged > 500, "load")
    restored, folder = trio.chunkservers[0], trio.data_folders[0]
    restored.stop()
    backup = folder.with_name("backup")
    subprocess.run(["cp", "-a", "--sparse=always", folder, backup], check=True)
    restored.start()
    before = writer.stats.acknowledged
    wait_until(lambda: writer.stats.acknowledged > before + 500, "load")

    restored.kill()
    shutil.rmtree(folder)
    backup.rename(folder)
    restored.launch()
    assert restored.wait() == OUTDATED
    assert says(restored.log, "outdated copy")
    assert says(restored.log, f"copygate rejoin {folder}")

    follow_advice(trio, "rejoin", "--yes")
    restored.start()
    await_health(trio)
    assert sorted(c["copysets"] for c in trio.copygate_json("status")["chunkservers"])[0] == 0
    trio.chunkservers[1].kill()
    before = writer.stats.acknowledged
    wait_until(lambda: writer.stats.acknowledged > before + 300, "IO with the new replicas")
    trio.chunkservers[1].start()

    lost = trio.chunkservers[2]
    lost.kill()
    shutil.rmtree(trio.data_folders[2] / "wal")  # "wal" looks like logs that nobody needs
    lost.launch()
    assert lost.wait() != 0
    assert says(lost.log, f"copygate rejoin {trio.data_folders[2]}")
    writer.verify()
    writer.stop()
