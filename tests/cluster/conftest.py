# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI gateways of the tests' store, and a store whose leases do not expire."""

from collections.abc import Callable, Iterator

import pytest
from support.iscsi_service import FREQUENT_CHECKS, Iscsi
from support.stack import Stack

from gateway.mds.config import LEASE_MAX_S


@pytest.fixture
def long_lease(stack: Stack) -> None:
    """No lease expires during the test, so a change that waits for an expiry fails."""
    stack.restart_mds(lease_s=LEASE_MAX_S)


@pytest.fixture
def frequent_checks() -> None:
    """For a test that waits for the reports or checks of its `gateways`."""


@pytest.fixture
def gateways(stack: Stack, request: pytest.FixtureRequest) -> Iterator[Callable[..., Iscsi]]:
    made: list[Iscsi] = []
    usual = FREQUENT_CHECKS if "frequent_checks" in request.fixturenames else ""

    def make(name: str = "g1", prelude: str = usual) -> Iscsi:
        made.append(Iscsi(stack, name, prelude))
        return made[-1]

    yield make
    for gateway in made:
        gateway.close()


@pytest.fixture
def iscsi(stack: Stack, gateways: Callable[..., Iscsi]) -> Iscsi:
    """A gateway that runs, and a volume "a" of 1 GiB."""
    stack.create_volume("a", "1G")
    gateway = gateways()
    gateway.daemon.start()
    return gateway
