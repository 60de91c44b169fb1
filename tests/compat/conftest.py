# SPDX-License-Identifier: BSD-3-Clause
"""The builds of the released commits."""

import pytest
from compat.releases import RELEASES, Build, HistoryMissingError, build_release


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest) -> Build:
    """Each release. The first use in a checkout builds it."""
    try:
        return build_release(request.param)
    except HistoryMissingError as error:
        pytest.skip(str(error))
