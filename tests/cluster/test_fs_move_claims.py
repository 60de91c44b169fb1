# SPDX-License-Identifier: BSD-3-Clause
"""Metadata from before a move must not change the data, whatever the MDS knows."""

import contextlib
import errno
import threading

import pytest
from support.advice import await_health, follow_advice
from support.fs import Shares, needs_fuse, raises_errno
from support.fs_services import Cluster, Mount
from support.tools import run, same
from support.waiting import LIMIT_S, wait_until

from gateway.api.volumes import Volumes
from gateway.errors import (
    BusyError,
    FencedError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    UnavailableError,
)
from gateway.fs import layout
from gateway.fs.data import objects, volume
from gateway.fs.report import volume_of
from gateway.fs.service import moves, systems, tree, volume_claims
from gateway.health import health
from gateway.proto import fs_pb2 as pb

PLACES = {"volume": {"data": None}, "stage": {"stage": "4M"}}
FOREIGN = "does not match its volume"
MIB = 1 << 20


@pytest.fixture
def cluster(stack, monkeypatch):
    with Cluster(stack, monkeypatch) as made:
        yield made


def backed_up(cluster):
    """Returns a function that restores the source and the MDS, and leaves the target down."""
    attributes, put_back = cluster.attributes(), cluster.a.copy(keeps_home=True)

    def restore():
        cluster.b.kill()
        put_back()
        cluster.forget(attributes)
        assert not cluster.a.start()

    return restore


def can_write(cluster):
    """Takes the steps of a writable mount. For a stage, these do not need the objects."""
    try:
        with Mount(cluster.session) as mount:
            system = mount.call(describe=pb.Empty()).descriptions[0].file_system
            if not volume.is_used(system):
                with contextlib.suppress(FencedError):
                    objects.claim(system, cluster.session)
                    return True
            return volume.is_used(system)
    except OSError as error:
        if error.errno != errno.EROFS:
            raise
    return False


@contextlib.contextmanager
def mounted(shares, *options, name="shared"):
    point = shares.mount(name, "--cache-size=none", *options)
    yield point
    shares.mounts[point].stop()


@pytest.mark.parametrize("place", [*PLACES, "objects"])
def test_source_that_is_restored_from_any_step_of_the_move_cannot_write(
    cluster, monkeypatch, place
):
    cluster.populate(**PLACES.get(place, {}))
    cluster.systems.move("shared", "b")
    cluster.systems.move("shared", "default")
    backups, lock = [backed_up(cluster)], threading.Lock()

    def on_step():
        with lock:
            backups.append(backed_up(cluster))

    cluster.on_step = on_step
    cluster.systems.move("shared", "b")
    cluster.on_step = lambda: None
    monkeypatch.setattr(moves, "SILENCE_S", 0)
    refused = 0
    with lock:
        for restore in backups:
            restore()
            if (record := cluster.a.record()) is not None and systems.is_held(record):
                assert not can_write(cluster)
                refused += 1
    assert refused > 5
    assert not cluster.b.start()
    assert (cluster.owner(), can_write(cluster)) == (cluster.b, True)


def test_move_claims_the_objects_or_does_not_begin(cluster):
    cluster.populate()
    restore, folder = backed_up(cluster), cluster.stack.folder / "objects"
    folder.rename(away := folder.with_name("away"))
    with pytest.raises(NotFoundError, match="data directory"):
        cluster.systems.move("shared", "b")
    assert cluster.owner() is cluster.a
    away.rename(folder)

    def interrupt(progress):
        if progress.step == "removing old records":
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cluster.systems.move("shared", "b", progress=interrupt)
    assert cluster.owner() is cluster.b
    with pytest.raises(BusyError, match="fs move"):
        cluster.systems.restore_files("shared", ["/deleted"])
    restore()
    assert not can_write(cluster)
    cluster.a.kill()
    assert not cluster.b.start()
    cluster.systems.move("shared", "b")
    cluster.systems.restore_files("shared", ["/deleted"])
    assert not cluster.systems.get("shared").trashed_files


