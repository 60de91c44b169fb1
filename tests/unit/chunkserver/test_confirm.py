# SPDX-License-Identifier: BSD-3-Clause
"""What a leader does with a step after it has probed the members."""

import pytest

from gateway.chunkserver import confirm
from gateway.chunkserver.engine_api import Copyset, Member, Progress
from gateway.proto import cluster_pb2 as cl

Step = cl.ConfigurationStep
REMOVE, TRANSFER, PROMOTE = Step.REMOVE, Step.TRANSFER, Step.PROMOTE


def led(others, **changes):
    """Member 1 leads. One letter for each further member: Current, Dead, Behind, Snapshot; lower
    case for a learner."""
    progress = tuple(
        Progress(i, c.islower(), 7 if c in "Bb" else 8, 0, c == "S", c not in "Dd", None, None)
        for i, c in enumerate(others, 2)
    )
    members = (Member(1, learner=False), *(Member(p.id, p.learner) for p in progress))
    blank = Copyset(*[0] * len(Copyset._fields))
    return blank._replace(member=1, commit_index=8, members=members, progress=progress, **changes)


def decided(others, kind, member, *, final=True, **fields):
    step = Step(logical_pool_id=0, copyset_id=0, kind=kind, member_id=member, **fields)
    assert confirm.is_needed(step, led(others))
    found = confirm.decide(step, led(others), led(others), final=final)
    return found and (found.kind, found.member_id)


@pytest.mark.parametrize(
    ("others", "kind", "member", "expected"),
    [
        ("CC", REMOVE, 2, (REMOVE, 2)),
        ("CD", REMOVE, 2, (REMOVE, 3)),
        ("CB", REMOVE, 2, (REMOVE, 3)),
        ("CS", REMOVE, 2, (REMOVE, 3)),
        ("DD", REMOVE, 2, None),
        ("BD", REMOVE, 2, None),
        ("D", REMOVE, 2, (REMOVE, 2)),
        ("CCCD", REMOVE, 2, (REMOVE, 5)),
        ("CBCD", REMOVE, 3, (REMOVE, 5)),
        ("CDCD", REMOVE, 5, (REMOVE, 5)),
        ("CC", TRANSFER, 2, (TRANSFER, 2)),
        ("CD", TRANSFER, 2, (REMOVE, 3)),
        ("D", TRANSFER, 2, (REMOVE, 2)),
    ],
)
def test_surplus_voter_is_the_least_fit_one(others, kind, member, expected):
    assert decided(others, kind, member, surplus=True) == expected


def test_planned_voter_is_replaced_only_after_the_wait():
    assert decided("CD", REMOVE, 2, surplus=True, final=False) is None
    assert decided("CD", REMOVE, 3, surplus=True, final=False) == (REMOVE, 3)


@pytest.mark.parametrize(
    ("others", "allowed"),
    [("CCC", True), ("DCC", True), ("CDC", True), ("CCD", False), ("CCB", False), ("CDD", False)],
)
def test_move_ends_only_with_a_current_replacement_and_majority(others, allowed):
    assert bool(decided(others, REMOVE, 2, replacement=4)) == allowed


def test_removal_for_an_older_mds_keeps_a_live_majority():
    assert decided("CD", REMOVE, 2) is None


@pytest.mark.parametrize(("others", "kind"), [("d", PROMOTE), ("DC", TRANSFER), ("BC", TRANSFER)])
def test_unfit_member_gets_neither_vote_nor_leadership(others, kind):
    assert decided(others, kind, 2) is None
    assert decided("c" if kind == PROMOTE else "CC", kind, 2) == (kind, 2)


@pytest.mark.parametrize("change", [{"term": 2}, {"members_index": 9}])
def test_answers_do_not_count_in_another_term_or_configuration(change):
    step = Step(logical_pool_id=0, copyset_id=0, kind=REMOVE, member_id=2)
    assert confirm.decide(step, led("CC"), led("CC", **change), final=True) is None
