# SPDX-License-Identifier: BSD-3-Clause
"""Volumes are backed up and restored with the commands, in a folder and in a real S3 store."""

import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import obstore
import pytest
from gateway.proto.snapshotclone_pb2 import ChunkMap
from support import restore_backup
from support.stack import Stack
from support.swift import Swift, is_installed
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json, run, same
from support.up import Up
from support.waiting import LIMIT_S, wait_until

from gateway.backup.repository import Repository
from gateway.backup.target import Target
from gateway.backup.write import NOTE_PIECES
from gateway.core import Client

MIB = 1 << 20


class Store:
    """A running store, its commands, and what its volume "disk" has to hold."""

    def __init__(self, up: Up) -> None:
        self.mds = up.ready["mds"]
        self.where = ("--mds", self.mds, "--mds-grpc", up.ready["mds_grpc"])
        self.content = bytearray(64 * MIB)

    def run(self, *arguments: str | Path, **kwargs: Any) -> Any:
        return copygate(*self.where, *arguments, **kwargs)

    def ask(self, *arguments: str | Path, **kwargs: Any) -> Any:
        return copygate_json(*self.where, *arguments, **kwargs)

    def write(self, seed: int, *ranges: tuple[int, int]) -> None:
        """Random data at these offsets, so long."""
        with Client(self.mds) as client, client.open_volume("disk") as volume:
            for offset, length in ranges:
                data = random.Random(seed + offset).randbytes(length)
                self.content[offset : offset + length] = data
                volume.pwrite(data, offset)

    def read(self, name: str) -> bytes:
        """The beginning of a volume; behind it are only zeros."""
        with Client(self.mds) as client, client.open_volume(name, read_only=True) as volume:
            data = volume.block_status(volume.info().size, 0)
            assert all(e.zero for e in data if e.offset >= len(self.content))
            return bytes(volume.pread(len(self.content), 0))


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with Up(tmp_path / "up") as up:
        yield Store(up)


def damage(path: Path) -> None:
    """One bit of a file is another."""
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def test_only_what_changed_is_read_and_another_cluster_restores_it(
    store: Store, tmp_path: Path
) -> None:
    key, target = tmp_path / "key", tmp_path / "backups"
    key.write_text("5a" * 32)
    on_target = (target, "--key-file", key)
    store.write(1, (0, 9 * MIB), (20 * MIB + 4096, 8192), (40 * MIB, 5 * MIB))
    first = store.ask("backup", "create", "disk", *on_target)
    assert first["read"] == 14 * MIB + 8192
    before = bytes(store.content)
    store.write(2, (4096, 4096), (8 * MIB, 12288), (50 * MIB, MIB))
    with Client(store.mds) as client, client.open_volume("disk") as volume:
        volume.trim(MIB, 41 * MIB)
        store.content[41 * MIB : 42 * MIB] = bytes(MIB)
    second = store.ask("backup", "create", "disk", *on_target)
    assert (second["base"], second["read"]) == (first["id"], MIB + 16384)
    snapshots = [s["path"] for s in store.ask("snapshot", "list", "disk") if not s["deleting"]]
    assert snapshots == [second["snapshot"]]

    with Up(tmp_path / "other") as up:
        other = Store(up)
        listed = other.ask("backup", "list", *on_target)
        assert [b["id"] for b in listed] == [first["id"], second["id"]]
        other.run("backup", "restore", *on_target, "disk", "again")
        other.run("backup", "restore", *on_target, first["id"], "older")
        assert same(other.read("again"), store.content)
        assert same(other.read("older"), before)
    image = tmp_path / "image"
    script = [sys.executable, restore_backup.__file__, target, second["id"], image, key]
    subprocess.run(script, check=True)
    with image.open("rb") as file:
        assert same(file.read(len(store.content)), store.content)


