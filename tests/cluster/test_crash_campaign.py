# SPDX-License-Identifier: BSD-3-Clause
"""The short form of crash_campaign.py; `make crash` runs the long one."""

from pathlib import Path

import pytest
from cluster import crash_campaign

pytestmark = pytest.mark.timeout(300)


def test_no_acknowledged_write_is_lost_when_processes_are_killed(data_folder: Path) -> None:
    """This seed kills each kind of daemon alone, and all together."""
    crash_campaign.run(data_folder / "crash", rounds=5, seed=27)


def test_no_acknowledged_write_is_lost_without_io_uring(data_folder: Path) -> None:
    """The fallback that containers use. The chunkserver dies in both modes of the backlog."""
    crash_campaign.run(data_folder / "crash", rounds=2, seed=29, backend="epoll")
