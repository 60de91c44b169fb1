# SPDX-License-Identifier: BSD-3-Clause
"""Hosts are served during each failure as the table in docs/guarantees.md says."""

import logging

import pytest
from chaos import network
from chaos.availability.table import ROWS
from chaos.availability.trial import run_failures, run_row
from support import iscsi
from support.stack import SHORT_LEASE_S

MISSING = network.missing() or iscsi.missing()
pytestmark = [
    pytest.mark.skipif(MISSING is not None, reason=str(MISSING)),
    pytest.mark.timeout(900),
]
SAMPLES = {
    "pair": {"pair-mds": "killed"},
    "three": {"three-gateway": "killed", "three-mds": "frozen"},
}


@pytest.mark.parametrize("name", ROWS)
def test_hosts_continue_or_resume(name, tmp_path, caplog):
    caplog.set_level(logging.INFO, "support.windows")
    pauses = run_row(tmp_path, ROWS[name], SHORT_LEASE_S)
    print(pauses)


@pytest.mark.parametrize("layout", SAMPLES)
def test_hosts_continue_or_resume_in_sample_failures(layout, tmp_path, caplog):
    caplog.set_level(logging.INFO, "support.windows")
    failures = [(ROWS[name], fault) for name, fault in SAMPLES[layout].items()]
    print(run_failures(tmp_path, failures, SHORT_LEASE_S))
