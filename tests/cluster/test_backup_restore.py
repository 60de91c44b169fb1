# SPDX-License-Identifier: BSD-3-Clause
"""Interrupted restores, salvage, and reading a backup without a cluster."""

import os
import random
import subprocess
import threading
from random import Random

import pytest
from support.advice import await_health, follow_advice
from support.libnbd import close, connect, nbd
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json, run, same, which
from support.up import Up
from support.waiting import wait_until

from gateway.api import problems
from gateway.api.backups import Backups
from gateway.api.images import Images
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import ExistsError, NotFoundError, OperationCancelledError, StorageError
from gateway.health import health
from gateway.volumes import namespace

MIB = 1 << 20
CONTENT = random.Random(1).randbytes(32 * MIB)


@pytest.fixture(scope="module")
def session(tmp_path_factory):
    with Up(tmp_path_factory.mktemp("up")) as up:  # noqa: SIM117
        with Session(up.ready["mds"], up.ready["mds_grpc"]) as opened:
            opened.copygate = up.copygate
            yield opened


def write(session, name, data):
    if namespace.find(session, name) is None:
        Volumes(session).create(name, 64 * MIB)
    with session.core() as core, core.open_volume(name) as volume:
        volume.pwrite(data, 0)


def read(session, name):
    with session.core() as core, core.open_volume(name, read_only=True) as volume:
        return volume.pread(len(CONTENT), 0)


def backdate_holds(target):
    for path in target.glob("unfinished/*/*"):
        os.utime(path, (1, 1))


@pytest.mark.parametrize("lazy", [(False, False), (False, True), (True, False), (True, True)])
def test_restore_resumes_from_its_backup_after_prune(session, tmp_path, lazy):
    old = f"v{lazy[0]}{lazy[1]}"
    new, backups, cancel = f"{old}-new", Backups(session, str(tmp_path)), threading.Event()
    write(session, old, CONTENT)
    first = backups.create(old)

    def stop(_):
        running = health.status(session)
        assert (running.waiting_restores, running.volume_conditions) == ((), ())
        cancel.set()

    with pytest.raises(OperationCancelledError):
        backups.restore(old, new, lazy=lazy[0], streams=1, cancel=cancel, progress=stop)
    status = health.status(session)
    assert [waiting.backup for waiting in status.waiting_restores] == [first.id]
    assert f"{first.id} /{new}" in (status.next if lazy[0] else status.warnings)[-1]
    assert status.healthy != lazy[0]
    assert any(first.id in (one.hint or "") for one in problems.check(session).problems)
    write(session, old, CONTENT[::-1])
    second = backups.create(old)
    backdate_holds(tmp_path)
    assert backups.prune(keep_last=1).needed == (first.id,)
    with pytest.raises(ExistsError, match=first.id):
        backups.restore(second.id, new)

    done = backups.restore(old, new, lazy=lazy[1])
    assert (done.resumed, done.backup.id) == (True, first.id)
    assert done.written < len(CONTENT)
    assert same(read(session, new), CONTENT)
    assert health.status(session).waiting_restores == ()
    assert backups.check().unfinished == ()


@pytest.mark.parametrize("lazy", [False, True])
def test_interrupted_restore_resumes_as_advised(session, tmp_path, lazy):
    backups, cancel = Backups(session, str(tmp_path)), threading.Event()
    write(session, "advised", CONTENT)
    made, new = backups.create("advised"), f"advised-{lazy}"
    with pytest.raises(OperationCancelledError):
        backups.restore(made.id, new, lazy=lazy, cancel=cancel, progress=lambda _: cancel.set())
    follow_advice(session, "backup restore", TARGET=tmp_path)
    await_health(session)
    assert same(read(session, new), CONTENT)


