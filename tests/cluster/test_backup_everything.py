# SPDX-License-Identifier: BSD-3-Clause
"""The nightly backup saves the volumes and file systems of all owners, or shows what it has not."""

import errno
import json
import random
import shutil
from dataclasses import replace

import pytest
from support.csi import session_of
from support.fs import Shares, needs_fuse, raises_errno
from support.stack import temporary_stack

from gateway.api.backup_schedule import BackupJob
from gateway.api.backups import Backups
from gateway.api.volumes import Volumes
from gateway.backup.fs_format import FsRepository
from gateway.base.progress import Monitor
from gateway.errors import AccessError, StorageError
from gateway.fs import backup as fs_backup
from gateway.fs import backup_write
from gateway.health import health
from gateway.library.backup_run import run_backups
from gateway.report.gather import _gather, _timeline

pytestmark = needs_fuse
FILES = {f"file{n}": random.Random(n).randbytes(50_000) for n in range(40)}


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    with temporary_stack(tmp_path_factory.mktemp("stack")) as stack, Shares(stack) as made:
        made.service().start()
        made.fs("create", "shared")
        point = made.mount("shared")
        for name, data in FILES.items():
            (point / name).write_bytes(data)
        with session_of(stack) as session:
            Volumes(session.as_owner("alice")).create_directory("books")
            for owner, name in (("alice", "books/accounts"), (session.owner, "vol1")):
                Volumes(session.as_owner(owner)).create(name, "4M")
                with session.as_owner(owner).core() as core, core.open_volume(name) as volume:
                    volume.pwrite(name.encode().ljust(4096), 0)
        yield made


@pytest.fixture
def session(shares, tmp_path, monkeypatch):
    monkeypatch.setattr(backup_write, "PART_BYTES", 100_000)
    with session_of(shares.stack) as opened:
        yield opened
        Volumes(opened).forget_jobs(target=str(tmp_path / "to"))
        assert not failed(opened)


@pytest.fixture
def job(tmp_path):
    return BackupJob(target=str(tmp_path / "to"), all_volumes=True, keep_last=1)


def failed(session):
    """What the status and the web page show, after checking that the mail has an alert for it."""
    status = health.status(session)
    found = {one.volume for one in status.volume_conditions if "failed" in one.condition.summary}
    alerts = _gather(session, _timeline(session), status)[1]
    assert {a.key.split()[1] for a in alerts if a.key.startswith("backup_failed")} == found
    assert all(any(path in warning for warning in status.warnings) for path in found)
    return found


def parts(tmp_path):
    return {path: path.stat().st_size for path in tmp_path.glob("to/filesystems/shared/parts-*/*")}


def largest(found):
    return max(found, key=found.get)


def test_everything_is_restored_and_unchanged_files_are_saved_once(shares, session, job, tmp_path):
    point, target = next(iter(shares.mounts)), job.target
    first = run_backups(session, job)
    assert (first.failures, [*first.file_systems]) == ((), ["shared"])
    assert {one.volume for one in first.created} == {"/books/accounts", "/vol1"}
    before = parts(tmp_path)
    assert sum(before.values()) > 2_000_000

    assert first.file_systems["shared"] in run_backups(session, job).deleted
    assert parts(tmp_path) == before

    (point / "file7").write_bytes(b"changed")
    (point / "file8").rename(point / "moved")
    assert run_backups(session, job).ok
    after = parts(tmp_path)
    assert 0 < sum(after[path] for path in after.keys() - before.keys()) < 1_200_000
    assert before.keys() - after.keys()

    listed = json.loads(shares.stack.copygate("--json", "backup", "list", target).stdout)
    owners = {one["volume"]: one["owner"] for one in listed}
    assert owners == {"/books/accounts": "alice", "/vol1": session.owner}
    alice = session.as_owner("alice")
    Backups(alice, target).restore("books/accounts", "books/again")
    with alice.core() as core, core.open_volume("books/again") as volume:
        assert bytes(volume.pread(4096, 0)).strip() == b"books/accounts"
    Volumes(alice).delete("books/again")
    shares.fs("restore", target, "shared", "copy")
    copy = shares.mount("copy")
    expected = {path.name: path.read_bytes() for path in point.iterdir()}
    assert {path.name: path.read_bytes() for path in copy.iterdir()} == expected
    shares.mounts[copy].stop()
    shares.fs("delete", "copy", "--force", "--yes")


