# SPDX-License-Identifier: BSD-3-Clause
"""From any tgtd to any wanted target: it gets there, and opens no door on the way."""

import itertools
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from gateway.iscsi import plan
from gateway.iscsi.plan import (
    GUARD,
    Account,
    Lun,
    NewLun,
    OpenPortal,
    Present,
    Wanted,
    applied,
    steps,
)

IQN = "iqn.2026-11.io.copygate:v"
NAMES = ["iqn.a:1", "iqn.b:2", "iqn.c:3"]
ACCOUNTS = [Account(user, secret) for user in "uvwxy" for secret in ("s" * 12, "t" * 12)]
GUARD_SECRET = "g" * 16

luns = st.dictionaries(
    st.integers(1, 3), st.tuples(st.sampled_from("ab"), st.sampled_from("xy")), max_size=3
).map(lambda d: frozenset(Lun(number, volume, options) for number, (volume, options) in d.items()))


@st.composite
def targets(draw: st.DrawFn) -> Wanted:
    chosen = draw(st.lists(st.sampled_from(ACCOUNTS), unique_by=lambda account: account.user))
    mutual = chosen.pop() if len(chosen) > 1 and draw(st.booleans()) else None
    return Wanted(
        iqn=IQN,
        luns=draw(luns),
        acl=draw(st.frozensets(st.sampled_from(NAMES))),
        accounts=frozenset(chosen),
        mutual=mutual,
        portals=draw(st.frozensets(st.sampled_from(["127.0.0.1:1", "127.0.0.1:2", "[::1]:1"]))),
    )


def run(wanted: Wanted, present: Present) -> list[Present]:
    """All states on the way, the last is the end. Raises where tgtd would refuse a step."""
    states = [present]
    for action in steps(wanted, present, GUARD_SECRET):
        states.append(applied(states[-1], action))
    return states


@st.composite
def presents(draw: st.DrawFn) -> Present:
    """A tgtd that has been set up, maybe interrupted somewhere on the way to something else."""
    states = run(draw(targets()), Present())
    for wanted in draw(st.lists(targets(), min_size=1, max_size=3)):
        states = run(wanted, states[-1])
    return draw(st.sampled_from(states))


def reached(wanted: Wanted, present: Present) -> bool:
    """Guards may remain beside other accounts."""
    guards = {a for a in present.accounts if a.user.startswith(GUARD) and wanted.accounts}
    return keys(present) == wanted.accounts and replace(present, slots=()) == Present(
        iqn=wanted.iqn,
        luns=wanted.luns,
        accounts=(wanted.accounts | guards | {wanted.mutual}) - {None},
        outgoing=wanted.mutual.user if wanted.mutual else None,
        names=wanted.acl,
        anyone=not wanted.acl,
        portals=wanted.portals,
    )


@given(targets(), presents())
def test_it_gets_there_from_anywhere(wanted: Wanted, present: Present) -> None:
    assert reached(wanted, run(wanted, present)[-1])


@given(targets())
def test_nothing_is_done_twice(wanted: Wanted) -> None:
    end = run(wanted, Present())[-1]
    assert steps(wanted, end, GUARD_SECRET) == []


@given(targets(), targets())
def test_what_does_not_change_is_not_touched(first: Wanted, second: Wanted) -> None:
    end = run(first, Present())[-1]
    touched = {
        action.lun
        for action in steps(second, end, GUARD_SECRET)
        if isinstance(action, plan.NewLun | plan.DeleteLun)
    }
    assert not touched & (first.luns & second.luns)


def doors(present: Present) -> set[tuple[str, Account | None]]:
    """Who may log in, and by which account (None: by none). tgtd asks for no account if it has
    none. What only the guard opens is open to nobody: its secret is not known."""
    if present.iqn is None:
        return set()
    names = [*NAMES, "iqn.stranger:9"] if present.anyone else sorted(present.names)
    if not present.incoming:
        return set(itertools.product(names, [None, *ACCOUNTS]))
    return set(itertools.product(names, keys(present)))


def keys(present):
    found = present.incoming - present.hidden
    return {a for a in present.accounts if a.user in found and not a.user.startswith(GUARD)}


@given(targets(), presents())
def test_account_that_stays_works_at_every_step(wanted, present):
    for state in run(wanted, present):
        assert keys(state) >= keys(present) & wanted.accounts


@given(st.lists(targets(), max_size=12))
def test_guards_do_not_accumulate(changes):
    present = Present()
    for wanted in changes:
        present = run(wanted, present)[-1]
        assert len(present.incoming) <= max(len(one.accounts) for one in changes)


@given(targets(), presents())
def test_nobody_gets_in_on_the_way_who_gets_in_neither_before_nor_after(
    wanted: Wanted, present: Present
) -> None:
    states = run(wanted, present)
    allowed = doors(states[0]) | doors(states[-1])
    for state in states:
        assert doors(state) <= allowed


@given(targets())
def test_a_new_tgtd_listens_when_all_else_is_done(wanted: Wanted) -> None:
    actions = steps(wanted, Present(), GUARD_SECRET)
    opened = [i for i, action in enumerate(actions) if isinstance(action, OpenPortal)]
    assert opened == list(range(len(actions) - len(wanted.portals), len(actions)))


@given(targets(), presents())
def test_who_loses_the_right_to_log_in_is_thrown_out(wanted: Wanted, present: Present) -> None:
    lost = {name for name, _ in doors(present)} - {
        name for name, _ in doors(run(wanted, present)[-1])
    }
    ends = [a for a in steps(wanted, present, GUARD_SECRET) if isinstance(a, plan.EndSessions)]
    if lost:
        assert any(end.kept is None or not lost & end.kept for end in ends)


@given(targets())
def test_chap_switched_on_throws_out_who_came_without(wanted: Wanted) -> None:
    open_one = run(replace(wanted, accounts=frozenset(), mutual=None), Present())[-1]
    ends = [a for a in steps(wanted, open_one, GUARD_SECRET) if isinstance(a, plan.EndSessions)]
    assert bool(ends) == bool(wanted.accounts)


@given(targets(), presents())
def test_access_is_withdrawn_before_a_lun_is_deleted_or_added(wanted, present):
    actions = steps(wanted, present, GUARD_SECRET)
    first = next((a for a in actions if isinstance(a, NewLun | plan.DeleteLun)), None)
    if first is not None:
        states = run(wanted, present)
        state = states[actions.index(first)]
        assert doors(state) <= doors(states[-1])
        assert all(lun.retired for lun in state.luns - wanted.luns)


def test_secrets_are_not_shown() -> None:
    assert "s" * 12 not in repr(Wanted(IQN, accounts=frozenset({Account("u", "s" * 12)})))
    assert NewLun(Lun(1, "a")).lun.bstype == "copygate"
