# SPDX-License-Identifier: BSD-3-Clause
"""RDMA with the real libraries on Soft-RoCE. The tests are in tests/rdma."""

import pytest
from rdma import guest
from support import vm

pytestmark = [pytest.mark.vm, pytest.mark.timeout(3600)]


def test_all_tests_pass_in_the_guest():
    if reason := vm.missing():
        pytest.skip(reason)
    assert guest.run_tests([])