def test_a_volume_may_grow_and_its_snapshots_may_be_deleted(store: Store, tmp_path: Path) -> None:
    target = tmp_path / "backups"
    store.write(1, (0, 5 * MIB))
    store.run("snapshot", "create", "disk@monday")
    store.run("backup", "create", "disk@monday", target)
    store.run("volume", "resize", "disk", "3G")
    with Client(store.mds) as client, client.open_volume("disk") as volume:
        volume.pwrite(b"x" * 4096, 5 << 29)
    grown = store.ask("backup", "create", "disk", target)
    assert (grown["size"], grown["read"]) == (3 << 30, 4096)
    store.run("snapshot", "delete", "disk@monday", grown["snapshot"])
    again = store.ask("backup", "create", "disk", target)
    assert (again["read"], again["added"]) == (5 * MIB + 4096, 0)
    store.run("backup", "restore", target, "disk", "again")
    with Client(store.mds) as client, client.open_volume("again") as volume:
        assert volume.info().size == 3 << 30
        assert same(volume.pread(len(store.content), 0), store.content)
        assert volume.pread(4096, 5 << 29) == b"x" * 4096


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount a small file system")
def test_a_full_target_is_told_and_the_backup_goes_on_when_there_is_space(
    store: Store, tmp_path: Path
) -> None:
    target = tmp_path / "small"
    target.mkdir()
    store.write(1, (0, 40 * MIB))
    run("mount", "-t", "tmpfs", "-o", "size=4K", "copygate-test", target)
    try:
        store.run("backup", "create", "disk", target, status=9)
        assert [s for s in store.ask("snapshot", "list", "disk") if not s["deleting"]] == []
        run("mount", "-o", "remount,size=24M", target)
        refused = store.run("backup", "create", "disk", target, status=9)
        assert "the backup target is full" in refused.stderr
        assert store.ask("backup", "list", target) == []
        run("mount", "-o", "remount,size=100M", target)
        assert store.ask("backup", "create", "disk", target)["resumed"]
        assert store.ask("backup", "verify", target, "--deep")["faults"] == []
        assert store.ask("backup", "check", target)["orphans"] == []
        with pytest.raises(OSError, match="No space"):
            (target / "filler").write_bytes(bytes(100 * MIB))
        run("mount", "-o", f"remount,nr_inodes={1 + len(list(target.rglob('*')))}", target)
        old, new = (backup["id"] for backup in store.ask("backup", "list", target))
        planned = store.run("backup", "prune", target, "--keep-last", "1", "--dry-run").stdout
        assert (old in planned, new in planned) == (True, False)
        assert store.ask("backup", "prune", target, "--keep-last", "1")["deleted"] == [old]
        verified = store.ask("backup", "verify", target)
        assert verified == {"backups": [new], "faults": [], "sizes_only": False}
    finally:
        run("umount", "-l", target)


def test_terminated_commands_exit_and_the_restore_resumes(tmp_path: Path) -> None:
    with Stack(tmp_path / "stack") as stack:
        stack.create_volume("disk", "1G")
        with Client(stack.mds_address) as client, client.open_volume("disk") as volume:
            volume.pwrite(os.urandom(MIB), 0)
        stack.copygate("backup", "create", "disk", tmp_path / "backups")

        def volumes() -> list[str]:
            return [volume["path"] for volume in stack.copygate_json("volume", "list")]

        stack.chunkserver.send_signal(signal.SIGSTOP)
        mds = ("--mds", stack.mds_address, "--mds-grpc", f"127.0.0.1:{stack.grpc_port}")
        # A backup does not wait for a store that does not answer: it can go on later.
        command = [COPYGATE, *mds, "backup", "create", "disk", tmp_path / "others"]
        with subprocess.Popen(command, env=CLEAN_ENV) as writing:
            wait_until((tmp_path / "others" / "unfinished").exists, "it has begun")
            writing.terminate()
            assert writing.wait(LIMIT_S) == -signal.SIGTERM
        command = [COPYGATE, *mds, "backup", "restore", tmp_path / "backups", "disk", "again"]
        with subprocess.Popen(command, env=CLEAN_ENV) as restoring:
            wait_until(lambda: len(volumes()) == 2, "it has begun")
            restoring.terminate()
            stack.chunkserver.send_signal(signal.SIGCONT)
        assert restoring.returncode == -signal.SIGTERM
        assert "/again" not in volumes()
        done = stack.copygate_json("backup", "restore", tmp_path / "backups", "disk", "again")
        assert done["resumed"]
        assert volumes() == ["/again", "/disk"]


