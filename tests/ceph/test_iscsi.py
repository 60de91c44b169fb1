# SPDX-License-Identifier: BSD-3-Clause
# ruff: noqa: F401, F811
"""What is particular to iSCSI on Ceph. Docstrings name reports about Ceph's own gateways."""

import contextlib
import json
import resource
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster.test_iscsi_login import TARGET, DigestSession
from interop.conftest import targets
from interop.test_iscsi_fencing import (
    FENCES,
    KEY_A,
    KEY_B,
    NEW,
    OLD,
    _connect,
    _good,
    _received,
    _reserve_out,
    _statuses,
    _take_over,
    make,
)
from support import scsi
from support.ceph import POOL, USER
from support.disks import block_size_at, partitioned
from support.iscsi import Lun
from support.iscsi_service import PREFIX, Iscsi, reaches
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.waiting import wait_until

MIB = 1 << 20
UNAVAILABLE, STANDBY, CAPACITY_CHANGED, OUT_OF_RANGE = 0x040C, 0x040B, 0x2A09, 0x2100


def _read(session, lba=0, blocks=8):
    return _good(session, scsi.read16(lba, blocks), in_length=blocks * 512)


def _lock_owners(stack, volume="disk"):
    locks = json.loads(stack.ceph.rbd("lock", "ls", "--format=json", stack.images[volume]))
    return [lock["address"] for lock in locks]


def _login(export, volume="disk"):
    return RawSession(export["portals"][0], f"{PREFIX}:{volume}")


@pytest.fixture
def serve(targets):
    """serve(name) starts `copygate iscsi serve`. The volume "disk" exists."""
    targets.volume(size="64M")
    with contextlib.ExitStack() as cleanup:

        def start(name="g1"):
            service = cleanup.enter_context(contextlib.closing(Iscsi(targets.stack, name)))
            service.daemon.start()
            return service

        yield start


def test_preemption_through_the_standby_waits_for_a_timed_out_write(make, ceph):
    """ceph-nvmeof#41: reservations hold across gateways."""
    cluster = make("2")
    standby = cluster.standby()
    with hanging(*ceph.osds):
        assert cluster.a.run(scsi.write16(0, 8), NEW).status == scsi.BUSY
        fence = standby.submit(*_reserve_out(scsi.PREEMPT_AND_ABORT, KEY_B, KEY_A))
        # Longer than the wait for the active gateway and an opening without the grace period.
        assert not standby.wait([fence], 15), fence.answer
    assert _statuses(standby, [fence]) == {scsi.GOOD}
    _good(standby, scsi.write16(0, 8), b"s" * 4096)
    with _connect(cluster.second, "a") as preempted:
        assert preempted.run(scsi.write16(0, 8), NEW).status == scsi.RESERVATION_CONFLICT
    assert cluster.a.run(scsi.write16(0, 8), NEW).status != scsi.GOOD
    assert _read(standby) == b"s" * 4096


def test_write_that_a_reset_aborted_lands_before_later_commands(make, ceph):
    cluster = make()
    with hanging(*ceph.osds):
        aborted = cluster.a.submit(scsi.write16(0, 8), NEW)
        _received(cluster.a)
        assert not cluster.a.wait([aborted], 1)
        FENCES["reset"](cluster.b)
        cluster.b.run(scsi.test_unit_ready())
        later = cluster.b.submit(scsi.compare_and_write(0, 8), NEW + b"b" * 4096)
        _received(cluster.b)
    assert _statuses(cluster.b, [later]) == {scsi.GOOD}
    assert _read(cluster.b) == b"b" * 4096


def test_lock_moves_only_on_request_and_competing_hosts_lose_no_write(make):
    """tcmu-runner#341: each host reaches only one gateway."""
    cluster = make()
    hosts = {1: cluster.a, 2: cluster.standby()}
    owners = _lock_owners(cluster.stack)
    assert hosts[2].run(scsi.write16(0, 8), NEW).code == STANDBY
    assert _lock_owners(cluster.stack) == owners != []

    def insist(group, lba):
        host, groups = hosts[group], scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])

        def written():
            host.run(scsi.set_target_port_groups(len(groups)), groups)
            return host.run(scsi.write16(lba, 1), bytes([lba]) * 512).status == scsi.GOOD

        wait_until(written, "a write", interval=0.5 * group)

    with ThreadPoolExecutor(2) as pool:
        for lba in range(0, 12, 2):
            list(pool.map(insist, hosts, (lba, lba + 1)))
    insist(1, 12)
    assert _read(hosts[1], 0, 13) == b"".join(bytes([lba]) * 512 for lba in range(13))


