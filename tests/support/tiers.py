# SPDX-License-Identifier: BSD-3-Clause
"""Reads tests/tiers.toml: the tier and phase of each test, and which may be skipped in CI."""

import functools
import tomllib
from pathlib import Path

TIERS = ("quick", "integration", "slow")
PHASES = ("light", "heavy")
TABLE = Path(__file__).resolve().parents[1] / "tiers.toml"


def covers(entry, test):
    """Whether `entry` is the test's id, or its directory, file, class or function."""
    return test.startswith(entry) and f"{test}/".startswith(("/", "::", "["), len(entry))


class Tiers:
    """A parsed table."""

    def __init__(self, text):
        table = tomllib.loads(text)
        self.optional = table.pop("may-skip", {})
        self.heavy = table.pop("heavy", [])
        self.entries = {}
        for tier, entries in table.items():
            if tier not in TIERS:
                raise ValueError(f"{TABLE.name}: unknown tier {tier!r}; use {', '.join(TIERS)}")
            for entry in entries:
                if entry in self.entries:
                    raise ValueError(f"{TABLE.name}: {entry} is listed twice")
                self.entries[entry] = tier

    def tier_of(self, test):
        """The tier of the most specific entry that covers the test, or None."""
        found = [entry for entry in self.entries if covers(entry, test)]
        return self.entries[max(found, key=len)] if found else None

    def tiers_in(self, file):
        """The tiers that the tests of a file can have, with None if one may have no tier."""
        inside = {tier for entry, tier in self.entries.items() if covers(file, entry)}
        return {self.tier_of(file), *inside}

    def phase_of(self, test):
        """The heavy tests keep a core busy each, so fewer of them run at a time."""
        return "heavy" if any(covers(entry, test) for entry in self.heavy) else "light"

    def phases_in(self, file):
        """The phases that the tests of a file can have."""
        inside = {"heavy" for entry in self.heavy if covers(file, entry)}
        return {self.phase_of(file), *inside}

    def may_skip(self, test):
        """Whether a skip of the test is expected on some CI machines."""
        return any(covers(entry, test) for entry in self.optional)

    def unused(self, tests):
        """The entries that cover none of `tests`."""
        entries = [*self.entries, *self.heavy, *self.optional]
        return [entry for entry in entries if not any(covers(entry, test) for test in tests)]


@functools.cache
def load():
    """The project's table."""
    return Tiers(TABLE.read_text(encoding="utf-8-sig"))
