# SPDX-License-Identifier: BSD-3-Clause
"""The script that fetches the packages' interpreter."""

import re
import shutil
from pathlib import Path

import pytest
from support.tools import ROOT, run, which
from support.waiting import LIMIT_S

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

SCRIPT = ROOT / "packaging/get-python.sh"


def test_missing_micromamba_is_named(tmp_path: Path) -> None:
    for program in ("dirname", "realpath", "uname"):
        (tmp_path / program).symlink_to(f"/usr/bin/{program}")
    done = run(SCRIPT, tmp_path / "python", env={"PATH": str(tmp_path)}, status=2)
    assert "micromamba is not in PATH" in done.stderr


@pytest.mark.skipif(which("micromamba") is None, reason="no micromamba")
def test_package_with_another_checksum_is_rejected(tmp_path: Path) -> None:
    for lock in ROOT.glob("packaging/python-*.lock"):
        changed = re.sub(r"(?m)^\w+ openssl=", f"{'0' * 64} openssl=", lock.read_text())
        (tmp_path / lock.name).write_text(changed)
    done = run(shutil.copy(SCRIPT, tmp_path), tmp_path / "python", status=2, timeout=5 * LIMIT_S)
    assert re.findall(r"(?m)^> \w+ (\w+)=", done.stderr) == ["openssl"]
    assert not (tmp_path / "python").exists()
