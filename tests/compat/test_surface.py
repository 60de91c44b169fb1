# SPDX-License-Identifier: BSD-3-Clause
"""The installed build has exactly the public surface that the committed listing describes."""

import pytest
from compat.surface import listing, scenario


@pytest.fixture(scope="module")
def observed() -> set[str]:
    return listing.observe()


def test_listed_facts_still_hold(observed: set[str]) -> None:
    if broken := listing.broken(listing.load(), observed):
        pytest.fail(listing.explain(broken, observed), pytrace=False)


def test_new_facts_are_listed(observed: set[str]) -> None:
    if unlisted := listing.unlisted(listing.load(), observed):
        advice = "The public surface has grown. Run `make surface` and commit the listing:"
        pytest.fail("\n  ".join([advice, *unlisted]), pytrace=False)


def test_scenario_covers_every_command(observed: set[str]) -> None:
    commands = {
        fact.removeprefix("cli copygate ").partition(":")[0]
        for fact in observed
        if fact.startswith("cli copygate ")
    }
    groups = {command.rpartition(" ")[0] for command in commands}
    covered = {fact[5:].partition(":")[0] for fact in observed if fact.startswith("json ")}
    excused = {command for names in scenario.NOT_RUN.values() for command in names}
    missing = commands - groups - covered - excused
    assert not missing, f"add these commands to COMMANDS or NOT_RUN in {scenario.__file__}"