def test_damage_is_found_and_a_wrong_key_is_refused(store: Store, tmp_path: Path) -> None:
    target = tmp_path / "backups"
    store.write(1, (0, 14 * MIB))
    made = store.ask("backup", "create", "disk", target)
    assert store.ask("backup", "verify", target, "--deep")["faults"] == []
    flipped, short, missing, _ = sorted((target / "pieces" / made["id"]).iterdir())
    damage(flipped)
    short.write_bytes(short.read_bytes()[:-1])
    missing.unlink()
    sized = store.ask("backup", "verify", target, "--sizes-only", status=10)
    assert (len(sized["faults"]), sized["sizes_only"]) == (2, True)
    faults = store.ask("backup", "verify", target, status=10)["faults"]
    assert {Path(fault["object"]).name for fault in faults} == {
        piece.name for piece in (flipped, short, missing)
    }
    assert {tuple(fault["backups"]) for fault in faults} == {(made["id"],)}
    store.run("backup", "restore", target, "disk", "again", status=10)
    assert [volume["path"] for volume in store.ask("volume", "list")] == ["/disk"]
    store.run("backup", "restore", target, "disk", "disk", status=4)
    store.run("backup", "prune", target, made["id"])
    made = store.ask("backup", "create", "disk", target, "--new-target")
    assert store.ask("backup", "verify", target, "--deep")["faults"] == []
    # What can be seen to be gone is written again.
    next((target / "pieces" / made["id"]).iterdir()).unlink()
    made = store.ask("backup", "create", "disk", target)
    assert store.ask("backup", "verify", target, made["id"], "--deep")["faults"] == []
    (target / "maps" / made["id"]).unlink()
    made = store.ask("backup", "create", "disk", target)
    assert store.ask("backup", "verify", target, made["id"], "--deep")["faults"] == []
    key = tmp_path / "key"
    key.write_text("5a" * 32)
    refused = store.run("backup", "list", target, "--key-file", key, status=6)
    assert "not encrypted" in refused.stderr


@pytest.mark.timeout(300)
@pytest.mark.skipif(not is_installed(), reason="no python3-swift")
def test_a_killed_backup_to_s3_goes_on_and_pruning_leaves_nothing(
    store: Store, tmp_path: Path
) -> None:
    with Swift(tmp_path / "swift") as swift:
        swift.make_bucket("backups")
        target = "s3://backups/copygate"
        environment = CLEAN_ENV | swift.environment
        with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(4) as pool:
            for name, value in swift.environment.items():
                patch.setenv(name, value)
            # Swift cannot tell who was first.
            new = {"create": True, "no_encryption": True}
            made = pool.map(lambda _: Repository(Target(target), None, **new).id, range(4))
            assert len(set(made)) == 1
        store.write(1, (0, 64 * MIB))
        swift.throttle("/maps/")  # without them it cannot end
        killed = subprocess.Popen(
            [COPYGATE, *store.where, "backup", "create", "disk", target], env=environment
        )
        noted = "copygate/unfinished"  # it begins with the plan, a claim and an empty note
        wait_until(
            lambda: len(swift.objects("backups", noted)) > 3, "something is noted", interval=0.1
        )
        store.run("backup", "create", "disk", target, env=environment, status=5)
        killed.kill()
        killed.wait()
        written = swift.objects("backups", "copygate/pieces")
        swift.throttle()
        resumed = store.ask("backup", "create", "disk", target, env=environment)
        assert resumed["resumed"]
        left_alone = written.items() & swift.objects("backups", "copygate/pieces").items()
        assert len(left_alone) >= NOTE_PIECES
        store.write(2, (0, 4096))
        last = store.ask("backup", "create", "disk", target, env=environment)
        assert last["read"] == 4096
        store.run("backup", "prune", target, "--keep", "1h", env=environment)
        listed = store.ask("backup", "list", target, env=environment)
        assert [backup["id"] for backup in listed] == [last["id"]]
        assert store.ask("backup", "check", target, env=environment)["orphans"] == []
        assert store.ask("backup", "verify", target, "--deep", env=environment)["faults"] == []
        store.run("backup", "restore", target, "disk", "again", env=environment)
        assert same(store.read("again"), store.content)
        wrong = environment | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        assert "AWS_SECRET" in store.run("backup", "list", target, env=wrong, status=6).stderr


