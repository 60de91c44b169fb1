# SPDX-License-Identifier: BSD-3-Clause
"""Backups and listings while volumes are being imported, restored, renamed or deleted."""

import io
import threading

import pytest
from support.tools import copygate, copygate_json
from support.up import Up

from gateway.api.backup_schedule import BackupJob
from gateway.api.backups import Backups
from gateway.api.images import Images
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import BusyError, OperationCancelledError
from gateway.library.backup_run import run_backups
from gateway.volumes import namespace

DATA = b"data" * (1 << 18)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Up(tmp_path_factory.mktemp("up")) as up, Session(up.ready["mds"]) as opened:
        yield opened


@pytest.fixture
def session(running):
    for volume in Volumes(running).list():
        if volume.type == "volume":
            Volumes(running).delete(volume.path, with_snapshots=True)
    return running


def unfinished(session):
    listed = (v for v in Volumes(session).list() if v.type == "volume")
    return {v.path: v.unfinished for v in listed if v.unfinished}


def test_nightly_run_leaves_an_import_alone(session, tmp_path):
    target, runs, mds = str(tmp_path / "target"), [], ("--mds", session.mds)
    Volumes(session).create("mine.part-0123abcd", "4M")
    (tmp_path / "disk").write_bytes(DATA)

    def meanwhile(progress):
        if runs or progress.step != "import":
            return
        runs.append(run_backups(session, BackupJob(target=target, all_volumes=True)))
        [(part, operation)] = unfinished(session).items()
        assert operation == "import"
        assert f"{part} (unfinished import)" in copygate(*mds, "volume", "list").stdout
        assert copygate_json(*mds, "volume", "info", part)["unfinished"] == "import"
        with session.core() as core:
            assert [name.lstrip("/") for name in core.volume_names()] == ["mine.part-0123abcd"]
        for call in (
            lambda: Backups(session, target).create(part),
            lambda: Images(session).export_image(part, io.BytesIO()),
            lambda: Images(session).import_image(io.BytesIO(DATA), part, overwrite=True),
        ):
            with pytest.raises(BusyError, match="unfinished"):
                call()

    Images(session).import_image(tmp_path / "disk", "disk", progress=meanwhile)
    assert runs[0].ok
    assert [backup.volume for backup in runs[0].created] == ["/mine.part-0123abcd"]
    assert not unfinished(session)
    with Volumes(session).open("disk") as volume:
        assert volume.read() == DATA


@pytest.mark.parametrize("lazy", [False, True])
def test_interrupted_restore_is_skipped_and_can_be_resumed(session, tmp_path, lazy):
    target, cancel = str(tmp_path / "target"), threading.Event()
    Images(session).import_image(io.BytesIO(DATA), "disk")
    backups = Backups(session, target)
    backups.create("disk")
    with pytest.raises(OperationCancelledError):
        backups.restore("disk", "new", cancel=cancel, progress=lambda _: cancel.set())
    assert list(unfinished(session).values()) == ["restore"]
    run = run_backups(session, BackupJob(target=target, all_volumes=True))
    assert (run.ok, [backup.volume for backup in run.created]) == (True, ["/disk"])
    assert backups.restore("disk", "new", lazy=lazy).resumed
    assert not unfinished(session)


def test_lazily_restored_volume_fails_the_run_because_it_can_have_new_data(session, tmp_path):
    target, cancel = str(tmp_path / "target"), threading.Event()
    Images(session).import_image(io.BytesIO(DATA), "disk")
    backups = Backups(session, target)
    backups.create("disk")
    with pytest.raises(OperationCancelledError):
        backups.restore("disk", "new", lazy=True, cancel=cancel, on_ready=cancel.set)
    job = BackupJob(target=target, all_volumes=True)
    assert [failure.volumes for failure in run_backups(session, job).failures] == [("/new",)]
    backups.restore("disk", "new", lazy=True)
    assert run_backups(session, job).ok


def test_unfinished_volume_is_renamed_only_by_force_and_when_closed(session):
    namespace.create(session, "left", 1 << 20, unfinished="import")
    rename = ("--mds", session.mds, "volume", "rename", "left", "kept")
    with pytest.raises(BusyError, match="unfinished"):
        Volumes(session).rename("left", "kept")
    with Volumes(session).open("left"), pytest.raises(BusyError, match="in use"):
        Volumes(session).rename("left", "kept", force=True)
    copygate(*rename, "--force")
    assert Volumes(session).get("kept").unfinished is None


def test_run_follows_renamed_volumes_and_skips_deleted_ones(session, tmp_path):
    volumes, metrics = Volumes(session), tmp_path / "metrics"
    for size, name in enumerate("abcde", 1):
        volumes.create(name, size << 20)

    def meanwhile(text):
        if " of /a:" in text:
            volumes.delete("b")
            volumes.rename("c", "z")
            volumes.rename("d", "c")

    job = BackupJob(target=str(tmp_path / "t"), all_volumes=True, keep_last=1, metrics_file=metrics)
    run = run_backups(session, job, notice=meanwhile)
    assert run.failures == ()
    assert {b.volume: b.size >> 20 for b in run.created} == {"/a": 1, "/z": 3, "/c": 4, "/e": 5}
    assert [name for name in "abcdez" if f'"/{name}"' in metrics.read_text()] == list("acez")
