# SPDX-License-Identifier: BSD-3-Clause
"""IO limits: how they are set and inherited, and how the front ends obey them."""

import contextlib
import itertools
import os
import re
import signal
import time
import urllib.request

import copygate
import pytest
from copygate import DeadlineError, InvalidArgumentError, Limit, NotFoundError
from support import iscsi, libiscsi, scsi
from support.libnbd import close, connect, nbd
from support.process import free_port
from support.stack import Stack
from support.waiting import wait_until

from gateway import core
from gateway.base.session import Session
from gateway.proto import limits_pb2
from gateway.proto import nameserver2_pb2 as ns

KIB, MIB = 1 << 10, 1 << 20
BLOCK = b"x" * 4096
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    with Stack(tmp_path_factory.mktemp("limits") / "stack") as started:
        yield started


@pytest.fixture
def cluster(stack):
    with copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}") as connected:
        yield connected
        connected.limits.set_pool("default", clear=True)


@pytest.fixture
def name(cluster):
    return cluster.volumes.create(f"vol{next(NUMBERS)}", "64M").path[1:]


def rates(limits):
    return {limit.kind: (limit.rate, limit.source) for limit in limits}


def test_own_limits_override_the_pool_defaults_kind_by_kind(cluster, name):
    cluster.limits.set_pool("default", iops=500, bandwidth="10M", read_iops=300)
    found = cluster.limits.set(name, iops=900, iops_burst=2000, read_iops="unlimited")
    assert found == (
        Limit("iops", 900, 2000, 10, "volume"),
        Limit("read_iops", None, None, None, "volume"),
        Limit("bandwidth", 10 * MIB, None, None, "pool"),
    )
    assert cluster.volumes.details(name).limits == found
    assert rates(cluster.limits.set(name, iops="default"))["iops"] == (500, "pool")
    assert cluster.limits.set(name, clear=True) == cluster.limits.get_pool("default")
    cluster.limits.set_pool("default", clear=True)
    assert cluster.limits.get(name) == ()


def test_commands_set_and_show_limits(stack, name):
    words = ("volume", "limit", name, "--write-bandwidth", "1M", "--write-bandwidth-burst", "4M")
    first = stack.copygate_json(*words, "--burst-seconds", "30")
    assert first == stack.copygate_json("volume", "limit", name)
    shown = stack.copygate("volume", "info", name).stdout
    assert "write bandwidth: 1 MiB/s, burst 4 MiB/s for 30 s" in shown


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"iops": 0}, "between 10 IOPS"),
        ({"iops": -5}, "between 10 IOPS"),
        ({"iops": 10**19}, "between 10 IOPS"),
        ({"iops": 1.5}, "not a number of operations"),
        ({"bandwidth": 100}, "between 64 KiB/s"),
        ({"iops_burst": 100}, "requires a limit"),
        ({"iops": "unlimited", "iops_burst": 100}, "requires a limit"),
        ({"iops": 100, "iops_burst": 50}, "must be above"),
        ({"iops": 100, "burst_seconds": 5}, "requires a burst"),
        ({"iops": 100, "iops_burst": 200, "burst_seconds": 0}, "must last"),
        ({"ipos": 100}, "no limit named ipos"),
    ],
)
def test_invalid_limits_are_refused(cluster, settings, message):
    with pytest.raises(InvalidArgumentError, match=message):
        cluster.limits.set("absent", **settings)


def test_mds_refuses_wrong_targets_and_values(stack, cluster, name):
    cluster.volumes.create_directory("directory")
    cluster.snapshots.create(f"{name}@s")
    for path, message in (("directory", "is a directory"), (f"{name}@s", "is a snapshot")):
        with pytest.raises(InvalidArgumentError, match=message):
            cluster.limits.set(path, iops=100)
    with pytest.raises(NotFoundError, match="no pool"):
        cluster.limits.set_pool("absent", iops=100)
    change = limits_pb2.LimitChange(put=[ns.ThrottleParams(type=ns.IOPS_TOTAL, limit=1)])
    with Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}") as session:
        with pytest.raises(InvalidArgumentError, match="between"):
            session.call(limits_pb2.SetVolumeLimitsRequest(fileName=name, change=change))
        with pytest.raises(InvalidArgumentError, match="between"):
            session.call(limits_pb2.PoolLimitsRequest(pool="default", change=change))


