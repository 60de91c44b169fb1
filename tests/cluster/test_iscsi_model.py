# SPDX-License-Identifier: BSD-3-Clause
"""A short run of the model test of iSCSI exports; `make exports` runs a long one."""

import sys

import pytest
from chaos import network
from chaos.exports.draw import SHORT_RUN
from support import iscsi
from support.tools import CLEAN_ENV, ROOT, run, which
from support.waiting import LIMIT_S, PATIENCE

MISSING = network.missing() or iscsi.missing() or (None if which("keepalived") else "no keepalived")
pytestmark = [
    pytest.mark.timeout(10 * LIMIT_S),
    pytest.mark.skipif(MISSING is not None, reason=MISSING or ""),
]


def test_exports_match_the_model_after_every_step(data_folder):
    argv = [sys.executable, "-P", "-m", "chaos.exports.campaign", "--folder", data_folder / "run"]
    env = {**CLEAN_ENV, "PYTHONPATH": str(ROOT / "tests"), "COPYGATE_TEST_PATIENCE": str(PATIENCE)}
    done = run(*argv, "--seed=1", "--seeds=1", f"--steps={SHORT_RUN}", env=env, timeout=9 * LIMIT_S)
    assert "all 1 runs match the model" in done.stdout
