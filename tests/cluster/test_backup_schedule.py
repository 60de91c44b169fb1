# SPDX-License-Identifier: BSD-3-Clause
"""`copygate backup run` backs up what the [backup] table selects, and reports it in metrics."""

import re
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.tools import CLEAN_ENV, COPYGATE, ROOT, copygate, copygate_json
from support.up import Up
from support.waiting import wait_until

from gateway.api.backup_schedule import BackupJob
from gateway.api.backups import Backups
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, UnavailableError
from gateway.library.backup_run import run_backups
from gateway.volumes.jobs import JobLog

SIZE = 64 << 20
PASSWORD = secrets.token_hex(8)


@pytest.fixture(scope="module")
def session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    folder = tmp_path_factory.mktemp("up")
    (password := folder / "password").write_text(PASSWORD)
    with (
        Up(folder, "--root-password-file", str(password)) as up,
        Session(up.ready["mds"]) as opened,
    ):
        yield opened


def last_backups(path: Path) -> dict[str, float]:
    """The metric of each volume, and under "failed" that of the run."""
    families = text_string_to_metric_families(path.read_text())
    return {
        sample.labels.get("volume", "failed"): sample.value
        for family in families
        for sample in family.samples
        if "volume" in sample.labels or sample.name == "copygate_backup_run_failed"
    }


def test_failing_volume_fails_the_run_but_not_the_others(session: Session, tmp_path: Path) -> None:
    for name in ("db", "log", "web"):
        Volumes(session).create(name, SIZE)
    with session.core() as core, core.open_volume("web") as volume:
        volume.pwrite(b"page" * 1024, 0)
    key, metrics, target = tmp_path / "key", tmp_path / "backup.prom", str(tmp_path / "target")
    key.write_text("ab" * 32)
    config = tmp_path / "copygate.toml"
    config.write_text(
        f'[client]\nmds = "{session.mds}"\n[backup]\ntarget = "{target}"\nkey_file = "{key}"\n'
        f'volumes = ["late", "web", "db"]\ngroups = [["db", "log"]]\nkeep_last = 1\n'
        f'metrics_file = "{metrics}"\n'
    )
    backups = Backups(session, target, key)

    failed = copygate("--config", config, "backup", "run", status=1)
    assert "backup /late failed" in failed.stderr
    first = {backup.volume: backup for backup in backups.list()}
    assert first.keys() == {"/db", "/log", "/web"}
    assert len({first[path].snapshot.partition("@")[2] for path in ("/db", "/log")}) == 1
    times = {path: backup.created.timestamp() for path, backup in first.items()}
    assert last_backups(metrics) == times | {"/late": 0, "failed": 1}
    assert metrics.stat().st_mode & 0o777 == 0o644
    subprocess.run(["promtool", "check", "metrics"], input=metrics.read_bytes(), check=True)
    rules = (ROOT / "packaging/monitoring/copygate-rules.yml").read_text()
    names = re.compile(r"copygate_backup_\w+")
    assert set(names.findall(rules)) == set(names.findall(metrics.read_text()))

    Volumes(session).create("late", SIZE)
    done = copygate_json("--config", config, "backup", "run")
    assert set(done["deleted"]) == {backup.id for backup in first.values()}
    assert {backup["id"] for backup in done["created"]} == {b.id for b in backups.list()}
    assert last_backups(metrics)["failed"] == 0
    backups.restore("web", "web2")
    with session.core() as core, core.open_volume("web2") as volume:
        assert bytes(volume.pread(4096, 0)) == b"page" * 1024


def test_all_volumes_omits_replicas_and_excluded(session: Session, tmp_path: Path) -> None:
    for folder in ("all", "all/sub", "all/scratch", "replicas"):
        Volumes(session).create_directory(folder)
    for name in ("all/a", "all/sub/b", "all/scratch/c", "all/tmp-1", "replicas/d"):
        Volumes(session).create(name, SIZE)
    exclude = ["all/scratch/", "*/tmp-*", "[!ar]*"]
    done = run_backups(session, BackupJob(target=str(tmp_path), all_volumes=True, exclude=exclude))
    assert done.ok
    assert [backup.volume for backup in done.created] == ["/all/a", "/all/sub/b"]


def test_volume_of_root_fails_the_run_until_it_runs_as_root(session, tmp_path):
    job = BackupJob(target=str(tmp_path), all_volumes=True, exclude=["[!z]*"])
    with Session(session.mds, owner="root", password=PASSWORD) as root:
        Volumes(root).create("z-root", SIZE)
        Volumes(session.as_owner("zoe")).create("z-zoe", SIZE)
        done = run_backups(session, job)
        assert [backup.volume for backup in done.created] == ["/z-zoe"]
        [failure] = done.failures
        assert (failure.volumes, "root_password_file" in failure.hint) == (("/z-root",), True)
        assert Volumes(root).conditions("z-root")["/z-root"].summary == "backup failed"
        assert len(run_backups(root, job).created) == 2
        assert Volumes(root).conditions("z-root")["/z-root"].summary == "ok"