def test_what_is_neither_saved_nor_excluded_fails_the_run(shares, session, job, tmp_path):
    shares.fs("create", "gone", "--data", tmp_path / "objects")
    (tmp_path / "objects").rename(tmp_path / "unmounted")
    done = run_backups(session, job)
    assert [one.volumes for one in done.failures] == [("/filesystems/gone",)]
    assert ([*done.file_systems], failed(session)) == (["shared"], {"/filesystems/gone"})
    assert run_backups(session, replace(job, exclude=["filesystems/gone"])).ok

    (tmp_path / "unmounted").rename(tmp_path / "objects")
    assert (run_backups(session, job).failures, failed(session)) == ((), set())
    shutil.rmtree(job.target)
    assert not run_backups(session, job).ok
    shares.fs("delete", "gone", "--yes")
    assert failed(session) == {"/books/accounts", "/vol1", "/filesystems/shared"}


def test_lost_target_is_refused_until_it_is_declared_new(shares, session, job, tmp_path):
    target = tmp_path / "to"
    volumes, files = Backups(session, job.target), fs_backup.Backups(session, job.target)
    files.create("shared", Monitor())
    target.rename(tmp_path / "first")
    with pytest.raises(StorageError, match="lacks"):
        volumes.create("vol1")
    assert (target.exists(), failed(session)) == (False, {"/vol1"})
    (tmp_path / "first").rename(target)
    volumes.create("vol1")
    assert not failed(session)

    target.rename(tmp_path / "first")
    target.mkdir()
    (tmp_path / "link").symlink_to(target)
    with pytest.raises(StorageError, match="lacks"):
        Backups(session, str(tmp_path / "link")).create("vol1")
    Volumes(session).forget_jobs(target=str(tmp_path / "link"))
    with pytest.raises(StorageError, match="lacks"):
        files.create("shared", Monitor())
    assert ([*target.iterdir()], failed(session)) == ([], {"/filesystems/shared"})
    shares.stack.copygate("backup", "run", "--target", target, "--all-volumes", "--new-target")
    assert not failed(session)

    target.rename(tmp_path / "second")
    (tmp_path / "first").rename(target)
    volumes.create("vol1")  # the disks are rotated
    shutil.rmtree(target / "backups")
    with pytest.raises(StorageError, match="lacks"):
        volumes.create("vol1")

    shutil.rmtree(target)
    Backups(session, str(tmp_path / "stray")).create("vol1")
    (tmp_path / "stray").rename(target)
    with pytest.raises(StorageError, match="lacks"):
        volumes.create("vol1")


@pytest.mark.parametrize("harm", ["flipped", "truncated", "deleted"])
def test_damaged_part_is_found_and_not_reused(session, job, tmp_path, harm):
    files, target = fs_backup.Backups(session, job.target), Backups(session, job.target)
    first = files.create("shared", Monitor())
    assert (target.verify().ok, target.verify().backups) == (True, (first.id,))
    data = (victim := largest(parts(tmp_path))).read_bytes()
    victim.write_bytes(data[:-1] if harm == "truncated" else data[:999] + b"bad" + data[1002:])
    if harm == "deleted":
        victim.unlink()
    if harm == "flipped":
        assert [fault.backups for fault in target.verify().faults] == [(first.id,)]
    second = files.create("shared", Monitor())
    assert (target.verify(first.id).ok, target.verify(second.id).ok) == (False, True)
    files.prune(second, 1)
    assert target.verify().ok


