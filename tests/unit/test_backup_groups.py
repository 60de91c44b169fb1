# SPDX-License-Identifier: BSD-3-Clause
"""Retention keeps complete sets of a group, and an empty selection selects nothing."""

from dataclasses import fields
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.api import system_files
from gateway.api.backups import Backups
from gateway.backup.names import new_id
from gateway.backup.operations.prune import Policy
from gateway.backup.records import Backup, Plan
from gateway.backup.repository import Repository
from gateway.backup.target import Target
from gateway.base.session import Session
from gateway.health import scrub
from gateway.volumes.retention import parse_keep

DAY_US = 86_400 * 10**6


def history(days):
    """Days are separated by "|" and runs by spaces. A letter is the backup of a volume."""
    runs = [(day, run) for day, text in enumerate(days.split("|")) for run in text.split()]
    return [
        Backup(
            id=new_id(datetime.now(UTC)), volume=f"/{volume}", volume_uuid=volume, size=4096,
            snapshot=f"/{volume}@{number}", snapshot_uuid=f"{volume}{number}",
            snapshot_number=number, taken=True, base="", created_us=day * DAY_US + number,
            host="", pid=0, read=0, added=0,
        )
        for number, (day, run) in enumerate(runs, 1)
        for volume in run
    ]  # fmt: skip


def stored(folder, days):
    repository = Repository(Target(str(folder), create=True), None, create=True)
    for backup in history(days):
        repository.begin(Plan(**{f.name: getattr(backup, f.name) for f in fields(Plan)}))
        repository.finish(backup, [])
    return Backups(Session(f"unix:{folder}/none"), str(folder))


def names(backups):
    return " ".join(sorted(backup.snapshot[1:].replace("@", "") for backup in backups))


@pytest.mark.parametrize(
    ("days", "rules", "expected"),
    [
        ("ab a", {"keep": "7d"}, "a1 a2 b1"),
        ("ab a a a", {"keep_last": 1}, "a1 a4 b1"),
        ("ab a ab", {"keep_last": 1}, "a3 b3"),
        ("ab a|ab a|ab", {"keep": "3d"}, "a1 a2 a3 a4 a5 b1 b3 b5"),
        ("abc ab|ab|a", {"keep": "1d"}, "a1 a3 a4 b1 b3 c1"),
        ("ab|ab|a b|a b", {"keep": "2d"}, "a2 a3 a5 b2 b4 b6"),  # no longer a group
        ("a b a b", {"keep_last": 1}, "a3 b4"),
        ("ab a a", {"keep_last": 1, "volumes": "a"}, "a1 a3 b1"),
        ("a a b b", {"keep_last": 1, "volumes": []}, "a1 a2 b3 b4"),
        ("a a b b", {"keep_last": 1, "volumes": ()}, "a1 a2 b3 b4"),
    ],
)
def test_prune_keeps(tmp_path, days, rules, expected):
    backups = stored(tmp_path, days)
    backups.prune(**rules)
    assert names(backups.list()) == expected


def test_set_that_loses_a_member_by_id_does_not_count(tmp_path):
    backups = stored(tmp_path, "ab ab")
    backups.prune(backups.get("b").id, keep_last=1)
    assert names(backups.list()) == "a1 a2 b1"


@given(st.lists(st.sampled_from(["abc", "ab", "a", "c", "|"])), st.integers(1, 3))
def test_daily_pruning_never_loses_the_last_complete_set(steps, count):
    backups, policy = history(" ".join(["abc", *steps])), Policy(parse_keep(f"{count}d"))
    left, whole = [], set()
    for number in sorted({backup.snapshot_number for backup in backups}):
        run = [backup for backup in backups if backup.snapshot_number == number]
        whole = {backup.id for backup in run} if len(run) == 3 else whole
        kept = policy.retained(left + run)
        left = [backup for backup in left + run if backup.id in kept]
        assert whole <= kept


def test_other_empty_selections_select_nothing(tmp_path):
    assert system_files.install([], tmp_path) == ()
    assert [file.name for file in system_files.find("copygate.pc")] == ["copygate.pc"]
    assert scrub.start(None, []).chunkservers == ()
