# SPDX-License-Identifier: BSD-3-Clause
"""An export is one state of the volume, in a file that suits its reader."""

import contextlib
import io
import signal
import subprocess
import threading
import uuid

import copygate
import pytest
from support import mounts
from support.disks import partitioned
from support.stack import Stack
from support.tools import COPYGATE, run, same
from support.waiting import LIMIT_S, wait_until

from gateway.core import Client
from gateway.mds.volumes.snapshot_room import SNAPSHOTS_MAX

MIB = 1 << 20
OLD = b"a" * (24 * MIB)
NO_SNAPSHOTS = 195
"""A volume with a name of this length has no room for the name of the temporary snapshot."""


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("export")) as started:
        started.restart_mds(lease_s=3, sweep_interval_s=0.2)
        yield started


@pytest.fixture(scope="module")
def cluster(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as made:
        yield made


def filled(cluster, content=OLD, *, name_length=0):
    name = uuid.uuid4().hex.ljust(name_length, "x")
    cluster.images.import_image(io.BytesIO(content), name, format="raw")
    return name


@contextlib.contextmanager
def writer(stack, name, **options):
    with Client(stack.mds_address) as client, client.open_volume(name, **options) as volume:
        yield volume


def change(volume):
    for offset in (0, len(OLD) - 1):
        volume.pwrite(b"b", offset)


def exported(cluster, name, meanwhile=lambda: None, image=None):
    """Calls `meanwhile` when the start of the volume has been read, but not its end."""
    image, pending = image or io.BytesIO(), [meanwhile]

    def progress(now):
        if now.step == "export" and now.done and pending:
            pending.pop()()

    cluster.images.export_image(name, image, threads=1, progress=progress)
    return image.getvalue()


def snapshots(cluster, name):
    return [s.name for s in cluster.snapshots.list(name) if not s.deleting]


@pytest.mark.parametrize("shared", [False, True])
def test_concurrent_exports_each_have_the_state_of_their_start(stack, cluster, shared):
    name = filled(cluster)
    with (
        writer(stack, name, shared=shared) as volume,
        writer(stack, name, shared=True) if shared else contextlib.nullcontext(),
    ):

        def meanwhile():
            change(volume)
            assert same(exported(cluster, name), b"b" + OLD[2:] + b"b")

        assert same(exported(cluster, name, meanwhile), OLD)
    assert snapshots(cluster, name) == []


def test_export_and_other_snapshots_do_not_share_the_limit(stack, cluster):
    name = filled(cluster)
    for _ in range(SNAPSHOTS_MAX - 1):
        cluster.snapshots.create(name)
    with writer(stack, name) as volume:

        def delete_one():
            change(volume)
            cluster.snapshots.delete(f"{name}@last")

        def fill_up():
            cluster.snapshots.create(f"{name}@last")
            assert same(exported(cluster, name, delete_one), OLD)

        assert same(exported(cluster, name, fill_up), OLD)
    wait_until(lambda: len(cluster.snapshots.list(name)) == SNAPSHOTS_MAX - 1, interval=0.1)


def test_cancelled_export_deletes_its_snapshot(cluster):
    name, cancel = filled(cluster), threading.Event()
    with pytest.raises(copygate.OperationCancelledError):
        cluster.images.export_image(
            name, io.BytesIO(), cancel=cancel, progress=lambda _: cancel.set()
        )
    assert snapshots(cluster, name) == []
    cluster.volumes.delete(name)


def test_snapshot_lasts_as_long_as_its_export_runs(stack, cluster):
    """The MDS cannot tell a stopped export from a killed one."""
    name = filled(cluster)
    where = ("--mds", stack.mds_address, "--mds-grpc", f"127.0.0.1:{stack.grpc_port}")
    command = [COPYGATE, *where, "export", name, "-"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "env": stack.env}
    with contextlib.ExitStack() as started:
        exports = [started.enter_context(subprocess.Popen(command, **pipes)) for _ in range(4)]
        for one in exports:
            started.callback(one.kill)
            assert one.stdout.peek(1)
        slow, interrupted, killed, stopped = exports
        interrupted.send_signal(signal.SIGINT)
        killed.kill()
        stopped.send_signal(signal.SIGSTOP)
        wait_until(lambda: len(cluster.snapshots.list(name)) == 1, interval=0.1)
        stopped.send_signal(signal.SIGCONT)
        assert len(stopped.stdout.read()) < len(OLD)
        assert stopped.wait(LIMIT_S) != 0
        assert same(slow.stdout.read(), OLD)
        assert slow.wait(LIMIT_S) == 0
    assert snapshots(cluster, name) == []


def test_volume_without_a_snapshot_must_have_no_writer(stack, cluster):
    name = filled(cluster, name_length=NO_SNAPSHOTS)
    assert same(exported(cluster, name, lambda: exported(cluster, name)), OLD)
    with writer(stack, name), pytest.raises(copygate.BusyError, match="in use"):
        exported(cluster, name, pytest.fail)


@pytest.mark.parametrize(("shared", "reason"), [(False, "got a writer"), (True, "changed")])
def test_writer_that_has_left_again_fails_the_export(stack, cluster, shared, reason):
    """A shared writer leaves no trace at the MDS, like another client of a Ceph image."""
    name, image = filled(cluster, name_length=NO_SNAPSHOTS), io.BytesIO()

    def meanwhile():
        with writer(stack, name, shared=shared) as volume:
            change(volume)

    with pytest.raises(copygate.BusyError, match=reason):
        exported(cluster, name, meanwhile, image)
    assert len(image.getvalue()) < len(OLD)


def test_4kn_disk_is_refused_by_formats_with_512_byte_sectors(cluster, tmp_path):
    detected = filled(cluster, partitioned(tmp_path / "disk", 4096).read_bytes())
    recorded = filled(cluster, OLD[:MIB])
    cluster.exports.create(recorded, block_size=4096)
    backups, notices = cluster.backups(str(tmp_path / "backups")), []
    for name in (detected, recorded):
        backups.create(name)
        for source in (cluster.images, backups):
            for wanted in ("vhd", "vhd-fixed", "vmdk", "vdi.gz", "parallels"):
                image = io.BytesIO()
                with pytest.raises(copygate.InvalidArgumentError, match="4096-byte"):
                    source.export_image(name, image, format=wanted)
                assert not image.getvalue()
            source.export_image(name, io.BytesIO(), format="qcow2", notice=notices.append)
            assert "logical_block_size=4096" in notices.pop()


def test_4kn_disk_makes_a_round_trip_through_vhdx(cluster, tmp_path):
    """The sector size decides where the block table has its bitmap entries: each 4 or 32 GiB."""
    name, size, path = uuid.uuid4().hex, (33 << 30) + 512, tmp_path / "disk.vhdx"
    parts = {at << 30: f"at {at} GiB".encode() for at in (0, 4, 31, 32, 33)}
    cluster.volumes.create(name, size)
    with cluster.volumes.open(name, "r+b") as disk:
        for offset, data in parts.items():
            disk.seek(offset)
            disk.write(data)
    cluster.exports.create(name, block_size=4096)
    cluster.images.export_image(name, path)
    assert cluster.images.import_image(path, f"{name}-again").size == (33 << 30) + 4096
    with cluster.volumes.open(f"{name}-again") as disk:
        for offset, data in parts.items():
            disk.seek(offset)
            assert disk.read(len(data)) == data


@pytest.mark.skipif(mounts.missing() is not None, reason=str(mounts.missing()))
def test_device_must_have_the_sector_size_of_the_partitions(cluster, tmp_path):
    disk = partitioned(tmp_path / "disk", 4096)
    name = filled(cluster, disk.read_bytes())
    device = run("losetup", "--find", "--show", disk).stdout.strip()
    try:
        with pytest.raises(copygate.InvalidArgumentError, match="device has 512"):
            cluster.images.export_image(name, device, overwrite=True)
        run("losetup", "--sector-size", "4096", device)
        cluster.images.export_image(name, device, overwrite=True)
    finally:
        run("losetup", "--detach", device)


def test_fixed_vhd_needs_whole_mib_and_the_advice_gives_them(stack, cluster, tmp_path):
    name, path = filled(cluster, OLD[: MIB + 512]), tmp_path / "disk.vhd"
    with pytest.raises(copygate.InvalidArgumentError, match="Azure") as refusal:
        cluster.images.export_image(name, path, format="vhd-fixed")
    assert not path.exists()
    stack.copygate(*refusal.value.hint.split("`")[1].replace("VOLUME", name).split()[1:])
    cluster.images.export_image(name, path, format="vhd-fixed")
    assert same(path.read_bytes()[:-512], OLD[: MIB + 512].ljust(2 * MIB, b"\0"))
    assert cluster.images.import_image(path, f"{name}-again").size == 2 * MIB
