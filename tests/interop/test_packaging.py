# SPDX-License-Identifier: BSD-3-Clause
"""Elsewhere than here: on the other Debian release, and with the oldest Python packages allowed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.tools import CLEAN_ENV, ROOT

pytestmark = pytest.mark.timeout(900)

CANNOT = 77
"""The scripts' exit status where they cannot run, with the reason in their last line."""


def _run(*argv: str | Path) -> str:
    ended = subprocess.run(
        argv, cwd=ROOT, env=CLEAN_ENV, capture_output=True, text=True, check=False
    )
    if ended.returncode == CANNOT:
        pytest.skip(ended.stderr.strip().splitlines()[-1])
    assert ended.returncode == 0, ended.stdout[-4000:] + ended.stderr[-4000:]
    return ended.stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a root of another Debian")
@pytest.mark.skipif(shutil.which("mmdebstrap") is None, reason="there is no mmdebstrap")
def test_it_builds_and_runs_on_the_other_debian() -> None:
    """From the project's own files, in a root of what this machine does not have (12 or 13)."""
    assert "stopped cleanly" in _run(ROOT / "packaging/in-debian.sh", "make", "demo")


def test_the_lower_bounds_of_the_requirements_are_true(tmp_path: Path) -> None:
    """With just these versions everything can be imported, and the demo works."""
    script = ROOT / "packaging/test-lowest.sh"
    assert "stopped cleanly" in _run(script, Path(sys.prefix), tmp_path / "lowest")
