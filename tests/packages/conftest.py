# SPDX-License-Identifier: BSD-3-Clause
"""The packages of each Debian release, built in a fresh root of that release.

To test packages that exist, put them into DIRECTORY/bookworm/dist and DIRECTORY/trixie/dist, and
set TEST_PACKAGES=DIRECTORY.
"""

import os
from pathlib import Path

import pytest
from support.tools import ROOT, run, which
from support.waiting import LIMIT_S

BUILD = """
make deb
apt-get install --yes --no-install-recommends lintian
lintian --allow-root --fail-on error,warning dist/*.deb
"""


@pytest.fixture(scope="session", params=["bookworm", "trixie"])
def release(request):
    if os.geteuid() != 0:
        pytest.skip("only root can create a Debian system")
    for program in ("mmdebstrap", "systemd-nspawn", "buildah", "runc"):
        if which(program) is None:
            pytest.skip(f"no {program}: packaging/install-deps.sh packages installs it")
    return request.param


@pytest.fixture(scope="session")
def packages(release):
    """The directory with the packages. A complaint of Lintian fails their build."""
    if given := os.environ.get("TEST_PACKAGES"):
        return Path(given, release, "dist").absolute()
    run(ROOT / "packaging/in-debian.sh", release, "sh", "-ec", BUILD, timeout=20 * LIMIT_S)
    return ROOT / "build/in-debian" / release / "dist"
