# SPDX-License-Identifier: BSD-3-Clause
"""The surface of each released build is part of the current one, whatever the listing contains."""

import pytest
from compat.releases import BUILD_TIMEOUT_S, CURRENT, Build
from compat.surface import listing

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)


def test_released_facts_are_listed_and_still_hold(release: Build) -> None:
    released, observed = listing.observe(release), listing.observe(CURRENT)
    if broken := listing.broken(released - listing.load_exceptions(), observed):
        pytest.fail(listing.explain(broken, observed), pytrace=False)
    unlisted = listing.unlisted(listing.load(), released)
    assert not unlisted, "run `make surface SURFACE_ARGS=--releases` and commit the listing"
