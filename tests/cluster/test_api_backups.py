# SPDX-License-Identifier: BSD-3-Clause
"""Backups and replication through the library, on real clusters."""

import itertools
import os
import random
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.s3_faults import S3
from support.tools import copygate_json, printed, same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.api.backups import Backups
from gateway.api.replication import Replication
from gateway.api.volumes import Volumes
from gateway.backup.serve import Content
from gateway.base.progress import Progress
from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.errors import (
    AccessError,
    BusyError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    OperationCancelledError,
)
from gateway.volumes import namespace

MIB = 1 << 20
CONTENT = random.Random(1).randbytes(24 * MIB)
_numbers = itertools.count()


def _cluster(folder: Path) -> Iterator[Session]:
    with Up(folder) as up, Session(up.ready["mds"], up.ready["mds_grpc"]) as session:
        yield session


@pytest.fixture(scope="module")
def session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    yield from _cluster(tmp_path_factory.mktemp("here"))


@pytest.fixture(scope="module")
def destination(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    yield from _cluster(tmp_path_factory.mktemp("there"))


@pytest.fixture
def volume(session: Session) -> str:
    """The name of a new volume that holds CONTENT."""
    name = f"v{next(_numbers)}x"
    Volumes(session).create(name, 1 << 30)
    with session.core() as core, core.open_volume(name) as opened:
        opened.pwrite(CONTENT, 0)
    return name


@pytest.fixture
def backups(session: Session, tmp_path: Path) -> Backups:
    return Backups(session, str(tmp_path / "target"))


def holds_content(session: Session, name: str) -> bool:
    with session.core() as core, core.open_volume(name, read_only=True) as opened:
        return same(opened.pread(len(CONTENT), 0), CONTENT)


def cancelled(operation: Callable[..., object], *arguments: str, **options: object) -> None:
    """Runs an operation and cancels it at its first progress report."""
    cancel = threading.Event()
    with pytest.raises(OperationCancelledError):
        operation(*arguments, **options, cancel=cancel, progress=lambda _: cancel.set())


def cancelled_when(
    started: Callable[[], bool], operation: Callable[..., object], *arguments: str, rate: str
) -> None:
    """Cancels an operation whose streams would wait for minutes at this rate."""
    cancel = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(operation, *arguments, rate=rate, cancel=cancel)
        try:
            wait_until(started, "the start of the operation")
        finally:
            cancel.set()
        with pytest.raises(OperationCancelledError):
            running.result(LIMIT_S)


def test_backup_is_restored_from_a_worker_thread_without_output(
    session: Session, volume: str, backups: Backups, capfd: pytest.CaptureFixture[str]
) -> None:
    seen: list[Progress] = []
    notices: list[str] = []

    def work() -> None:
        priority = os.nice(0)
        made = backups.create(volume, rate="1G", progress=seen.append, notice=notices.append)
        assert (made.volume, made.read, made.resumed) == (f"/{volume}", len(CONTENT), False)
        restored = backups.restore(volume, f"{volume}-new", progress=seen.append)
        assert (restored.backup.id, restored.written) == (made.id, len(CONTENT))
        assert backups.list() == (restored.backup,) == (backups.get(volume),)
        assert os.nice(0) == priority

    with ThreadPoolExecutor(1) as pool:
        pool.submit(work).result(LIMIT_S)
    assert holds_content(session, f"{volume}-new")
    assert [now.step for now in seen if now.done == now.total] == ["backup", "restore"]
    assert ["new target" in notice for notice in notices] == [True]
    assert printed(capfd) == ""


def test_invalid_requests_change_nothing(volume: str, backups: Backups, tmp_path: Path) -> None:
    for options in ({"rate": "1K"}, {"rate": -1}, {"streams": 0}):
        with pytest.raises(InvalidArgumentError):
            backups.create(volume, **options)
    with pytest.raises(NotFoundError):
        backups.create("missing")
    assert not (tmp_path / "target").exists()
    made = backups.create(volume)
    with pytest.raises(ExistsError):
        backups.restore(made.id, volume)
    with pytest.raises(InvalidArgumentError, match="lazy"):
        backups.restore(made.id, "new", listen="127.0.0.1:0")
    with pytest.raises(NotFoundError):
        backups.prune(made.id, "missing")
    with pytest.raises(InvalidArgumentError):
        backups.prune(made.id, give_up=0)
    assert backups.get(volume).id == made.id


def test_utf16_key_file_opens_backups_of_its_plain_form(
    session: Session, volume: str, tmp_path: Path
) -> None:
    target, key = str(tmp_path / "target"), tmp_path / "key"
    key.write_text("5a" * 32)
    Backups(session, target, key).create(volume)
    key.write_bytes(("5a" * 32 + "\r\n").encode("utf-16"))
    assert Backups(session, target, key).verify(deep=True).ok
    with pytest.raises(AccessError):
        Backups(session, target).list()


def test_cancelled_backup_is_resumed_by_another_process(
    session: Session, volume: str, backups: Backups, tmp_path: Path
) -> None:
    cancelled_when((tmp_path / "target/pieces").exists, backups.create, volume, rate="64K")
    assert backups.list() == ()
    where = ("--mds", session.mds, "--mds-grpc", session.grpc_address)
    assert copygate_json(*where, "backup", "create", volume, tmp_path / "target")["resumed"]
    backups.restore(volume, f"{volume}-new")
    assert holds_content(session, f"{volume}-new")


def ctrl_c(*_: object, **__: object) -> None:
    raise KeyboardInterrupt


def test_ctrl_c_releases_the_backup_and_the_holds(
    session: Session, volume: str, backups: Backups, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(KeyboardInterrupt):
        backups.create(volume, rate="64K", streams=1, progress=ctrl_c)
    where = ("--mds", session.mds, "--mds-grpc", session.grpc_address)
    assert copygate_json(*where, "backup", "create", volume, tmp_path / "target")["resumed"]
    with pytest.raises(KeyboardInterrupt):
        backups.export_image(volume, tmp_path / "image", progress=ctrl_c)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("gateway.client.mds.MdsClient.restore_volume", ctrl_c)
        backups.restore(volume, f"{volume}-new")
    assert backups.check().unfinished == ()
    with pytest.raises(KeyboardInterrupt):
        backups.restore(volume, f"{volume}-new", progress=ctrl_c)
    target = tmp_path / "target"
    assert copygate_json(*where, "backup", "restore", target, volume, f"{volume}-new")["resumed"]
    assert backups.check().unfinished == ()


def test_cancellation_ends_the_wait_for_a_silent_object_store(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    cancel = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as store, ThreadPoolExecutor(1) as pool:
        store.settimeout(LIMIT_S)
        endpoint = f"http://127.0.0.1:{store.getsockname()[1]}"
        backups = Backups(session, "s3://bucket", endpoint=endpoint)
        running = pool.submit(backups.verify, cancel=cancel)
        with store.accept()[0]:
            cancel.set()
            with pytest.raises(OperationCancelledError):
                running.result(LIMIT_S)


def test_second_backup_of_a_volume_is_refused_in_the_same_process(
    volume: str, backups: Backups
) -> None:
    def start_another(_: Progress) -> None:
        with pytest.raises(BusyError, match="in progress"):
            backups.create(volume)

    made = backups.create(volume, progress=start_another)
    assert backups.create(volume).base == made.id


def test_cancelled_lazy_restore_is_resumed(session: Session, volume: str, backups: Backups) -> None:
    backups.create(volume)
    new = f"{volume}-new"
    cancelled(backups.restore, volume, new, lazy=True, streams=1)
    assert namespace.get(session, new).is_clone
    assert 0 < backups.restore(volume, new, lazy=True).written < len(CONTENT)
    assert holds_content(session, new)


def test_concurrent_lazy_restores_serve_their_volumes(
    session: Session, volume: str, backups: Backups, caplog: pytest.LogCaptureFixture
) -> None:
    backups.create(volume)
    both = threading.Barrier(2, timeout=LIMIT_S)

    def restore(new: str) -> int:
        def use() -> None:
            both.wait()
            with session.core() as core, core.open_volume(new) as opened:
                assert same(opened.pread(len(CONTENT), 0), CONTENT)

        return backups.restore(volume, new, lazy=True, on_ready=use).written

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(restore, (f"{volume}-a", f"{volume}-b"))) == [len(CONTENT)] * 2
    # gRPC logs errors if the servers use it from event loops of their own.
    assert not caplog.records


def test_read_from_a_slow_backup_is_not_repeated(session, volume, backups, monkeypatch):
    backups.create(volume)
    read, offsets = Content.read, []

    def slow_read(content, offset, length):
        offsets.append(offset)
        time.sleep(1.5)  # a chunkserver would be asked again after a second
        return read(content, offset, length)

    def use():
        with session.core() as core, core.open_volume(f"{volume}-a") as opened:
            assert same(opened.pread(4096, 0), CONTENT[:4096])

    monkeypatch.setattr(Content, "read", slow_read)
    backups.restore(volume, f"{volume}-a", lazy=True, on_ready=use)
    assert offsets == [0]


def test_verify_and_prune_need_no_cluster(volume: str, backups: Backups, tmp_path: Path) -> None:
    first, second = backups.create(volume), backups.create(volume)
    offline = Backups(Session(f"unix:{tmp_path}/none"), str(tmp_path / "target"))
    cancelled(offline.verify, deep=True)
    assert offline.prune(keep="1d", give_up="1h").deleted == (first.id,)
    next((tmp_path / "target/pieces" / first.id).iterdir()).unlink()
    found = offline.verify(second.id)
    assert not found.ok
    assert [fault.backups for fault in found.faults] == [(second.id,)]
    assert offline.prune(second.id).size > len(CONTENT) // 2
    keys = ["deleted", "orphans", "bytes", "unfinished", "needed", "spared", "other_clusters"]
    assert list(to_json(offline.check())) == [*keys, "file_systems"]


def test_archived_objects_are_named_and_not_built_on(
    session: Session,
    volume: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    with S3(tmp_path) as s3:
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        backups = Backups(session, s3.url("to"), no_encryption=True)
        backups.create(volume)
        pieces = set(s3.objects("to/pieces"))
        s3.archived |= pieces
        assert backups.create(volume).read == len(CONTENT), "without a verify before it"
        assert "archive storage class" in caplog.text
        before = s3.downloaded
        assert backups.verify().ok, "the older backup is repaired too"
        assert s3.downloaded - before < 1.1 * len(CONTENT), "shared objects are read once"

        s3.archived.add(min(pieces))
        with pytest.raises(AccessError, match="archive storage class"):
            backups.export_image(volume, tmp_path / "image", skip_damaged=True)
        for deep in (False, True):
            (fault,) = backups.verify(deep=deep).faults
            assert "archive storage class" in fault.problem
        assert backups.create(volume).read == 4 * MIB
        backups.restore(volume, f"{volume}-new")
    assert holds_content(session, f"{volume}-new")


def test_prune_leaves_another_clusters_backups_and_work_alone(
    session: Session, destination: Session, volume: str, backups: Backups, tmp_path: Path
) -> None:
    theirs, other = Backups(destination, str(tmp_path / "target")), destination.status()
    old, new = backups.create(volume), backups.create(volume)
    with pytest.raises(NotFoundError, match="other clusters"):  # as in a rebuilt cluster
        theirs.prune(keep_last=1, volumes=[volume])
    cancelled(theirs.restore, old.id, f"{volume}-restored", streams=1)
    for name in (volume, f"{volume}-first"):
        Volumes(destination).create(name, 1 << 30)
    their_old, _ = theirs.create(volume), theirs.create(volume)
    with destination.core() as core, core.open_volume(f"{volume}-first") as opened:
        opened.pwrite(CONTENT, 0)
    cancelled(theirs.create, f"{volume}-first", streams=1)
    for path in (tmp_path / "target/unfinished").rglob("*"):
        os.utime(path, (1, 1))

    done = backups.prune(keep_last=1, give_up=1, give_up_restores=True)
    assert (done.deleted, done.needed, len(done.unfinished)) == ((old.id,), (old.id,), 2)
    assert done.other_clusters == (other.cluster_uuid,)
    assert backups.prune(keep_last=1, volumes=[volume]).deleted == ()
    with pytest.raises(InvalidArgumentError, match="several clusters"):
        backups.prune(keep_last=1, offline=True)
    done = backups.prune(keep_last=1, cluster=other.cluster_uuid[:8], give_up_restores=True)
    assert (done.deleted, done.unfinished) == ((their_old.id,), ())
    assert backups.list(cluster=session.status().cluster_uuid) == (backups.get(new.id),)
    assert not (tmp_path / "target/unfinished").exists()


def test_volume_is_replicated_and_promoted(
    session: Session, destination: Session, volume: str
) -> None:
    here, there = Replication(session), Replication(destination)
    with pytest.raises(InvalidArgumentError, match="own cluster"):
        here.replicate(volume, session.mds)
    with pytest.raises(InvalidArgumentError, match="at most 150"):
        here.replicate(volume, destination.mds, keep="24h,365d")

    def copying() -> bool:
        return any(replica.copying for replica in there.list())

    cancelled_when(copying, here.replicate, volume, destination.mds, rate="4K")
    assert [(r.volume, r.is_older_than(3600)) for r in there.list()] == [(f"/{volume}", True)]
    with pytest.raises(NotFoundError):
        there.promote(volume)
    assert Volumes(destination).get(f"replicas/{volume}").unfinished == "replication"

    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(here.replicate, volume, destination.mds).result(LIMIT_S)
    assert sent.copied == len(CONTENT)
    assert not Volumes(destination).get(sent.replica).unfinished
    promoted = there.promote(volume)
    assert (promoted.state, promoted.taken) == (f"{sent.replica}@{sent.state}", sent.taken)
    assert holds_content(destination, promoted.path)
    with pytest.raises(ExistsError):
        there.promote(volume)
