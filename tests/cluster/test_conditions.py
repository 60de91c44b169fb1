# SPDX-License-Identifier: BSD-3-Clause
"""Real gateways, rollbacks and jobs change the condition of a volume."""

import threading

import pytest
from support.advice import await_end, await_health, follow_advice
from support.iscsi import missing
from support.iscsi_service import Iscsi
from support.stack import Stack
from support.tools import copygate
from support.up import Up
from support.waiting import wait_until

from gateway.api.backup_schedule import BackupJob
from gateway.api.images import Images
from gateway.api.replication import Replication
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes
from gateway.errors import CopygateError, OperationCancelledError
from gateway.health import health
from gateway.library.backup_run import run_backups
from gateway.volumes import namespace


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("c")) as stack, stack.new_session() as stack.session:
        yield stack


def condition(stack, name):
    return Volumes(stack.session).conditions(name)[f"/{name}"]


@pytest.mark.skipif(missing() is not None, reason=str(missing()))
def test_export_without_a_gateway_fails_the_check_but_not_the_probe(cluster):
    Volumes(cluster.session).create("lun", "64M")
    first, second = gateways = [Iscsi(cluster, name) for name in ("g1", "g2")]
    try:
        for gateway in gateways:
            gateway.daemon.start()
            gateway.export("lun")
        wait_until(lambda: condition(cluster, "lun").summary == "ok", interval=0.1)
        first.daemon.kill()
        second.command("take", "lun")
        assert second.exports()["lun"]["gateways"][0]["luns"][0]["state"] != "active"
        wait_until(lambda: condition(cluster, "lun").summary == "no standby", interval=0.1)
        assert "last standby" in cluster.copygate("status", "--check", status=1).stdout
        second.daemon.stop()
        wait_until(lambda: condition(cluster, "lun").served is False, interval=0.2)
        assert "/lun is not served" in cluster.copygate("status", "--check", status=1).stdout
        assert "not served" in cluster.copygate("volume", "list").stdout
        cluster.copygate("status", "--ready")
        with Volumes(cluster.session).open("lun", "r+b", take_over=True) as other:
            other.write(bytes(4096))
            other.flush()
            second.daemon.start()
            follow_advice(cluster, "iscsi take", "--run-dir", second.folder)
            first.daemon.start()
            await_health(cluster)
        first.daemon.stop()
        second.daemon.stop()
        follow_advice(cluster, "iscsi unexport", "--run-dir", second.folder)
        assert health.status(cluster.session).healthy
    finally:
        for gateway in gateways:
            gateway.close()


def test_rollback_is_a_fault_only_after_its_interruption(cluster):
    session, cancel, seen = cluster.session, threading.Event(), []
    Volumes(session).create("old", "64M")
    Snapshots(session).create("old@s")
    with Volumes(session).open("old", "r+b") as file:
        file.write(b"x" * (4 << 20))

    def interrupt(_):
        seen.append((health.status(session).healthy, condition(cluster, "old").summary))
        cancel.set()

    with pytest.raises(OperationCancelledError):
        Snapshots(session).rollback("old@s", progress=interrupt, cancel=cancel)
    assert seen[0] == (True, "being rewritten")
    wait_until(lambda: not health.status(session).healthy, interval=0.2)
    assert condition(cluster, "old").summary == "interrupted rewrite"
    follow_advice(cluster, "snapshot rollback")
    assert health.status(session).healthy


def test_interrupted_imports_are_resumed_accepted_or_discarded_as_advised(cluster, tmp_path):
    session, image = cluster.session, tmp_path / "image"
    image.write_bytes(b"x" * (24 << 20))

    def interrupt():
        cancel = threading.Event()
        with pytest.raises(OperationCancelledError):
            Images(session).import_image(
                image,
                "new",
                overwrite=True,
                cancel=cancel,
                progress=lambda s: s.done and cancel.set(),
            )

    Images(session).import_image(image, "new")
    interrupt()
    follow_advice(cluster, "import IMAGE", IMAGE=image)
    assert health.status(session).healthy
    interrupt()
    follow_advice(cluster, "volume accept")
    assert health.status(session).healthy
    namespace.create(session, "/killed", 64 << 20, unfinished="import")
    follow_advice(cluster, "volume delete")
    await_end(cluster, "volume delete")
    assert not health.status(session).volume_conditions


def test_backup_run_records_failure_and_success(cluster, tmp_path):
    session, target = cluster.session, tmp_path / "target"
    Volumes(session).create("db", "64M")
    target.write_text("not a directory")
    job = BackupJob(target=str(target), volumes=["db"])
    assert not run_backups(session, job).ok
    assert "backup of /db" in cluster.copygate("status", "--check").stdout
    assert condition(cluster, "db").summary == "backup failed"
    target.unlink()
    assert run_backups(session, job).ok
    assert [job.state for job in condition(cluster, "db").jobs] == ["ok"]
    assert run_backups(session, BackupJob(target=f"{target}/", volumes=["db"], max_age=1)).ok
    wait_until(lambda: condition(cluster, "db").summary == "backup late", interval=0.2)
    assert "backup late" in cluster.copygate("volume", "info", "db").stdout
    follow_advice(cluster, "volume forget-jobs")
    await_end(cluster, "volume forget-jobs")
    assert not condition(cluster, "db").jobs


def test_only_scheduled_replication_is_recorded(cluster, tmp_path):
    Volumes(cluster.session).create("far", "64M")
    replicate = Replication(cluster.session).replicate
    with Up(tmp_path / "there") as there:
        to = there.ready["mds"]
        replicate("far", to)
        assert not condition(cluster, "far").jobs
        cluster.copygate("replicate", "far", "--to", to, "--max-age", "1h")
        assert [(job.target, job.state) for job in condition(cluster, "far").jobs] == [(to, "ok")]
        copygate("--mds", to, "status", "--check")
    with pytest.raises(CopygateError):
        replicate("far", to, max_age="1h")
    assert condition(cluster, "far").summary == "replication failed"
    Volumes(cluster.session).forget_jobs("far")  # the other tests need a cluster without conditions
