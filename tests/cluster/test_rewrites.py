# SPDX-License-Identifier: BSD-3-Clause
"""A volume that a rollback or an import has only partially rewritten, and destructive requests."""

import contextlib
import io
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import copygate as library
import pytest
from gateway.proto.cluster_pb2 import MarkRollbackRequest
from support.relay import Relay
from support.tools import copygate
from support.tools import run as run_tool
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway import core
from gateway.api.backup_schedule import BackupJob
from gateway.api.backups import Backups
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.daemon import run_folder
from gateway.errors import (
    BusyError,
    FencedError,
    NotFoundError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.iscsi import export_records
from gateway.library.backup_run import run_backups
from gateway.nbd.server import Server
from gateway.proto import export_pb2 as ex
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns

OLD, NEW = b"a" * (24 << 20), b"b" * (24 << 20)


@pytest.fixture(scope="module")
def mds(tmp_path_factory):
    with Up(tmp_path_factory.mktemp("up")) as up:
        yield up.ready["mds"]


@pytest.fixture
def session(mds):
    with Session(mds) as opened:
        yield opened


@pytest.fixture
def cluster(mds):
    with library.connect(mds) as opened:
        yield opened


@pytest.fixture
def name(cluster, request):
    """A volume with NEW, whose snapshot "old" has OLD."""
    made = "".join(filter(str.isalnum, request.node.name))
    cluster.images.import_image(io.BytesIO(OLD), made)
    cluster.snapshots.create(f"{made}@old")
    with cluster.volumes.open(made, "r+b") as file:
        file.write(NEW)
    return made


@pytest.fixture(params=["rollback", "import"])
def rewrite(cluster, name, tmp_path, request):
    """Gives the volume OLD again."""
    (tmp_path / "old").write_bytes(OLD)

    def run(**options):
        if request.param == "rollback":
            return cluster.snapshots.rollback(f"{name}@old", **options)
        return cluster.images.import_image(tmp_path / "old", name, overwrite=True, **options)

    run.operation = request.param
    return run


def interrupt(rewrite):
    cancel = threading.Event()
    with pytest.raises(OperationCancelledError):
        rewrite(progress=lambda step: step.done and cancel.set(), cancel=cancel)


def content(cluster, name):
    with cluster.volumes.open(name) as file:
        return file.read()


def test_mixed_volume_is_refused_until_the_rewrite_is_repeated(cluster, name, rewrite, session):
    interrupt(rewrite)
    assert cluster.volumes.details(name).rewrite == rewrite.operation
    for call in (
        lambda: cluster.volumes.open(name),
        lambda: cluster.volumes.open(name, "r+b", take_over=True),
        lambda: cluster.images.export_image(name, io.BytesIO()),
        lambda: cluster.snapshots.create(name),
    ):
        with pytest.raises(BusyError, match=f"{rewrite.operation}.*volume accept /{name}"):
            call()
    assert content(cluster, f"{name}@old") == OLD
    assert cluster.snapshots.usage(name)
    rewrite()
    assert content(cluster, name) == OLD


def test_nbd_client_learns_why_a_mixed_volume_is_refused(mds, cluster, name, tmp_path):
    interrupt(lambda **options: cluster.snapshots.rollback(f"{name}@old", **options))

    def refusal(mds, timeout_s=None):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            server = Server([listener.fileno()], mds=mds, owner="copygate", timeout_s=timeout_s)
            uri = f"nbd://127.0.0.1:{listener.getsockname()[1]}/{name}"
            said = run_tool("qemu-img", "info", uri, status=1).stderr
            server.stop()
        assert "shutting down" not in said
        return said

    assert re.search("Denied.*rollback", refusal(mds), re.DOTALL)
    assert "no metadata server responds" in refusal(f"unix:{tmp_path}/absent", timeout_s=1)


def test_accepted_content_can_be_used_but_not_while_it_changes(mds, cluster, name):
    def meanwhile(_):
        with pytest.raises(BusyError, match="in use"):
            cluster.volumes.accept(name)
        cancel.set()

    cancel = threading.Event()
    with pytest.raises(OperationCancelledError):
        cluster.snapshots.rollback(f"{name}@old", progress=meanwhile, cancel=cancel)
    assert "used again" in copygate("--mds", mds, "volume", "accept", name).stdout
    assert content(cluster, name)[:1] == b"a"
    assert not cluster.volumes.accept(name)


def test_backups_of_a_mixed_volume_are_kept(cluster, session, name, tmp_path, monkeypatch):
    target = str(tmp_path / "target")
    backups = Backups(session, target)
    first, _ = backups.create(f"{name}@old"), backups.create(name)
    interrupt(lambda **options: cluster.snapshots.rollback(f"{name}@old", **options))
    run = run_backups(session, BackupJob(target=target, volumes=[name], keep_last=1))
    assert (run.created, run.deleted) == ((), ())
    assert "partially rolled back" in run.failures[0].message
    assert backups.prune(keep_last=1).spared == (first.id,)
    (tmp_path / "silent").touch()  # a killed MDS leaves its socket behind
    with Session(f"unix:{tmp_path}/silent") as silent:
        with pytest.raises(UnavailableError) as refusal:
            Backups(silent, target).prune(keep_last=1)
        assert "--offline" in refusal.value.hint
        assert Backups(silent, target).prune(keep_last=1, offline=True, dry_run=True).deleted
    monkeypatch.setattr(run_folder, "stores", list)  # a backup host
    assert Backups(Session(), target).prune(keep_last=1, dry_run=True).deleted == (first.id,)
    cluster.volumes.accept(name)
    assert backups.prune(keep_last=1).deleted == (first.id,)


def test_reader_is_stopped_before_the_first_write(cluster, name):
    def fails(reader):
        try:
            reader.seek(0)
            assert reader.read(4096) == NEW[:4096]
        except FencedError:
            return True
        return False

    with cluster.volumes.open(name) as reader:
        cluster.snapshots.rollback(f"{name}@old")
        wait_until(lambda: fails(reader))


@contextlib.contextmanager
def relayed_reader(mds, name):
    """Yields a reader that has read the volume, and a function that cuts or restores its MDS."""
    relay = wait(Relay(mds.removeprefix("unix:")).start())

    async def connect(is_up):
        relay.mend() if is_up else relay.cut()

    with (
        core.Client(f"127.0.0.1:{relay.port}") as client,
        client.open_volume(name, read_only=True, io_timeout=LIMIT_S) as reader,
    ):
        try:
            assert reader.pread(4096, 0) == NEW[:4096]
            yield reader, lambda is_up: wait(connect(is_up))
        finally:
            wait(connect(True))
    wait(relay.close())


def rewrite_first_block(session, name):
    """Like a rewrite whose readers' leases have expired. It stops after one block."""
    with session.core() as client, client.open_volume(name, allow_mixed=True) as volume:
        epoch = volume.info().epoch
        session.call(
            MarkRollbackRequest(
                fileName=f"/{name}", epoch=epoch, source="", incomplete=True, take_over=True
            )
        )
        volume.pwrite(OLD[:4096], 0)


def test_reader_without_the_mds_never_gets_rewritten_data(mds, cluster, session, name):
    with ThreadPoolExecutor() as pool, relayed_reader(mds, name) as (reader, connect):
        wait_until(lambda: reader.pread(4096, 0) and reader.stats().local_reads)
        connect(False)
        assert reader.pread(4096, 0) == NEW[:4096]
        rewrite_first_block(session, name)
        retries, read = reader.stats().retries, pool.submit(reader.pread, 4096, 0)
        wait_until(lambda: read.done() or reader.stats().retries > retries + 1)
        assert not read.done()
        cluster.volumes.accept(name)
        connect(True)
        with pytest.raises(FencedError):  # it has missed the whole rewrite
            wait_until(lambda: read.result() and not reader.pread(4096, 0))


def test_fenced_reader_makes_no_local_reads(mds, session, name):
    with (
        session.core() as writing,
        writing.open_volume(name, allow_mixed=True) as writer,
        core.Client(mds) as client,
        client.open_volume(name, read_only=True) as reader,
    ):
        wait_until(lambda: reader.pread(4096, 0) and reader.stats().local_reads)
        epoch = writer.info().epoch
        session.call(
            MarkRollbackRequest(
                fileName=f"/{name}", epoch=epoch, source="", incomplete=True, take_over=True
            )
        )
        with pytest.raises(FencedError):
            wait_until(lambda: reader.block_status(4096, 0) is None)
        with pytest.raises(FencedError):
            reader.pread(4096, 0)


@pytest.mark.parametrize("has_table", [True, False])
def test_exported_volume_needs_take_over(
    cluster, session, name, rewrite, *, has_table, monkeypatch
):
    if not has_table:  # an earlier MDS ignores the operation, so the library has to refuse
        request = ns.GetFileInfoRequest
        monkeypatch.setattr(
            ns,
            "GetFileInfoRequest",
            lambda fileName, **_: request(fileName=fileName),  # noqa: N803
        )
    record = iscsi_pb2.ExportRecord(iqn=f"iqn.2026-01.test:{name.lower()}")
    record.luns.add(lun=1, volume=f"/{name}")
    session.call(ex.PutExportRequest(record=record, expected_revision=0))
    before = cluster.volumes.get(name)
    with pytest.raises(BusyError, match=r"exported.*--take-over"):
        rewrite()
    assert cluster.volumes.get(name) == before
    rewrite(take_over=True)
    assert content(cluster, name) == OLD


def test_unexport_spares_a_volume_that_takes_the_name_meanwhile(cluster, session, monkeypatch):
    def replace_and_list(session):
        monkeypatch.undo()
        cluster.volumes.delete("lun", permanent=True)
        cluster.volumes.create("lun", "1G")
        session.call(ex.PutExportRequest(record=record, expected_revision=0))
        return export_records.list_exports(session)

    seen = cluster.volumes.create("lun", "1G")
    record = iscsi_pb2.ExportRecord(iqn="iqn.2026-01.test:lun", luns=[{"lun": 1, "volume": "/lun"}])
    monkeypatch.setattr(export_records, "list_exports", replace_and_list)
    with pytest.raises(NotFoundError, match="no longer"):
        cluster.exports.delete("lun", if_id=seen.id)
    assert cluster.exports.delete("lun", if_id=cluster.volumes.get("lun").id).changed


def test_request_for_a_replaced_object_changes_nothing(cluster, name):
    volumes, snapshots = cluster.volumes, cluster.snapshots
    seen, other_id = snapshots.create(f"{name}@s"), volumes.get(name).id + 1000
    snapshots.delete(seen.path, if_uuid=seen.uuid)
    snapshots.create(seen.path)
    before = volumes.get(name)
    for call in (
        lambda: snapshots.delete(seen.path, if_uuid=seen.uuid),
        lambda: snapshots.rollback(seen.path, if_uuid=seen.uuid),
        lambda: cluster.images.import_image(io.BytesIO(OLD), name, overwrite=True, if_id=other_id),
        lambda: volumes.delete(name, permanent=True, with_snapshots=True, if_id=other_id),
        lambda: cluster.exports.delete(name, if_id=other_id),
    ):
        with pytest.raises(NotFoundError, match="no longer"):
            call()
    snapshots.protect(seen.path)
    with pytest.raises(BusyError, match="protected"):
        volumes.delete(name, permanent=True, with_snapshots=True)
    assert volumes.get(name) == before