@needs_fuse
def test_restored_source_leaves_the_files_of_the_target_intact(cluster, monkeypatch):
    monkeypatch.setattr(tree, "GARBAGE_DELAY_S", 0)
    for name in ("shared", "clock"):
        cluster.systems.create(name, service="default")
    with Shares(cluster.stack) as shares:
        for name in ("shared", "clock"):
            with mounted(shares, name=name) as point:
                (point / "deleted").write_bytes(b"d" * MIB)
                (point / "deleted").unlink()
                (point / "kept").write_bytes(b"k" * MIB)
        restore = backed_up(cluster)
        cluster.systems.move("shared", "b")
        cluster.systems.restore_files("shared", ["/deleted"])
        with mounted(shares) as point:
            (point / "target").write_bytes(b"t" * MIB)

        restore()
        wait_until(lambda: FOREIGN in str(health.status(cluster.session).faults), interval=0.1)
        refusal = shares.fs("mount", "shared", point, status=7)["error"]["message"]
        assert "fs take-over shared" in refusal
        for command in (cluster.systems.check, cluster.systems.delete):
            with pytest.raises(FencedError, match=FOREIGN):
                command("shared")
        with mounted(shares, "--read-only") as point:
            assert same((point / "kept").read_bytes(), b"k" * MIB)
        assert cluster.systems.check("shared", dry_run=True).ok
        cluster.systems.set("shared", trash=0)
        wait_until(lambda: cluster.systems.get("shared").garbage_bytes == MIB, interval=0.1)
        cluster.systems.set("clock", trash=0)
        wait_until(lambda: not cluster.systems.get("clock").trashed_files, interval=0.1)
        wait_until(lambda: not cluster.systems.get("clock").reclaimable_bytes, interval=0.1)
        assert cluster.systems.get("shared").garbage_bytes == MIB

        cluster.a.stop()
        assert not cluster.b.start()
        assert not cluster.a.start(accept_old_copy=True)
        with mounted(shares) as point:
            for name in ("deleted", "kept", "target"):
                assert same((point / name).read_bytes(), name[:1].encode() * MIB)
        shares.assert_clean("shared")


def before_any_comparison(cluster, monkeypatch, place):
    """Restores the source, which has not looked at the volume by itself yet."""

    async def watch(*_):
        pass

    cluster.populate(**PLACES[place])
    restore = backed_up(cluster)
    cluster.systems.move("shared", "b")
    monkeypatch.setattr(volume_claims.VolumeClaims, "watch", watch)
    restore()
    return restore


@pytest.mark.parametrize("place", PLACES)
def test_each_command_compares_the_claim_itself(cluster, monkeypatch, place):
    restore, library = before_any_comparison(cluster, monkeypatch, place), cluster.systems
    path = volume_of(cluster.a.record())

    def move():
        cluster.add("c")
        library.move("shared", "c")

    commands = [lambda: library.check("shared"), lambda: library.delete("shared", force=True), move]
    if place == "stage":
        commands[:0] = (lambda size=size: library.set("shared", stage=size) for size in (0, "8M"))
    for command in commands:
        restore()
        with pytest.raises(FencedError, match=f"{FOREIGN}|has claimed"):
            command()
        assert cluster.a.record().state == pb.FileSystem.READY

    restore()
    library.delete("shared", keep_data=True)
    assert Volumes(cluster.session).get(path)
    assert not cluster.b.start()
    assert (cluster.owner(), can_write(cluster)) == (cluster.b, True)


@pytest.mark.parametrize("place", PLACES)
def test_takeover_gives_the_volume_to_the_old_copy_for_good(cluster, monkeypatch, place):
    before_any_comparison(cluster, monkeypatch, place)
    with pytest.raises(FencedError):
        cluster.systems.check("shared")
    for _ in range(2):
        assert not cluster.systems.take_over("shared").health.problems
    with Mount(cluster.session) as mount:
        mount.create(b"source")
    assert mount.reserved.addresses.start > cluster.b.record().next_address + (1 << 39)
    cluster.a.kill()
    assert not cluster.b.start()
    assert not can_write(cluster)