def test_limits_follow_renames_snapshots_and_clones(cluster, name):
    own = cluster.limits.set(name, iops=700)
    cluster.limits.set_pool("default", bandwidth="10M")
    cluster.volumes.rename(name, "renamed")
    cluster.snapshots.create("renamed@s")
    cluster.clones.create("renamed@s", "clone")
    cluster.limits.set_pool("default", clear=True)
    assert [cluster.limits.get(path) for path in ("renamed", "renamed@s", "clone")] == [own] * 3


def test_open_volume_obeys_a_new_pool_default_also_for_local_reads(
    stack, cluster, name, monkeypatch
):
    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("COPYGATE_METRICS", address)

    def metric(suffix):
        with urllib.request.urlopen(f"http://{address}/metrics") as reply:
            text = reply.read().decode()
        return float(re.search(rf'copygate_volume_{suffix}{{volume="/{name}"}} (\S+)', text)[1])

    with core.Client(stack.mds_address) as client, client.open_volume(name) as volume:
        volume.pwrite(BLOCK, 0)
        wait_until(lambda: volume.pread(4096, 0) and volume.stats().local_reads, "a local read")
        cluster.limits.set_pool("default", read_iops=50)
        wait_until(lambda: metric("limit_read_iops") == 50, "the new limit")
        began = time.monotonic()
        assert all(volume.pread(4096, 0) == BLOCK for _ in range(31))
        assert time.monotonic() - began >= 0.49

        def delayed():
            for _ in range(10):
                volume.pread(4096, 0)
            return metric("delayed_operations_total")

        wait_until(delayed, "a delay")
        assert metric("delay_seconds_total") > 0


def test_waiting_for_a_limit_is_no_timeout(stack, cluster, name):
    cluster.limits.set(name, bandwidth="64K")
    with core.Client(stack.mds_address) as client, client.open_volume(name, io_timeout=2) as volume:
        began = time.monotonic()
        with contextlib.suppress(DeadlineError):  # it only incurs the debt
            volume.pread(192 * KIB, 0)
        try:
            volume.pwrite(BLOCK, 0)
        except DeadlineError:
            # A stalled cluster can still miss the timeout, which starts after the wait.
            assert time.monotonic() - began >= 2.8 + 2
        assert time.monotonic() - began >= 2.8


def test_nbd_front_ends_obey_the_limit(stack, cluster, name, door):
    cluster.limits.set(name, write_iops=50)
    gateway = stack.gateway(name, door=door)
    handle = connect(gateway.uri)
    began = time.monotonic()
    for _ in range(31):
        handle.pwrite(BLOCK, 0)
    assert time.monotonic() - began >= 0.49
    close(handle)
    gateway.daemon.stop()


def test_snapshot_and_upgrade_do_not_wait_for_delayed_writes(stack, cluster, name):
    cluster.limits.set(name, write_bandwidth="64K")
    gateway = stack.gateway(name)
    handle = connect(gateway.uri)
    handle.pwrite(bytes(32 * MIB), 0)  # the next write has to wait for 512 s
    delayed = handle.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(BLOCK)), 0)
    assert handle.pread(4096, 0) == bytes(4096)
    cluster.snapshots.create(f"{name}@s")
    assert not handle.aio_command_completed(delayed)
    successor = stack.copygate_json("nbd", "upgrade", "--listen", f"unix:{gateway.socket}")["pid"]
    try:
        wait_until(lambda: handle.poll(10) is not None and not handle.aio_in_flight(), "the write")
        assert handle.aio_command_completed(delayed)
        assert handle.pread(4096, 0) == BLOCK
        close(handle)
    finally:
        os.kill(successor, signal.SIGTERM)


@pytest.mark.skipif(bool(iscsi.missing() or libiscsi.missing()), reason="needs tgtd and libiscsi")
def test_iscsi_command_outwaits_its_deadline_and_the_lun_stays_ready(
    stack, cluster, name, tmp_path
):
    cluster.limits.set(name, bandwidth="64K")
    lun = iscsi.Lun(name, options={"timeout": "3"})
    with (
        iscsi.Target(tmp_path, [lun], mds=stack.mds_address) as target,
        target.session() as session,
    ):
        began = time.monotonic()
        session.good(scsi.write16(0, 832), BLOCK * 104)
        session.good(scsi.read16(0, 8), in_length=4096)
        assert time.monotonic() - began >= 6.3
        assert "unreachable" not in target.log.read_text()
