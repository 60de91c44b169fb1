# SPDX-License-Identifier: BSD-3-Clause
"""The steps that the status advises end its fault when they are run in their order."""

import contextlib
import os
import shlex
import shutil

import pytest
from support.advice import await_end, await_health, commands_in, follow_advice, follow_steps
from support.iscsi import missing
from support.iscsi_service import Iscsi
from support.tools import run, same
from support.waiting import wait_until

from gateway.errors import BusyError, NoSpaceError
from gateway.library.connection import Connection

pytestmark = pytest.mark.timeout(300)

MIB = 1 << 20
CHUNK = 16 * MIB
DATA = os.urandom(MIB)


@pytest.fixture
def connect(stack_factory):
    with contextlib.ExitStack() as sessions:
        yield lambda stack: Connection(sessions.enter_context(stack.new_session()))


def _write(cluster, name, offsets):
    with cluster.volumes.open(name, "r+b") as file:
        for offset in offsets:
            file.seek(offset)
            file.write(DATA)
            file.flush()


@pytest.mark.skipif(missing() is not None, reason=str(missing()))
def test_volumes_that_lost_data_are_replaced_whatever_depends_on_them(
    stack_factory, connect, tmp_path
):
    stack = stack_factory(
        mds_options=["--copysets", "2", "--unstable-after", "3s"],
        chunkserver_options=["--wal-size", "32M"],
    )
    lost, cluster = stack.add_chunkserver(), connect(stack)
    (tmp_path / "pools.toml").write_text('[[pool]]\nname = "other"\nreplicas = 1\n')
    stack.copygate("topology", "apply", tmp_path / "pools.toml")
    stack.add_chunkserver("--pool", "other")
    await_health(stack)
    chunks = range(0, 4 * CHUNK, CHUNK)
    cluster.volumes.create("base", 4 * CHUNK)
    _write(cluster, "base", chunks)
    cluster.snapshots.create("base@golden")
    for name in ("vm", "binned", "kept"):
        cluster.clones.create("base@golden", name)
    cluster.clones.create("base@golden", "flat", pool="other")
    for name in ("kept@old", "flat@old"):
        cluster.snapshots.create(name)
    for name in ("base@golden", "kept@old", "flat@old"):
        cluster.snapshots.protect(name)
    cluster.clones.flatten("flat")
    for name in ("binned", "kept"):
        cluster.volumes.delete(name, with_snapshots=True)
    cluster.volumes.create("moved", 4 * CHUNK)
    _write(cluster, "moved", chunks)
    for name in ("base", "vm", "moved"):
        cluster.backups(str(tmp_path / "backups")).create(name)
    with cluster.volumes.open("moved", "r+b"), pytest.raises(BusyError):
        cluster.volumes.move("moved", "other")
    gateway = Iscsi(stack, "g1")
    try:
        gateway.daemon.start()
        gateway.export("vm")
        lost.kill()
        follow_advice(stack, "--give-up", "--yes")
        wait_until(lambda: cluster.status().ready, "the end of the outage")
        images = (tmp_path / f"{number}.raw" for number in range(3))
        followed = follow_steps(
            stack, {"export": 10}, IMAGE=lambda: next(images), TARGET=tmp_path / "backups"
        )
    finally:
        gateway.close()
    await_health(stack)
    for words in (
        *("iscsi unexport", "export", "volume move", "volume recover", "snapshot protect --off"),
        *("snapshot delete", "volume delete", "backup restore TARGET"),
    ):
        assert any(command.startswith(words) for command in followed), words
    assert DATA in (tmp_path / "2.raw").read_bytes()
    for name in ("base", "vm", "moved", "flat"):
        with cluster.volumes.open(name, "rb") as file:
            assert same(file.read(), (DATA + bytes(CHUNK - MIB)) * 4)


@pytest.fixture
def small_disk(tmp_path):
    (folder := tmp_path / "small").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=128M", "copygate-test", folder)
    yield folder
    run("umount", "-l", folder)


def test_full_pool_gets_space_from_each_advised_deletion(small_disk, stack_factory, connect):
    options = ["--wal-size", "16M", "--reserve", "8M"]
    stack = stack_factory(data=small_disk / "disk", chunkserver_options=options)
    cluster = connect(stack)

    def fill():
        volume = cluster.volumes.create("large", "256M")
        with pytest.raises(NoSpaceError) as full:
            _write(cluster, "large", range(0, 256 * MIB, MIB))
        assert "--permanent" in full.value.hint
        wait_until(lambda: not cluster.status().healthy, interval=0.1)  # a little room can be left
        return volume

    fill()
    follow_advice(stack, "VOLUME --permanent$", VOLUME="large")
    await_health(stack)

    number = fill().id
    *_, purge = commands_in(stack.copygate("volume", "delete", "large").stdout)
    [followed] = follow_advice(stack, "--permanent --id ID", VOLUME="/large", ID=str(number))
    assert [*map(str, followed.args[-5:])] == shlex.split(purge)[-5:]
    await_health(stack)


def test_empty_metadata_server_recovers_the_cluster(stack, connect):
    stack.create_volume("disk", "1G")
    _write(connect(stack), "disk", [0])
    stack.mds.stop()
    shutil.rmtree(stack.folder / "mds")
    stack.mds.start()
    wait_until(lambda: "empty metadata server" in stack.copygate("status").stdout, interval=0.3)
    follow_advice(stack, "mds recover")
    await_end(stack, "mds recover")
    assert connect(stack).status().ready
