# SPDX-License-Identifier: BSD-3-Clause
"""Which backups a target lists, selects and prunes, despite other users, clusters and clocks."""

import os
import threading
import time
from dataclasses import asdict, fields
from pathlib import Path

import pytest
from support.backup_records import add, backup_id, record
from support.tools import copygate
from support.waiting import LIMIT_S

from gateway.api.backups import Backups
from gateway.backup.about import ABOUT
from gateway.backup.records import Plan
from gateway.backup.repository import Repository
from gateway.backup.target import Target
from gateway.base.session import Session
from gateway.errors import AccessError, InvalidArgumentError, NotFoundError

KEY = bytes(range(32))


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(Target(str(tmp_path)), None, create=True)


@pytest.fixture
def backups(tmp_path: Path) -> Backups:
    return Backups(Session(f"unix:{tmp_path}/none"), str(tmp_path))


def numbers(backups: Backups) -> list[int]:
    return [int(backup.id[-6:], 16) for backup in backups.list()]


def files(directory: Path) -> set[Path]:
    return {path for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("content", [None, "", "[]", '{"format": 1}'])
@pytest.mark.parametrize("key", [None, KEY])
def test_backups_survive_loss_of_marker(
    tmp_path: Path, key: bytes | None, content: str | None
) -> None:
    target = Target(str(tmp_path))
    first = Repository(target, key, create=True)
    backup = add(first, record(1, snapshot=f"/v@backup-{first.id}-{backup_id(1)}"))
    marker = tmp_path / ABOUT
    written = marker.read_bytes()
    marker.unlink()
    if content is not None:
        marker.write_text(content)
    for wrong in {None, KEY, bytes(32)} - {key}:
        with pytest.raises(AccessError, match=ABOUT):
            Repository(target, wrong, create=True)
    assert Repository(target, key).backups() == [backup]
    assert not Repository(target, key, create=True).is_new
    assert marker.read_bytes() == written


@pytest.mark.parametrize("cluster", ["aa", None])
def test_order_follows_history_when_clock_jumps(
    repository: Repository, backups: Backups, cluster: str | None
) -> None:
    for number, day in enumerate((10, 90_000, 20, 0), 1):
        add(repository, record(number, day, id=backup_id(9 - number)), cluster)
    assert numbers(backups) == [8, 7, 6, 5]
    assert backups.get("v").id == backup_id(5)
    backups.prune(keep="1d")
    assert numbers(backups) == [5]


def test_backups_of_one_moment_are_listed_by_volume(
    repository: Repository, backups: Backups
) -> None:
    for number, name in enumerate("cab", 1):
        add(repository, record(1, id=backup_id(number), volume=f"/{name}", volume_uuid=name))
    assert [backup.volume for backup in backups.list()] == ["/a", "/b", "/c"]


@pytest.mark.parametrize("cluster", ["aa", None])
def test_backup_is_newest_after_cluster_was_set_back(
    repository: Repository, backups: Backups, cluster: str | None
) -> None:
    add(repository, record(1, 10, snapshot_number=50), cluster)
    add(repository, record(2, 5, base=backup_id(1)), cluster)
    assert numbers(backups) == [1, 2]


def test_old_snapshot_stays_old_and_its_second_backup_is_newer(
    repository: Repository, backups: Backups
) -> None:
    add(repository, record(5, 5))
    add(repository, record(3, 3, taken=False))
    add(repository, record(3, 3, taken=False, id=backup_id(2)))
    assert numbers(backups) == [3, 2, 5]


def test_new_volume_succeeds_old_one_of_its_name(repository: Repository, backups: Backups) -> None:
    add(repository, record(7, 20))
    add(repository, record(1, 10, volume_uuid="recreated"))
    assert backups.get("v").id == backup_id(1)


@pytest.mark.parametrize("clusters", [("aa", "bb"), ("aa", None), (None, None)])
def test_name_of_unrelated_volumes_is_refused(
    repository: Repository, backups: Backups, clusters: tuple[str | None, ...]
) -> None:
    for number, cluster in enumerate(clusters):
        add(repository, record(number, number, volume_uuid=str(number)), cluster)
    with pytest.raises(InvalidArgumentError, match="2 different volumes") as refused:
        backups.get("v")
    assert all(backup_id(number) in refused.value.hint for number in (0, 1))
    with pytest.raises(InvalidArgumentError, match=r"2 different volumes|several clusters"):
        backups.prune(keep_last=1, volumes=["v"])


def test_prune_deletes_only_selected_backups_and_dry_run_none(
    repository: Repository, backups: Backups, tmp_path: Path
) -> None:
    for number in (1, 2, 3):
        add(repository, record(number, volume="/old-name" if number == 1 else "/v"))
        add(repository, record(10 + number, volume="/w", volume_uuid="w"))
        add(repository, record(20 + number, volume_uuid="theirs"), "bb")
    before = files(tmp_path)
    with pytest.raises(NotFoundError):
        backups.prune(keep_last=1, volumes=["w", "misspelt"], cluster="a")
    with pytest.raises(InvalidArgumentError):
        backups.prune(backup_id(1), volumes=["w"], cluster="a")
    with pytest.raises(InvalidArgumentError):
        backups.prune(keep_last=0)
    planned = backups.prune(keep_last=2, volumes=["v"], cluster="a", dry_run=True)
    assert files(tmp_path) == before
    done = backups.prune(keep_last=2, volumes=["v"], cluster="a")
    assert (done.deleted, done.size) == (planned.deleted, planned.size)
    assert done.deleted == (backup_id(1),)
    assert before - files(tmp_path) == {tmp_path / name for name in planned.orphans}


def test_prune_without_a_cluster_needs_the_name_of_one(
    repository: Repository, backups: Backups
) -> None:
    for number in (1, 2):
        add(repository, record(number))
        add(repository, record(10 + number), "bb")  # a copy of the volume, with its UUID
        add(repository, record(20 + number, volume_uuid="old"), None)
    with pytest.raises(InvalidArgumentError, match="several clusters") as refused:
        backups.prune(keep_last=1)
    assert refused.value.hint.endswith("aa, bb, unknown")
    assert backups.check().deleted == ()
    assert backups.prune(keep_last=1, cluster="aa").deleted == (backup_id(1),)
    assert backups.prune(keep_last=1, cluster="unknown").deleted == (backup_id(21),)
    assert backups.prune(backup_id(11)).deleted == (backup_id(11),)


def test_giving_up_is_limited_to_the_named_volumes(
    repository: Repository, backups: Backups, tmp_path: Path
) -> None:
    add(repository, record(1))
    for number, (volume, age_s) in enumerate([("/v", 60), ("/w", 60), ("/gone", 90_000)], 2):
        values = asdict(record(number, volume=volume, volume_uuid=volume))
        repository.begin(Plan(**{field.name: values[field.name] for field in fields(Plan)}))
        os.utime(tmp_path / f"unfinished/{backup_id(number)}/plan", (time.time() - age_s,) * 2)
    assert backups.prune(volumes=["v"], give_up=1).unfinished == (backup_id(3),)


def test_backup_that_is_pruned_during_verify_is_no_fault(
    repository: Repository, backups: Backups
) -> None:
    for number in range(1, 9):
        add(repository, record(number))
    found = backups.verify(streams=1, progress=lambda _: backups.prune(keep_last=1))
    assert (found.ok, found.backups) == (True, (backup_id(8),))


def test_damaged_backup_does_not_displace_last_intact_one(
    repository: Repository, backups: Backups, tmp_path: Path
) -> None:
    for number in (1, 2, 3):
        add(repository, record(number))
    (piece,) = files(tmp_path / "pieces" / backup_id(3))
    intact = piece.read_bytes()
    piece.write_bytes(bytes(len(intact)))
    assert "sizes only" in copygate("backup", "verify", tmp_path, "--sizes-only").stdout
    assert not backups.verify().ok
    assert not backups.verify(deep=False).ok
    assert backups.prune(keep_last=1).deleted == (backup_id(1),)
    piece.write_bytes(intact)
    assert backups.verify().ok
    assert backups.prune(keep_last=1).deleted == (backup_id(2),)


def test_max_age_fails_without_current_backup(repository: Repository, tmp_path: Path) -> None:
    def check(status: int, *options: str) -> str:
        words = ("backup", "list", tmp_path, "--max-age", "2d", *options)
        return str(copygate(*words, status=status).stderr)

    today = time.time() / 86_400
    check(1)
    add(repository, record(1, today - 3))
    add(repository, record(2, today + 30, volume="/w", volume_uuid="w"))
    add(repository, record(3, today))
    assert check(1).split()[0] == "/w"
    check(0, "--volume", "v")
    add(repository, record(4, today - 3, volume_uuid="theirs"), "bb")
    assert backup_id(4) in check(1, "--volume", "v")


def test_records_are_read_concurrently_and_once(repository, monkeypatch):
    for number in range(1, 9):
        add(repository, record(number), cluster=None)
    get, together, read = repository.target.get, threading.Barrier(8, timeout=LIMIT_S), []

    def counted(name):
        read.append(name)
        together.wait()
        return get(name)

    with monkeypatch.context() as patch:
        patch.setattr(repository.target, "get", counted)
        assert repository.backups() == repository.backups()
    assert len(read) == 8
    add(repository, record(9))
    repository.mark_deleted([backup_id(1)])
    assert [one.id for one in repository.backups()] == [backup_id(n) for n in range(2, 10)]