def test_volume_from_before_the_move_ends_the_mounts_of_the_target(cluster):
    """As when the machine with the cluster and the source returns to a snapshot."""
    cluster.populate(data=None)
    cluster.systems.move("shared", "b")
    with pytest.raises(FencedError, match="lease"), Mount(cluster.session) as mount:
        cluster.b.kill()
        with contextlib.closing(opened(cluster)) as backend:
            backend.delete([(layout.CLAIM_AT, layout.ADDRESS_MAX)])
        assert not cluster.b.start()
        wait_until(lambda: not cluster.systems.get("shared").mounts)
        mount.names()
    assert not can_write(cluster)
    cluster.systems.take_over("shared")
    assert can_write(cluster)


def test_copy_that_matches_the_volume_is_not_dropped_for_one_that_does_not(cluster):
    cluster.populate(data=None)
    restore = backed_up(cluster)
    cluster.systems.move("shared", "b")
    with contextlib.closing(opened(cluster)) as backend:
        backend.delete([(layout.CLAIM_AT, layout.ADDRESS_MAX)])
    restore()
    cluster.a.stop()
    assert not cluster.b.start()
    assert "does not match the volume" in cluster.a.start(accept_old_copy=True)
    assert systems.is_held(cluster.a.record())
    cluster.systems.take_over("shared")
    assert not cluster.a.start(accept_old_copy=True)
    assert cluster.owner() is cluster.b


def test_volume_that_is_replaced_or_missing_is_a_fault_without_a_mount(cluster, monkeypatch):
    def faults():
        return str(health.status(cluster.session).faults)

    monkeypatch.setattr(volume_claims, "PERIOD_S", 0)
    cluster.populate(data=None)
    cluster.systems.move("shared", "b")
    path = volume_of(cluster.b.record())
    with contextlib.closing(opened(cluster)) as backend:
        backend.delete([(layout.CLAIM_AT, layout.ADDRESS_MAX)])
    wait_until(lambda: FOREIGN in faults(), interval=0.1)
    follow_advice(cluster.stack, "fs take-over", "--yes")
    await_health(cluster.stack)
    cluster.b.stop()  # it opens the volume for each comparison
    wait_until(lambda: not cluster.session.run(lambda mds: mds.clients(path)), interval=0.1)
    Volumes(cluster.session).rename(path, "/away", force=True)
    assert not cluster.b.start()
    wait_until(lambda: f"{path} does not exist" in faults(), interval=0.1)
    with pytest.raises(NotFoundError):
        cluster.systems.take_over("shared")
    Volumes(cluster.session).rename("/away", path)
    wait_until(lambda: not cluster.systems.get("shared").health.problems, interval=0.1)
    volume.destroy(cluster.session, cluster.b.record())
    follow_advice(cluster.stack, "fs delete", "--yes")
    await_health(cluster.stack)


def test_lost_stage_is_a_fault_until_it_is_turned_off(cluster, monkeypatch):
    monkeypatch.setattr(volume_claims, "PERIOD_S", 0)
    cluster.populate(stage="4M")
    cluster.systems.move("shared", "b")
    volume.destroy(cluster.session, cluster.b.record())
    follow_advice(cluster.stack, "--stage none")
    await_health(cluster.stack)
    assert cluster.systems.move("shared", "default").service == "default"


def opened(cluster):
    system = cluster.b.record() or cluster.a.record()
    return volume.VolumeBackend(cluster.session, system, read_only=False, timeout_s=LIMIT_S)


def test_file_system_that_never_moved_has_no_claim_and_needs_no_chunkserver(cluster):
    cluster.populate(data=None)
    cluster.stack.chunkserver.kill()
    assert can_write(cluster)
    with pytest.raises(InvalidArgumentError, match="only this cluster"):
        cluster.systems.take_over("shared")
    assert not cluster.a.record().HasField("volume_claim")
    cluster.stack.chunkserver.start()


def test_commands_fail_while_the_claim_is_unreachable(cluster, monkeypatch):
    cluster.populate(data=None)
    cluster.systems.move("shared", "b")
    cluster.stack.chunkserver.kill()
    with monkeypatch.context() as patch:
        patch.setattr(volume, "CLAIM_TIMEOUT_S", 0.3)
        for command in (cluster.systems.check, lambda name: cluster.systems.move(name, "default")):
            with pytest.raises(UnavailableError, match=r"^cannot verify the owner of the volume"):
                command("shared")
    assert cluster.systems.get("shared").state == "ready"
    cluster.stack.chunkserver.start()
    assert (cluster.owner(), can_write(cluster)) == (cluster.b, True)