def test_abandoned_restore_is_released_only_on_request(session, tmp_path):
    backups, cancel = Backups(session, str(tmp_path)), threading.Event()
    write(session, "abandoned", CONTENT)
    made = backups.create("abandoned")
    with pytest.raises(OperationCancelledError):
        backups.restore(made.id, "never", streams=1, cancel=cancel, progress=lambda _: cancel.set())
    (waiting,) = health.status(session).waiting_restores
    Volumes(session).delete(waiting.volume)

    assert backups.prune(made.id, give_up_restores=True).needed == (made.id,)
    backdate_holds(tmp_path)
    assert backups.prune().needed == (made.id,)
    released = backups.prune(give_up_restores=True)
    assert (released.needed, released.unfinished) == ((), ())
    assert released.size >= len(CONTENT)


def test_skip_damaged_restores_the_rest_and_lists_the_lost_ranges(session, tmp_path):
    backups = Backups(session, str(tmp_path / "target"))
    write(session, "rotten", CONTENT)
    missing, short, *_ = (tmp_path / "target/pieces" / backups.create("rotten").id).iterdir()
    missing.unlink()
    short.write_bytes(b"short")
    with pytest.raises((NotFoundError, StorageError)):
        backups.restore("rotten", "salvaged")
    lost = backups.restore("rotten", "salvaged", skip_damaged=True).lost
    assert sum(one.length for one in lost) == 8 * MIB
    expected = bytearray(CONTENT)
    for one in lost:
        expected[one.offset : one.offset + one.length] = bytes(one.length)
    assert same(read(session, "salvaged"), expected)

    export = ("backup", "export", tmp_path / "target", "rotten", tmp_path / "disk.raw")
    assert len(copygate_json(*export, "--skip-damaged", status=10)["lost"]) == len(lost)
    assert same((tmp_path / "disk.raw").read_bytes(), expected + bytes(32 * MIB))


def test_file_is_read_from_a_served_ext4_backup(session, tmp_path):
    (tmp_path / "files").mkdir()
    (tmp_path / "files/letter").write_text("the only copy")
    image, key, target = tmp_path / "ext4.raw", tmp_path / "key", tmp_path / "target"
    run(which("mkfs.ext4"), "-q", "-d", tmp_path / "files", image, "32M")
    key.write_text("5a" * 32)
    Images(session).import_image(image, "ext4")
    backups = Backups(session, str(target), key)
    backups.create("ext4")

    backup = (target, "ext4", "--key-file", key, "--mds", f"unix:{tmp_path}/none")
    command = [COPYGATE, "backup", "serve", *backup]
    with subprocess.Popen(command, env=CLEAN_ENV, stdout=subprocess.PIPE, text=True) as server:
        try:
            uri = server.stdout.readline().strip()
            run("nbdinfo", "--is", "read-only", uri)
            run("nbdcopy", uri, tmp_path / "served.raw")
        finally:
            server.terminate()
    found = run(which("debugfs"), "-R", "cat /letter", tmp_path / "served.raw")
    assert found.stdout == "the only copy"
    wait_until(lambda: not backups.check().unfinished, "the release of the hold")
    copygate("backup", "export", *backup, tmp_path / "disk.qcow2")
    run("qemu-img", "compare", "-F", "raw", tmp_path / "disk.qcow2", image)


def test_served_backup_fails_only_the_reads_of_a_lost_piece(session, tmp_path):
    image, target = tmp_path / "disk.raw", tmp_path / "target"
    image.write_bytes(content := Random(1).randbytes(16 << 20))
    Images(session).import_image(image, "holed")
    Backups(session, str(target)).create("holed")
    max(target.glob("pieces/*/*"), key=lambda piece: piece.stat().st_size).unlink()

    command = [COPYGATE, "backup", "serve", target, "holed", "--mds", f"unix:{tmp_path}/none"]
    errors = []
    with subprocess.Popen(command, env=CLEAN_ENV, stdout=subprocess.PIPE, text=True) as server:
        try:
            handle = connect(server.stdout.readline().strip())
            for offset in range(0, len(content), 128 << 10):  # more failures than channels
                try:
                    assert handle.pread(4096, offset) == content[offset : offset + 4096]
                except nbd.Error as error:
                    errors.append(error.errno)
            close(handle)
        finally:
            server.terminate()
    assert errors == ["EIO"] * 32