def test_scheduled_success_of_an_earlier_release_marks_the_target_as_used(session, tmp_path):
    Volumes(session).create("upgraded", SIZE)
    with JobLog(session, "backup", str(tmp_path), 3600, pytest.fail).attempt(["/upgraded"]):
        pass
    job = BackupJob(target=str(tmp_path), volumes=["disk"])
    assert "lacks" in run_backups(session, job).failures[0].message
    assert run_backups(session, replace(job, new_target=True)).ok


def test_other_backups_are_neither_pruned_nor_counted(session: Session, tmp_path: Path) -> None:
    target, metrics = str(tmp_path / "target"), tmp_path / "backup.prom"
    with Up(tmp_path / "other") as up, Session(up.ready["mds"]) as other:
        for owner in (session, other):
            Volumes(owner).create("same", SIZE)
        Volumes(session).create("manual", SIZE)
        kept = {
            Backups(owner, target).create(name).id
            for owner, name in [(other, "same"), (session, "manual")] * 2
        }
    job = BackupJob(target=target, keep_last=1, metrics_file=metrics)
    assert not run_backups(session, replace(job, groups=[["same", "missing"]])).ok
    assert last_backups(metrics) == {"/same": 0, "/missing": 0, "failed": 1}
    runs = [run_backups(session, replace(job, volumes=["same"])) for _ in range(2)]
    assert [run.failures for run in runs] == [(), ()]
    assert {b.id for b in Backups(session, target).list()} == kept | {runs[1].created[0].id}


def test_metrics_survive_an_outage_but_not_a_lost_target(session: Session, tmp_path: Path) -> None:
    Volumes(session).create("outage", SIZE)
    metrics = tmp_path / "backup.prom"
    job = BackupJob(target=str(tmp_path / "target"), volumes=["outage"], metrics_file=metrics)
    (backup,) = run_backups(session, job).created
    with Session(f"unix:{tmp_path}/none") as down, pytest.raises(UnavailableError):
        run_backups(down, job)
    assert last_backups(metrics) == {"/outage": backup.created.timestamp(), "failed": 1}
    shutil.rmtree(job.target)
    assert not run_backups(session, replace(job, volumes=[], groups=[["outage", "missing"]])).ok
    assert last_backups(metrics)["/outage"] == 0


def test_killed_first_run_reports_no_backup(session: Session, tmp_path: Path) -> None:
    Volumes(session).create("slow", SIZE)
    with session.core() as core, core.open_volume("slow") as volume:
        volume.pwrite(b"data" * (8 << 20), 0)
    target, metrics = tmp_path / "target", tmp_path / "backup.prom"
    command = [COPYGATE, "--mds", session.mds, "backup", "run", "--target", str(target)]
    command += ["--volume", "slow", "--rate", "64K", "--metrics-file", str(metrics)]
    with subprocess.Popen(command, env=CLEAN_ENV) as process:
        try:
            # A backup can be resumed once it has a progress record, whose name has 16 digits.
            wait_until(lambda: any(target.glob("unfinished/*/" + "[0-9a-f]" * 16)))
        finally:
            process.kill()
    assert last_backups(metrics)["/slow"] == 0
    assert run_backups(session, BackupJob(target=str(target), volumes=["slow"])).created[0].resumed


def test_unwritable_metrics_do_not_prevent_backups(session: Session, tmp_path: Path) -> None:
    Volumes(session).create("plain", SIZE)
    job = BackupJob(target=str(tmp_path), volumes=["plain"], metrics_file=tmp_path / "no/file")
    done = run_backups(session, job)
    assert (len(done.created), [failure.step for failure in done.failures]) == (1, ["metrics"])
    [recorded] = Volumes(session).conditions("plain")["/plain"].jobs
    assert (recorded.state, bool(recorded.last_success)) == ("failed", True)
    assert "metrics" in recorded.error


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({}, "no volumes are selected"),
        ({"volumes": "db"}, "must be lists"),
        ({"volumes": ["db@monday"]}, "is a snapshot"),
        ({"volumes": ["db"], "exclude": ["db"]}, "only together"),
        ({"volumes": ["db"], "keep": "12m"}, "ambiguous"),
        ({"groups": [["db"], ["log"]]}, "at least two"),
        ({"groups": [["a", "b"], ["/b", "c"]]}, "more than once"),
    ],
)
def test_invalid_job_is_refused(settings: dict, message: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        run_backups(Session(f"unix:{tmp_path}/none"), BackupJob(target=str(tmp_path), **settings))
    assert list(tmp_path.iterdir()) == []
