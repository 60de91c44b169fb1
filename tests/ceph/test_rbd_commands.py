# SPDX-License-Identifier: BSD-3-Clause
"""Each `rbd` command that changes an image has the outcome in docs/reference/ceph.md."""

import contextlib
import itertools
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.rbd_commands import CASES, changes_no_image
from support.rbd_trial import STATES, Site, Trial
from support.stack import Stack
from support.tools import ROOT

THREADS = 9
DANGEROUS = [
    ("rename", "writing"),
    ("snap rollback", "reading"),
    ("import", "idle"),
    ("trash move", "reading"),
    ("migration execute", "idle"),
    ("feature disable exclusive-lock", "writing"),
    ("parent: migration prepare --dest-pool", "writing"),
    ("snapshot: flatten", "reading"),
]


@pytest.fixture(scope="module")
def site(ceph, tmp_path_factory):
    folder = tmp_path_factory.mktemp("commands")
    with (
        Stack(folder / "stack", ceph=ceph) as stack,
        contextlib.closing(Site(ceph, stack, folder)) as made,
    ):
        yield made


def _documented():
    """The manual's table: for each command, the text of each state."""
    text = (ROOT / "docs/reference/ceph.md").read_text().partition("| `rbd` command |")[2]
    table = {}
    for row in text.partition("\n\n")[0].splitlines()[2:]:
        commands, *cells = (cell.strip() for cell in row.strip("|").split("|"))
        target = re.match(r"(\w+: )?", commands)[0].lower()
        for command in re.findall(r"`(.+?)`", commands):
            assert target + command not in table
            table[target + command] = dict(zip(STATES, cells, strict=True))
    return table


def _longest_prefix(name, candidates):
    return max((c for c in candidates if f"{name} ".startswith(f"{c} ")), key=len, default=None)


def _check(site, variants, threads):
    table, faults = _documented(), []

    def check(case, layout, state):
        try:
            outcome = Trial(site, case, layout, state).run()
            documented = table[_longest_prefix(case.name, table)][state]
            assert outcome in documented.split(" or ")
        except Exception as error:  # noqa: BLE001 - raised below
            error.add_note(f"{case.name}; {layout}; {state}")
            faults.append(error)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda variant: check(*variant), variants))
    if faults:
        raise ExceptionGroup(f"{len(faults)} of {len(variants)} trials failed", faults)


def test_every_subcommand_has_a_case_or_changes_no_image(ceph):
    listing = ceph.rbd("help").partition("<command>\n")[2].partition("\n\n")[0]
    subcommands = re.findall(r"^    ([a-z][a-z-]*(?: [a-z][a-z-]*)*)", listing, re.M)
    applied = set()
    for case in CASES:
        subcommand = _longest_prefix(case.label, subcommands)
        assert f"{subcommand} " in case.commands
        if case.target == "image":
            applied.add(subcommand)
    assert applied == {name for name in subcommands if not changes_no_image(name)}


def test_manual_lists_exactly_the_cases():
    table = _documented()
    assert {_longest_prefix(case.name, table) for case in CASES} == set(table)


def test_dangerous_commands_have_the_documented_outcome(site):
    cases = {case.name: case for case in CASES}
    _check(site, [(cases[name], "erasure clone", state) for name, state in DANGEROUS], THREADS)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_command_has_the_documented_outcome(site, case):
    states = ("idle", "reading") if case.target == "snapshot" else STATES
    _check(site, list(itertools.product([case], case.layouts, states)), 1 if case.undo else THREADS)
