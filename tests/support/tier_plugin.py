# SPDX-License-Identifier: BSD-3-Clause
"""The pytest plugin behind --tier and --phase. It also refuses tests that have no tier."""

import pytest

from support import tiers
from support.waiting import LIMIT_S, PATIENCE


def pytest_addoption(parser):
    parser.addoption(
        "--tier",
        action="append",
        choices=tiers.TIERS,
        help="run only the tests of this tier (see tests/tiers.toml); can be repeated",
    )
    parser.addoption("--phase", choices=tiers.PHASES, help="run only the tests of this phase")


def pytest_configure(config):
    for tier in tiers.TIERS:
        config.addinivalue_line("markers", f"{tier}: set from tests/tiers.toml, for use with -m")


def pytest_ignore_collect(collection_path, config):
    """Every worker imports every collected file, so this skips the files of other runs."""
    wanted = config.getoption("--tier")
    if not wanted or not collection_path.match("test_*.py"):
        return None
    file = str(collection_path.relative_to(config.rootpath))
    table, phase = tiers.load(), config.getoption("--phase")
    if phase and phase not in table.phases_in(file):
        return True
    return table.tiers_in(file).isdisjoint([None, *wanted]) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    table, wanted = tiers.load(), config.getoption("--tier") or tiers.TIERS
    kept, dropped = [], []
    for item in items:
        item.user_properties.append(("id", item.nodeid))  # JUnit's own names are not pytest's ids
        _extend_timeout(item)
        if tier := table.tier_of(item.nodeid):
            item.add_marker(tier)
        # A test without a tier is kept in every run, where it fails.
        in_phase = config.getoption("--phase") in (None, table.phase_of(item.nodeid))
        (kept if in_phase and (tier is None or tier in wanted) else dropped).append(item)
    config.hook.pytest_deselected(items=dropped)
    items[:] = kept


def _extend_timeout(item):
    """Scales the test's timeout, and lets a wait that hangs report what it waited for first."""
    marker = item.get_closest_marker("timeout")
    seconds = float(marker.args[0] if marker else item.config.getini("timeout"))
    item.add_marker(pytest.mark.timeout(seconds * PATIENCE + 2 * LIMIT_S), append=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    tier = tiers.load().tier_of(item.nodeid)
    if tier is None:
        pytest.fail("This test has no tier. Add it to tests/tiers.toml.", pytrace=False)
    if tier == "quick" and "etcd" in item.fixturenames:
        pytest.fail("`make test` does not install etcd. Use another tier.", pytrace=False)
