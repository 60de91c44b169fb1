# SPDX-License-Identifier: BSD-3-Clause
"""`backup restore --in-place`: its result, its guards and its interruptions."""

import asyncio
import io
import itertools
import os
import signal
import sys
import threading
from random import Random

import pytest
from gateway.proto.cluster_pb2 import MarkRollbackRequest, SetBlockSizeRequest
from support import iscsi, killed_command, scsi
from support.advice import advised, await_end, follow_advice
from support.iscsi_login import options
from support.iscsi_service import PREFIX, Iscsi
from support.stack import Stack
from support.tools import run, same
from support.waiting import wait_until
from support.windows.disk import Disk
from support.windows.session import Command
from support.windows.session import Session as Initiator
from support.windows.single_path import SinglePath
from support.windows.timers import Timers

from gateway.base.session import Session
from gateway.errors import (
    BusyError,
    FencedError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    OperationCancelledError,
    StorageError,
)
from gateway.held import PROMOTED
from gateway.library.connection import Connection
from gateway.volumes import namespace, space

MIB = 1 << 20
GOOD = Random(1).randbytes(5 * MIB) + bytes(2 * MIB) + Random(2).randbytes(2 * MIB)
BAD = Random(3).randbytes(len(GOOD))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("c")) as stack:
        yield stack


@pytest.fixture(scope="module")
def session(site):
    with Session(site.mds_address, f"127.0.0.1:{site.grpc_port}") as opened:
        yield opened


@pytest.fixture(scope="module")
def cluster(session):
    return Connection(session)


@pytest.fixture
def backups(cluster, tmp_path):
    return cluster.backups(tmp_path)


@pytest.fixture
def name(cluster, backups, request):
    """A volume with BAD, whose only backup has GOOD."""
    made = "".join(filter(str.isalnum, request.node.name))
    cluster.images.import_image(io.BytesIO(GOOD), made)
    backups.create(made)
    write(cluster, made, BAD)
    return made


def write(cluster, name, data, offset=0):
    with cluster.volumes.open(name, "r+b", take_over=True) as file:
        file.seek(offset)
        file.write(data)


def has(cluster, name, data):
    with cluster.volumes.open(name) as file:
        return same(file.read(), data)


def kept(cluster, name):
    """The snapshots that restores have taken."""
    return [one.path for one in cluster.snapshots.list(name) if "@before-restore-" in one.path]


def interrupt(backups, backup, name):
    cancel = threading.Event()
    with pytest.raises(OperationCancelledError) as stopped:
        backups.restore(
            backup, name, in_place=True, streams=1, progress=lambda _: cancel.set(), cancel=cancel
        )
    return stopped.value


def run_killed(site, step, target, name):
    """Returns False if the command has ended before that step."""
    done = run(
        *(sys.executable, killed_command.__file__, str(step), "--mds", site.mds_address),
        *("--mds-grpc", f"127.0.0.1:{site.grpc_port}", "backup", "restore", target, name, name),
        *("--in-place", "--take-over", "--streams", "1"),
        status=None,
    )
    assert done.returncode in (0, -signal.SIGKILL), done.stderr
    return done.returncode != 0


def test_grown_volume_gets_the_backup_and_the_next_backup_is_right(cluster, backups, name):
    cluster.volumes.resize(name, "+1M")
    write(cluster, name, b"t" * MIB, len(BAD))
    backups.create(name)
    first, second = backups.list()

    done = backups.restore(first.id, name, in_place=True)
    assert has(cluster, name, GOOD + bytes(MIB))
    assert has(cluster, done.kept, BAD + b"t" * MIB)
    assert backups.create(name).base == second.id
    backups.restore(name, f"{name}-copy")
    assert has(cluster, f"{name}-copy", GOOD + bytes(MIB))
    assert backups.restore(name, name, in_place=True).written == 0


def test_clone_gets_a_backup_of_another_volume_only_by_its_id(cluster, backups, name):
    clone = cluster.clones.create(cluster.snapshots.create(f"{name}@bad").path, "clone").path
    cluster.images.import_image(io.BytesIO(odd := GOOD[:-1000]), "odd")
    made = backups.create("odd")
    with pytest.raises(InvalidArgumentError, match="another volume"):
        backups.restore("odd", clone, in_place=True)
    backups.restore(made.id, clone, in_place=True)
    assert has(cluster, clone, odd + bytes(1000))
    assert has(cluster, f"{name}@bad", BAD)


