# SPDX-License-Identifier: BSD-3-Clause
"""Machines with systemd. They run this checkout, or the packages in the directory TEST_DEBS."""

import os
from pathlib import Path

import pytest
from support.machines import Network
from support.tools import which


@pytest.fixture
def network(tmp_path):
    """Enter it in the test, so that a failure saves the machines' journals in `tmp_path`."""
    if os.geteuid() != 0:
        pytest.skip("only root can boot machines")
    if which("mmdebstrap") is None:
        pytest.skip("no mmdebstrap: packaging/install-deps.sh integration installs it")
    packages = os.environ.get("TEST_DEBS")
    if not packages and "VERSION_CODENAME=bookworm" not in Path("/etc/os-release").read_text():
        pytest.skip("the machines run Debian 12, so they need a build for it")
    return Network(tmp_path, Path(packages).absolute() if packages else None)