def test_blocklisted_lun_responds_and_spares_its_neighbour(targets, serve, ceph):
    """tcmu-runner#642, with one gateway."""
    service = serve()
    export = service.export("disk")
    service.export_as_is(targets.volume("other"), "--iqn", export["iqn"])
    with _login(export) as session:
        _good(session, scsi.write16(0, 8), OLD)
        ceph.ceph("osd", "blocklist", "add", *_lock_owners(targets.stack))
        wait_until(lambda: session.run(scsi.write16(0, 8), OLD).code == STANDBY, "the fence")
        session.lun = 2
        _good(session, scsi.write16(0, 8), NEW)
        session.lun = 1
        start = service.log.stat().st_size
        with ThreadPoolExecutor() as pool, hanging(ceph.mon):
            taking = pool.submit(service.command, "take", "disk")
            wait_until(lambda: b"LUN 1 is opening" in service.log.read_bytes()[start:], "a try")
            assert session.run(scsi.test_unit_ready()).key == scsi.NOT_READY
        taking.result()
        _good(session, scsi.write16(8, 8), NEW)
        assert _read(session, 0, 16) == OLD + NEW


def test_silent_osd_is_an_outage_only_after_the_grace_period(make, ceph):
    """tcmu-runner#315. The second target has a short timeout of its own, and only reads."""
    cluster = make(timeout=None)
    cluster.standby()
    lun = Lun(cluster.targets.volume("other"), options={"timeout": "8"})
    with _connect(cluster.targets.target([lun]), "c") as reader:
        _good(reader, scsi.write16(0, 8), OLD)
        with hanging(*ceph.osds):
            read = reader.submit(scsi.read16(0, 8), in_length=4096)
            _received(reader)
            assert _statuses(reader, [read]) == {scsi.BUSY}
            write = cluster.a.submit(scsi.write16(0, 8), NEW)
            assert not cluster.a.wait([write], 27), write.answer
            assert cluster.b.execute(scsi.test_unit_ready()).status == scsi.GOOD
            wait_until(lambda: reader.run(scsi.test_unit_ready()).code == UNAVAILABLE, interval=0.2)
            assert cluster.a.wait([write]) and write.answer.code == UNAVAILABLE
        _good(reader, scsi.test_unit_ready())
        _good(reader, scsi.write16(8, 8), NEW)
        assert _read(reader, 0, 16) == OLD + NEW


@pytest.mark.timeout(300)
def test_hanging_lun_is_a_fault_although_its_host_has_given_up(targets, serve, ceph):
    def is_served():
        status = json.loads(targets.stack.copygate("status", "--json").stdout)
        return not status["volume_problems"]["not_served"]

    export = serve().export("disk")
    wait_until(is_served, "a healthy LUN")
    with hanging(*ceph.osds):
        time.sleep(16)  # the lock is no longer trusted, so a write waits and can be withdrawn
        with _login(export) as session:
            session.run(scsi.test_unit_ready())
            assert not session.wait([session.submit(scsi.write16(0, 8), NEW)], 3)
        time.sleep(30)  # most of the grace period
        wait_until(lambda: not is_served(), "the fault", interval=2)
    wait_until(is_served, "the end of the fault", interval=1)