def test_refusals_change_nothing(cluster, backups, name, monkeypatch):
    [backup] = backups.list()
    small = cluster.volumes.create("small", MIB)
    for error, volume, given in (
        (InvalidArgumentError, "small", {}),
        (InvalidArgumentError, backup.snapshot, {}),
        (InvalidArgumentError, "/", {}),
        (InvalidArgumentError, name, {"lazy": True}),
        (NotFoundError, name, {"if_id": small.id}),
        (NotFoundError, "absent", {}),
    ):
        with pytest.raises(error):
            backups.restore(backup.id, volume, in_place=True, **given)
    with monkeypatch.context() as patch, pytest.raises(NoSpaceError):
        patch.setattr(space, "free_bytes", lambda *_, **__: MIB)
        backups.restore(name, name, in_place=True)
    assert has(cluster, name, BAD)
    assert (kept(cluster, name), kept(cluster, "small"), backups.check().unfinished) == ([], [], ())


def test_held_volume_and_unfinished_restore_are_refused(cluster, session, backups, name):
    [backup], cancel = backups.list(), threading.Event()
    with pytest.raises(OperationCancelledError):
        backups.restore(name, "lazy", lazy=True, on_ready=cancel.set, cancel=cancel)
    hold = {"operation": PROMOTED, "source": "site2", "epoch": 0, "incomplete": False}
    session.call(MarkRollbackRequest(fileName=f"/{name}", **hold))
    for volume, reason in (("lazy", "being restored"), (name, "is held")):
        with pytest.raises(BusyError, match=reason):
            backups.restore(backup.id, volume, in_place=True, take_over=True)
    cluster.volumes.accept(name)
    cluster.volumes.delete("lazy")
    assert has(cluster, name, BAD)


def test_backup_without_a_block_size_gets_that_of_its_content(cluster, session, backups, name):
    write(cluster, name, (b"\xeb\x52\x90NTFS    \0\2").ljust(510, b"\0") + b"\x55\xaa")
    backups.create(name)
    session.call(SetBlockSizeRequest(fileName=f"/{name}", block_size=4096))
    backups.restore(name, name, in_place=True)
    assert namespace.get(session, name).block_size == 512


def test_writer_is_fenced_only_with_take_over(cluster, session, backups, name):
    with session.core() as core, core.open_volume(name) as writer:
        with pytest.raises(BusyError, match="in use"):
            backups.restore(name, name, in_place=True)
        writer.pwrite(b"last", 0)
        done = backups.restore(name, name, in_place=True, take_over=True)
        with pytest.raises(FencedError):
            writer.pwrite(b"late", 0)
    assert has(cluster, name, GOOD)
    assert has(cluster, done.kept, b"last" + BAD[4:])


def test_block_size_follows_the_backup_unless_it_is_exported(cluster, session, backups, name):
    session.call(SetBlockSizeRequest(fileName=f"/{name}", block_size=4096))
    backups.create(name)
    session.call(SetBlockSizeRequest(fileName=f"/{name}", block_size=512))
    cluster.exports.create(name)
    with pytest.raises(BusyError, match="4096"):
        backups.restore(name, name, in_place=True, take_over=True)
    cluster.exports.delete(name)
    done = backups.restore(name, name, in_place=True)
    cluster.exports.create(name, as_before=True)
    luns = [one.luns[0] for one in cluster.exports.list().exports]
    assert [lun.block_size for lun in luns if lun.volume == f"/{name}"] == [4096]
    cluster.exports.delete(name)
    cluster.snapshots.rollback(done.kept)
    assert namespace.get(session, name).block_size == 512


def test_interrupted_restore_resumes_its_backup_after_a_newer_one_and_a_prune(
    site, cluster, backups, name, tmp_path
):
    [first] = backups.list()
    notes = interrupt(backups, name, name).__notes__
    [before] = kept(cluster, name)
    assert f"to undo: copygate snapshot rollback {before}" in notes[0]
    with pytest.raises(BusyError, match=first.id):
        cluster.volumes.open(name)
    assert advised(site, "snapshot rollback") == [["snapshot", "rollback", before]]
    backups.create(before)
    for path in tmp_path.glob("unfinished/*/*"):
        os.utime(path, (1, 1))
    assert backups.prune(first.id).needed == (first.id,)
    with pytest.raises(InvalidArgumentError, match="latest"):
        backups.restore(name, name, in_place=True)
    interrupt(backups, first.id, name)

    follow_advice(site, "backup restore", TARGET=tmp_path)
    await_end(site, "backup restore")
    assert has(cluster, name, GOOD)
    assert kept(cluster, name) == [before]
    assert has(cluster, before, BAD)
    assert backups.check().unfinished == ()


