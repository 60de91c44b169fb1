# SPDX-License-Identifier: BSD-3-Clause
"""The reference and the man pages that packaging/reference.py generates."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import LIMIT_S

ROOT = Path(__file__).parents[3]


def generate(kind: str, directory: Path, **environment: str) -> dict[str, str]:
    subprocess.run(
        [sys.executable, ROOT / "packaging/reference.py", kind, directory],
        check=True,
        timeout=LIMIT_S,
        env=os.environ | environment,
    )
    return {path.name: path.read_text(encoding="utf-8") for path in directory.iterdir()}


def test_committed_reference_is_current(tmp_path: Path) -> None:
    # The pages must not depend on the terminal or the user that generated them.
    pages = generate("markdown", tmp_path, COLUMNS="40", HOME=str(tmp_path), USER="other")
    assert set(pages) == {"commands.md", "configuration.md"}
    for name, text in pages.items():
        committed = ROOT / "docs/reference" / name
        if not committed.exists() or committed.read_text(encoding="utf-8") != text:
            pytest.fail(f"docs/reference/{name} is stale: run `make reference`")


@pytest.mark.skipif(shutil.which("groff") is None, reason="no groff")
def test_man_pages_format_without_warnings(tmp_path: Path) -> None:
    pages = generate("man", tmp_path)
    assert {"copygate.1", "copygate-volume-create.1", "copygate.toml.5"} <= set(pages)
    done = subprocess.run(
        ["groff", "-man", "-Tutf8", "-ww", "-z", *sorted(pages)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
        timeout=LIMIT_S,
    )
    assert (done.returncode, done.stderr) == (0, "")