@pytest.mark.timeout(300)
@pytest.mark.skipif(not is_installed(), reason="no python3-swift")
def test_s3_may_be_full_or_cut_off_and_what_it_has_damaged_is_found(
    store: Store, tmp_path: Path
) -> None:
    store.write(1, (0, 40 * MIB))
    with Swift(tmp_path / "swift") as swift:
        swift.make_bucket("backups")
        target, environment = "s3://backups", CLEAN_ENV | swift.environment
        swift.limit("backups", 10 * MIB)
        create = ("backup", "create", "disk", target)
        assert "--no-encryption" in store.run(*create, env=environment, status=2).stderr
        assert not swift.objects("backups", "")
        refused = store.run(*create, "--no-encryption", env=environment, status=9)
        assert "the backup target is full" in refused.stderr
        swift.limit("backups", 1 << 30)
        before = len(swift.objects("backups", "pieces"))
        command = [COPYGATE, *store.where, "backup", "create", "disk", target]
        door = swift.daemons[-1]
        swift.throttle("/maps/")  # the backup cannot finish before the outage
        with subprocess.Popen(command, env=environment) as going:
            wait_until(lambda: len(swift.objects("backups", "pieces")) > before, "it goes on")
            door.send_signal(signal.SIGSTOP)  # silence
            time.sleep(2)
            door.kill()
            time.sleep(2)
            assert going.poll() is None
            swift.stop_throttling()
            door.start()
        assert going.returncode == 0
        assert store.ask("backup", "verify", target, "--deep", env=environment)["faults"] == []
        assert store.ask("backup", "check", target, env=environment)["orphans"] == []
        flipped, short, missing, *_ = swift.objects("backups", "pieces")
        bucket = swift.bucket("backups")
        data = bytearray(obstore.get(bucket, flipped).bytes())
        data[len(data) // 2] ^= 1
        obstore.put(bucket, flipped, bytes(data), use_multipart=False)
        data = bytearray(obstore.get(bucket, short).bytes())
        obstore.put(bucket, short, bytes(data[:-1]), use_multipart=False)
        obstore.delete(bucket, missing)
        found = store.ask("backup", "verify", target, "--deep", env=environment, status=10)
        assert {fault["object"] for fault in found["faults"]} == {flipped, short, missing}
        store.run("backup", "restore", target, "disk", "again", env=environment, status=10)
        door.kill()
        away = store.run("backup", "list", target, env=environment, status=10)
        assert "cannot read at the backup target" in away.stderr


@pytest.mark.skipif(not is_installed(), reason="no python3-swift")
def test_a_snapshot_that_curvebs_has_put_into_s3_is_restored(store: Store, tmp_path: Path) -> None:
    """By the layout that its sources have; no CurveBS wrote this."""
    chunk = 16 * MIB
    index = ChunkMap(indexmap={0: "/old-0-1", 2: "/old-2-7"})
    with Swift(tmp_path / "swift") as swift:
        swift.make_bucket("curve")
        rooted = swift.bucket("curve/")  # its keys begin with a slash
        obstore.put(rooted, "old-7", index.SerializeToString())
        for number, name in ((0, "old-0-1"), (2, "old-2-7")):
            data = random.Random(number).randbytes(chunk)
            obstore.put(rooted, name, data, use_multipart=False)
            store.content[number * chunk : (number + 1) * chunk] = data
        restore = ("backup", "restore", "s3://curve", "old@7")
        environment = CLEAN_ENV | swift.environment
        store.run(*restore, "again", "--curvebs", "10G", env=environment)
        assert same(store.read("again"), store.content)
        store.run(*restore, "lazy", "--curvebs", "10G", "--lazy", env=environment)
        assert same(store.read("lazy"), store.content)
        refused = store.run(*restore, "short", "--curvebs", "32M", env=environment, status=2)
        assert "beyond" in refused.stderr
        store.run("backup", "restore", "s3://curve", "old@8", "x", "--curvebs", "10G",
                  env=environment, status=3)  # fmt: skip