def test_damaged_backup_leaves_the_volume_unchanged_or_marked(cluster, backups, name, tmp_path):
    piece = min(tmp_path.glob("pieces/*/*"))
    stored = piece.read_bytes()
    piece.unlink()
    with pytest.raises(NotFoundError):
        backups.restore(name, name, in_place=True)
    assert has(cluster, name, BAD)

    piece.write_bytes(stored[:-99] + bytes(99))  # only reading it shows this
    with pytest.raises(StorageError) as failure:
        backups.restore(name, name, in_place=True)
    assert "--skip-damaged" in failure.value.hint
    assert cluster.volumes.conditions(name)[f"/{name}"].level == "fault"

    [before] = kept(cluster, name)
    damaged, intact = backups.list()[0], backups.create(before)
    backups.restore(intact.id, name, in_place=True)
    assert has(cluster, name, BAD)
    assert backups.check().unfinished == ()

    piece.write_bytes(b"")
    expected = bytearray(GOOD)
    [lost] = backups.restore(damaged.id, name, in_place=True, skip_damaged=True).lost
    expected[lost.offset : lost.offset + lost.length] = bytes(lost.length)
    assert has(cluster, name, expected)


@pytest.mark.skipif(iscsi.missing() is not None, reason=str(iscsi.missing()))
def test_windows_logs_in_as_before_after_killed_restores(site, cluster, name, tmp_path, request):
    account, gateway = ("win1", "secret-of-win1"), Iscsi(site)
    request.addfinalizer(gateway.close)
    gateway.daemon.start()
    [portal] = gateway.export(name, "--lun", "3", *options(gateway.folder, account))["portals"]
    cluster.snapshots.set_schedule(name, every="1d", keep="7d")
    cluster.limits.set(name, iops=50_000)

    def settings():
        script = site.copygate(
            "iscsi", "connect-script", name, "--for", "windows", "--address", "127.0.0.2"
        )
        schedule = cluster.snapshots.get_schedule(name)  # its problem can name a killed client
        return script.stdout, schedule.every_s, schedule.keep, cluster.limits.get(name)

    async def connect():
        """Returns the disk's identifiers and its first data."""
        host, timers = "iqn.1991-05.com.microsoft:node1", Timers(reconnect_s=0.25)
        login = Initiator(portal, f"{PREFIX}:{name}", host, 0, timers, lun=3, chap=account)
        login.logs_out, path = True, SinglePath(login)
        async with path.running():
            disk = Disk(path, timers)
            pages = [Command(scsi.inquiry(page), in_length=255) for page in (0x80, 0x83)]
            return [await disk.execute(page) for page in pages], await disk.read(0, 65536)

    before, (identity, data) = settings(), asyncio.run(connect())
    assert data == BAD[:65536]
    restore = ("backup", "restore", tmp_path, name, name, "--in-place")
    assert "--take-over" in site.copygate(*restore, status=BusyError.exit_code).stderr
    for step in ("MarkRollback", "pieces/.*pieces/", "MarkRollback.*MarkRollback"):
        assert run_killed(site, step, tmp_path, name)
    site.copygate(*restore, "--take-over")

    wait_until(lambda: cluster.volumes.conditions(name)[f"/{name}"].served, "the gateway")
    assert asyncio.run(connect()) == (identity, GOOD[:65536])
    assert settings() == before
    assert has(cluster, name, GOOD)
    assert all(has(cluster, one, BAD) for one in kept(cluster, name))
    cluster.exports.delete(name, force=True)


@pytest.mark.timeout(900)
def test_restore_that_is_killed_at_any_step_can_be_repeated(site, cluster, backups, name, tmp_path):
    for step in itertools.count(1):
        if not run_killed(site, step, tmp_path, name):
            break
        if not cluster.volumes.get(name).rewrite:
            with cluster.volumes.open(name) as file:
                assert file.read() in (GOOD, BAD), step
        backups.restore(name, name, in_place=True, take_over=True)
        assert has(cluster, name, GOOD), step
        assert has(cluster, kept(cluster, name)[0], BAD), step
        assert backups.check().unfinished == (), step
        for snapshot in kept(cluster, name):
            cluster.snapshots.delete(snapshot)
        write(cluster, name, BAD)
    assert step > 20
