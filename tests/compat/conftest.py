# SPDX-License-Identifier: BSD-3-Clause
"""The builds of the released commits."""

import pytest
from compat.releases import LATEST, Build, HistoryMissingError, build_release


@pytest.fixture(params=[LATEST])
def release(request: pytest.FixtureRequest) -> Build:
    """The latest release, unless the test names others. The first use in a checkout builds it."""
    try:
        return build_release(request.param)
    except HistoryMissingError as error:
        pytest.skip(str(error))