def test_new_stage_begins_without_a_claim(cluster):
    cluster.populate(stage="4M")
    cluster.systems.move("shared", "b")
    wait_until(lambda: cluster.systems.set("shared", stage=0).stage_volume is None)
    cluster.systems.set("shared", stage="4M")
    assert can_write(cluster)


def test_claim_neither_overwrites_a_slice_nor_counts_as_a_leak(cluster):
    cluster.populate(data=None)
    last = layout.CLAIM_AT - layout.BLOCK, layout.ADDRESS_MAX
    with contextlib.closing(opened(cluster)) as backend:
        backend.write(layout.CLAIM_AT, b"slice")
        with pytest.raises(NoSpaceError):
            cluster.systems.move("shared", "b")
        assert bytes(backend.read(layout.CLAIM_AT, 0, layout.BLOCK)).rstrip(b"\0") == b"slice"
        backend.delete([last])
        cluster.systems.move("shared", "b")
        assert all(end <= layout.CLAIM_AT for _, end in backend.stored(last))


@needs_fuse
def test_full_pool_refuses_a_move_but_not_the_deletions_that_make_room(
    stack_factory, monkeypatch, tmp_path
):
    (disk := tmp_path / "small").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=200m", "copygate-test", disk)
    options = ["--wal-size", "64M", "--reserve", "32M"]
    try:
        stack = stack_factory(data=disk / "disk", chunkserver_options=options)
        with Cluster(stack, monkeypatch) as cluster, Shares(stack) as shares:
            cluster.systems.create("shared", trash=0, service="default")
            with monkeypatch.context() as patch, mounted(shares) as point:
                patch.setattr(tree, "GARBAGE_DELAY_S", 3600)  # so that the pool stays full
                with raises_errno(errno.ENOSPC):
                    for number in range(100):
                        (point / str(number)).write_bytes(b"x" * 5 * MIB)
            with contextlib.closing(opened(cluster)) as backend, pytest.raises(NoSpaceError):
                for address in range(1 << 40, 1 << 41, layout.BLOCK):
                    backend.write(address, b"rest")
            with pytest.raises(NoSpaceError, match="pool is full"):
                cluster.systems.move("shared", "b")
            with Mount(cluster.session) as mount, raises_errno(errno.ENOSPC):
                mount.create(b"before the claim")
            with mounted(shares) as point:
                for number in range(8):
                    (point / str(number)).unlink()
            wait_until(lambda: not cluster.a.record().volume_claim.issued, interval=0.1)
            assert cluster.systems.move("shared", "b").service == "b"
            shares.assert_clean("shared")
    finally:
        run("umount", "--lazy", disk)


@needs_fuse
@pytest.mark.parametrize("described", [True, False])
def test_recovery_of_a_restored_mds_does_not_let_the_old_copy_write(cluster, tmp_path, described):
    """The descriptions bring the placement back. Without them, only the volume knows the move."""
    stack = cluster.stack
    cluster.systems.create("shared", service="default")
    mds = "mds", "--data", stack.folder / "mds"
    stack.copygate(*mds, "backup", tmp_path / "backup")
    put_back = cluster.a.copy()
    cluster.systems.move("shared", "b")
    with Shares(stack) as shares:
        with mounted(shares) as point:
            (point / "target").write_bytes(b"t" * MIB)
        cluster.b.kill()
        put_back()
        stack.mds.kill()
        stack.chunkserver.stop()
        if not described:
            (stack.folder / "chunkserver" / "descriptions.sqlite").unlink()
        stack.copygate(*mds, "restore", tmp_path / "backup", "--set-aside")
        stack.mds.start()
        stack.chunkserver.start()
        stack.copygate("mds", "recover")
        if described:
            assert "outdated copy" in cluster.a.start()
        else:
            assert not cluster.a.start()
            assert "held" in shares.fs("mount", "shared", point, status=None)["error"]["message"]
            stack.copygate("volume", "accept", "--all")
            assert not can_write(cluster)
            cluster.a.stop()
        assert not cluster.b.start()
        assert not cluster.a.start(accept_old_copy=True)
        with mounted(shares) as point:
            assert same((point / "target").read_bytes(), b"t" * MIB)