def test_write_same_with_unmap_zeroes_exactly_its_range(targets):
    """tcmu-runner#650: parts of Ceph's discard unit and of objects."""
    targets.volume()
    expected = bytearray(b"x" * 13 * MIB)
    with _connect(targets.target(), "a") as session:
        _good(session, scsi.write16(0, len(expected) // 512), bytes(expected))
        for lba, blocks in (0, 127), (129, 1), (300, 257), (8191, 8194), (24570, 9):
            _good(session, scsi.write_same16(lba, blocks, unmap=True), bytes(512))
            expected[lba * 512 : (lba + blocks) * 512] = bytes(blocks * 512)
        assert _read(session, 0, len(expected) // 512) == expected
        status = _good(session, scsi.get_lba_status(8192), in_length=24)
        assert struct.unpack_from(">QIB", status, 8) == (8192, 8192, 1), "a deallocated object"


def test_gateway_restarts_during_an_outage_and_serves_after_it(serve, ceph):
    """ceph-iscsi#190."""
    service = serve()
    export = service.export("disk")
    with _login(export) as session:
        _good(session, scsi.write16(0, 8), OLD)
        with hanging(*ceph.osds):
            assert not session.wait([session.submit(scsi.write16(8, 8), OLD)], 1)
            assert service.daemon.stop() == 0
            service.daemon.launch()
            wait_until(lambda: "Ceph does not respond" in service.log.read_text(), interval=0.2)
    wait_until(lambda: reaches(export["portals"][0], "disk"), "the LUN", interval=0.5)
    with _login(export) as session:
        _good(session, scsi.write16(8, 8), NEW)
        assert _read(session, 0, 16) == OLD + NEW


def test_stopped_gateway_leaves_no_lock_and_needs_no_blocklisting(targets, serve, ceph):
    service = serve()
    with _login(service.export("disk")) as session:
        _good(session, scsi.write16(0, 8), OLD)
        [owner] = _lock_owners(targets.stack)
        assert service.daemon.stop() == 0
    assert _lock_owners(targets.stack) == []
    successor = targets.target()
    assert owner not in ceph.ceph("osd", "blocklist", "ls")
    successor.stop()
    assert successor.daemon.wait() == 0


def test_rbd_resize_raises_a_unit_attention_on_both_gateways(make, ceph):
    """ceph-iscsi-config#46."""
    cluster = make()
    active, standby = cluster.a, cluster.standby()
    for gib in 5, 3:
        ceph.rbd("resize", "--allow-shrink", f"--size={gib}G", cluster.stack.images["disk"])
        for session in active, standby:
            wait_until(lambda s=session: s.execute(scsi.test_unit_ready()).code == CAPACITY_CHANGED)
        end = gib << 21
        assert _good(active, scsi.read_capacity16(), in_length=32)[:8] == (end - 1).to_bytes(8)
        _good(active, scsi.write16(end - 8, 8), NEW)
        assert active.run(scsi.write16(end - 4, 8), OLD).code == OUT_OF_RANGE
    _take_over(standby, 2)
    assert _read(standby, end - 8) == NEW
    assert (
        "rbd resize" in cluster.stack.copygate("iscsi", "resize", "disk", "6G", status=None).stderr
    )


def test_exports_can_change_while_a_gateway_is_dead(targets, serve):
    """ceph-iscsi-cli#151."""
    dead, alive = serve("g1"), serve("g2")
    with _login(dead.export("disk")) as session:
        _good(session, scsi.write16(0, 8), OLD)
    export = alive.export("disk")
    dead.daemon.kill()
    alive.export_as_is(targets.volume("other"), "--iqn", export["iqn"])
    alive.command("take", "disk")
    alive.command("unexport", "disk", "--gateway", "g1")
    assert [entry["gateway"] for entry in alive.exports()["disk"]["gateways"]] == ["g2"]
    with _login(export) as session:
        assert _read(session) == OLD
        session.lun = 2
        _good(session, scsi.write16(0, 8), NEW)


def test_linked_snapshot_is_exported_read_only(targets, serve, ceph):
    service, snapshot = serve(), f"{POOL}/{targets.stack.images['disk']}@monday"
    with _login(service.export("disk")) as session:
        _good(session, scsi.write16(0, 8), OLD)
        ceph.rbd("snap", "create", snapshot)
        _good(session, scsi.write16(0, 8), NEW)
    targets.stack.copygate("volume", "link", "monday", f"rbd:{snapshot}", "--ceph-user", USER)
    with _login(service.export("monday"), "monday") as session:
        assert _read(session) == OLD
        assert session.run(scsi.write16(0, 8), NEW).key == scsi.DATA_PROTECT


def test_lun_of_a_removed_snapshot_is_a_fault_until_it_is_linked_again(targets, serve, ceph):
    service, snapshot = serve(), f"{POOL}/{targets.stack.images['disk']}@gone"
    link = "volume", "link", "gone", f"rbd:{snapshot}", "--ceph-user", USER
    ceph.rbd("snap", "create", snapshot)
    targets.stack.copygate(*link)

    def is_served():
        status = json.loads(targets.stack.copygate("status", "--json").stdout)
        return not status["volume_problems"]["not_served"]

    with _login(service.export("gone"), "gone") as session:
        _read(session)
        wait_until(is_served, "a healthy LUN")
        ceph.rbd("snap", "rm", snapshot)
        wait_until(lambda: not is_served(), "the fault")
        ceph.rbd("snap", "create", snapshot)
        targets.stack.copygate(*link)
        read = scsi.read16(0, 8)
        wait_until(lambda: session.run(read, in_length=4096).status == scsi.GOOD, "a read")


def test_linked_image_is_exported_with_the_block_size_of_its_gpt(targets, serve, ceph, tmp_path):
    ceph.rbd("import", str(partitioned(tmp_path / "disk.raw", 4096)), f"{POOL}/native")
    targets.stack.copygate("volume", "link", "native", f"rbd:{POOL}/native", "--ceph-user", USER)
    done = serve().export("native")
    assert block_size_at(done["portals"][0], done["iqn"]) == 4096


def test_module_handles_a_session_with_a_high_descriptor(targets):
    """librbd has a socket for each pair of LUN and OSD. Here, /dev/null takes their numbers."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 18000:
        pytest.skip("needs 18000 file descriptors")
    fill = 'ulimit -Sn 18000; for n in {3..17000}; do eval "exec $n</dev/null"; done; exec "$@"'
    targets.volume()
    target = targets.target(name=TARGET, wrapper=["bash", "-c", fill, "fill"])
    with DigestSession(target.portal(), "CRC32C", "CRC32C") as session:
        assert session.header_digest and session.data_digest
        _good(session, scsi.write16(0, 8), NEW)
        assert _read(session) == NEW
