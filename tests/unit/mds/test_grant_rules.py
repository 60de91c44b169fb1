# SPDX-License-Identifier: BSD-3-Clause
"""The MDS has the rules for grants that tests/sim/grant_model.c checks, and no others."""

import json
import re

from support.tools import ROOT, run

from gateway.mds.copysets import copysets, grants
from gateway.mds.copysets.grants import Grant, GrantTable
from gateway.mds.store import Space, put_record

KEY = copysets.key(1, 1)
MEMBERS = {"A": 1, "B": 2, "C": copysets.new_member_id(3, 7)}
STATES = {"open": Grant.OPEN, "closed": Grant.CLOSED}
SEARCHES = (
    "failover 5 4 0",
    "from-one-replica 3 3 1",
    "one-delay 4 3 1",
    "restore 4 4 0",
    "move-and-grow 4 3 0",
    "move-and-restore 3 3 0",
    "force 5 4 0",
)
"""With lower bounds than in `make sim`."""


class Records(dict):
    """A transaction."""

    def get(self, *key):
        return super().get(key)

    def put(self, space, key, value):
        self[space, key] = value


def grant_of(holder, term):
    if holder in MEMBERS:
        return Grant(state=Grant.HELD, holder=MEMBERS[holder], term=term)
    return Grant(state=STATES[holder], term=term) if holder in STATES else None


def apply(use):
    """Returns whether the rule allows it, and the stored grant."""
    txn = Records()
    if (before := grant_of(*use["before"])) is not None:
        put_record(txn, Space.GRANTS, KEY, before)
    slot, member, term = grants.Slot(txn, KEY), MEMBERS[use["member"]], use["term"]
    voters = [one for bit, one in enumerate(MEMBERS.values()) if use["voters"] >> bit & 1]
    seen = dict(zip(MEMBERS.values(), use["seen"], strict=True))
    rules = {
        "found": slot.found,
        "take": lambda: slot.take(voters, member, term, now_s=1),
        "close": lambda: slot.close(voters, member, term),
        "release": lambda: slot.release(voters, [], term, seen),
        "force": lambda: slot.force(member, term),
    }
    is_allowed = bool(rules[use["rule"]]())
    if (after := grants.get(txn, KEY)) is not None:
        after.ClearField("outdated_s")  # only for messages
    return is_allowed, after


def test_every_transition_of_the_model_is_that_of_the_server(tmp_path):
    model, lines = tmp_path / "grant_model", set()
    run("gcc", "-O1", "-o", model, ROOT / "tests/sim/grant_model.c")
    for search in SEARCHES:
        lines.update(run(model, "--rules", *search.split()).stdout.splitlines()[:-1])
    uses = [*map(json.loads, sorted(lines))]
    for use in uses:
        assert apply(use) == (bool(use["allowed"]), grant_of(*use["after"])), use
    states = {"A", "B", "open", "closed", "missing"}
    for rule in ("take", "close", "release"):
        assert {use["before"][0] for use in uses if use["rule"] == rule} >= states, rule
    rules = {name for name in vars(grants.Slot) if name[0] != "_"} - {"state", "may_take"}
    assert {use["rule"] for use in uses} == rules


def test_no_other_module_writes_a_grant():
    """A grant that is only deleted is missing, which the model has as a restore."""
    users = {
        str(path.relative_to(ROOT / "gateway/mds"))
        for path in (ROOT / "gateway").rglob("*.py")
        if re.search(r"Space\.GRANTS|GrantRecord", path.read_text())
    }
    readers = {"copysets/table.py", "store/__init__.py", "store/seal.py"}
    deleters = {"store/backup.py", "store/migration.py", "rebuild/repair.py"}
    assert users - readers - deleters == {"copysets/grants.py"}


def test_table_counts_the_grants_that_each_chunkserver_holds():
    table, other = GrantTable(), copysets.key(2, 1)

    def held_after(changes):
        table.changed({key: one and one.SerializeToString() for key, one in changes.items()})
        return dict(+table.held)

    assert held_after({KEY: grant_of("A", 1), other: grant_of("C", 1)}) == {(1, 1): 1, (2, 3): 1}
    assert held_after({KEY: grant_of("A", 2), other: grant_of("open", 1)}) == {(1, 1): 1}
    assert held_after({KEY: grant_of("B", 1)}) == {(1, 2): 1}
    assert held_after({KEY: None}) == {}