def test_file_systems_have_the_key_of_their_target(session, job, tmp_path):
    for name in "ab":
        (tmp_path / name).write_text(name * 64)
    [saved] = run_backups(session, replace(job, key_file=tmp_path / "a")).file_systems.values()
    for has_only_files in (False, True):
        if has_only_files:  # as 0.7.0 leaves such a target
            shutil.rmtree(tmp_path / "to/backups")
            (tmp_path / "to/copygate-backups.json").unlink()
        for key in (None, tmp_path / "b"):
            done = run_backups(session, replace(job, key_file=key))
            assert (done.created, done.file_systems, done.deleted) == ((), {}, ())
            with pytest.raises(AccessError):
                fs_backup.Backups(session, job.target, key).create("shared", Monitor())
    assert Backups(session, job.target, tmp_path / "a").verify().backups == (saved,)


def test_prune_deletes_only_this_clusters_backups_of_file_systems(session, job, tmp_path):
    files, target = fs_backup.Backups(session, job.target), Backups(session, job.target)
    first, second, third = (files.create("shared", Monitor(), full=n == 1).id for n in range(3))
    planned = target.prune(keep_last=2, dry_run=True)
    assert (planned.deleted, planned.size > 1_900_000, len(files.list())) == ((first,), True, 3)
    assert not target.prune(keep_last=2, volumes=[]).deleted
    assert target.prune(keep_last=2, volumes=["filesystems/shared"]) == planned

    manifest = tmp_path / "to/filesystems/shared" / third / "manifest"
    manifest.write_text(manifest.read_text().replace(session.status().cluster_uuid, "other"))
    assert not target.prune(keep_last=1).deleted
    assert target.prune(second).file_systems == {second: "shared"}
    assert (target.verify().backups, target.verify().ok) == ((third,), True)
    target.prune(third)
    assert not (tmp_path / "to/filesystems").exists()


def test_damaged_backup_does_not_displace_an_intact_one(session, job, tmp_path):
    files, target = fs_backup.Backups(session, job.target), Backups(session, job.target)
    files.create("shared", Monitor())
    newest = files.create("shared", Monitor(), full=True)
    victim = next(tmp_path.glob(f"to/filesystems/shared/parts-{newest.id}/*-data"))
    victim.write_bytes(bytes(victim.stat().st_size))
    assert not target.verify().ok
    assert (target.prune(keep_last=1).deleted, files.prune(newest, 1)) == ((), ())


def test_damaged_data_at_the_target_costs_only_its_files(shares, session, job, tmp_path):
    fs_backup.Backups(session, job.target).create("shared", Monitor())
    largest(parts(tmp_path)).write_bytes(b"bad")
    restore = ("restore", job.target, "shared", "rest")
    assert "--skip-damaged" in shares.stack.copygate("fs", *restore, status=10).stderr
    lost = shares.fs(*restore, "--skip-damaged", status=10)["damaged_files"]
    assert 0 < len(lost) < 12
    original, copy = next(iter(shares.mounts)), shares.mount("rest")
    for path in original.iterdir():
        if f"/{path.name}" in lost:
            with raises_errno(errno.EIO):
                (copy / path.name).read_bytes()
        else:
            assert (copy / path.name).read_bytes() == path.read_bytes()
    shares.mounts[copy].stop()
    shares.fs("delete", "rest", "--force", "--yes")


def test_name_does_not_select_an_older_backup_behind_a_damaged_record(session, job, tmp_path):
    target = Backups(session, job.target)
    older, newer = target.create("vol1").id, target.create("vol1").id
    (tmp_path / "to/backups" / newer).write_bytes(b"bad")
    with pytest.raises(StorageError, match=newer):
        target.get("vol1")
    assert target.get(older).id == older


@pytest.mark.parametrize("step", ["write_needs", "write"])
def test_backup_that_overlaps_a_pruning_is_whole_or_fails(session, job, monkeypatch, step):
    files = fs_backup.Backups(session, job.target)
    files.create("shared", Monitor())
    original, made = getattr(FsRepository, step), []

    def overtaken(*arguments):
        monkeypatch.setattr(FsRepository, step, original)
        made.append(files.create("shared", Monitor(), full=True))
        files.prune(made[0], 1)
        return original(*arguments)

    monkeypatch.setattr(FsRepository, step, overtaken)
    with pytest.raises(StorageError, match="deleted while"):
        files.create("shared", Monitor())
    assert files.list() == tuple(made)
    assert Backups(session, job.target).verify().ok
