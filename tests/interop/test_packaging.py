# SPDX-License-Identifier: BSD-3-Clause
"""The build and the demo on the other Debian release."""

import os
import shutil
import subprocess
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
