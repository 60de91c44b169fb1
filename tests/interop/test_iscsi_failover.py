# SPDX-License-Identifier: BSD-3-Clause
"""What initiators see of two gateways when one of them is dead or cut off from the cluster."""

import contextlib
import signal
import struct

import pytest
from support import iscsi, isolation, libiscsi, scsi
from support.iscsi_service import PREFIX, Iscsi
from support.iscsi_targets import Targets
from support.libnbd import close, connect, nbd
from support.process import free_port
from support.raw_iscsi import LoginRefusedError, RawSession
from support.stack import hanging
from support.waiting import wait_until

from gateway.mds.config import LEASE_MAX_S

OLD, NEW = b"o" * 4096, b"n" * 4096
UNAVAILABLE, TRANSITION, STATE_CHANGED = 0x040C, 0x040A, 0x2A06
KIND = scsi.WRITE_EXCLUSIVE_RO
NEVER = "3600"


def _connect(target, node="a"):
    return RawSession(target.portal(), target.name, initiator=f"iqn.2026-11.test:{node}")


def _change(session, action, key, other=0, kind=0):
    return session.run(scsi.persistent_out(action, kind), scsi.reserve_parameters(key, other))


def _register(session, key):
    return _change(session, scsi.REGISTER_AND_IGNORE, 0, key)


def _assert_register_must_be_repeated(session, key):
    cdb = scsi.persistent_out(scsi.REGISTER_AND_IGNORE, 0)
    answer = session.execute(cdb, scsi.reserve_parameters(0, key))
    assert (answer.key, answer.code) == (scsi.UNIT_ATTENTION, STATE_CHANGED)


def _read_reservation(session):
    return session.run(scsi.persistent_in(scsi.READ_RESERVATION), in_length=8192)


def _groups(session):
    data = session.run(scsi.report_target_port_groups(), in_length=4096).data
    return {group.group: group.state for group in scsi.port_groups_of(data)}


def _take_over(session, group):
    data = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
    return session.run(scsi.set_target_port_groups(len(data)), data)


def _wait_closed(session):
    def closed():
        session.pump(0.1)
        return not session.connected

    wait_until(closed, "the gateway to close the session")


def _login(portal, target, **options):
    def accepted():
        with contextlib.suppress(OSError):
            return RawSession(portal, target, **options)

    return wait_until(accepted, "a login", interval=0.1)


@pytest.fixture
def long_lease(targets):
    """No lease expires, so a gateway that waits for an expiry fails the test."""
    targets.stack.restart_mds(lease_s=LEASE_MAX_S)


@pytest.fixture
def pair(targets):
    """pair(cut) returns the active and the standby gateway, and the host of number `cut`."""
    if reason := isolation.missing():
        pytest.skip(reason)
    stack, port = targets.stack, free_port()
    host = isolation.Host([stack.mds_port, stack.chunkserver_port], port)

    def start(cut):
        targets.volume(size="64M")
        apart = {"ports": [port], "wrapper": host.wrapper}
        first, second = (
            targets.gateway(
                f"g{n}", n, standby=n == 2, timeout=NEVER, **(apart if n == cut else {})
            )
            for n in (1, 2)
        )
        with _connect(first) as session:
            assert session.run(scsi.write16(0, 8), OLD).status == scsi.GOOD
            wait_until(lambda: len(_groups(session)) == 2, "both port groups")
        return first, second, host

    yield start
    targets.close()
    host.close()


@pytest.mark.parametrize("cdb", [scsi.write16(0, 8), scsi.get_lba_status(0)], ids=["write", "read"])
def test_cut_off_active_gateway_fails_its_path_until_the_cluster_responds(pair, cdb):
    first, second, host = pair(cut=1)
    with _connect(first) as lost, _connect(second) as other:
        host.cut()
        answer = lost.run(cdb, OLD) if cdb[0] == 0x8A else lost.run(cdb, in_length=4096)
        assert answer.code == UNAVAILABLE
        _wait_closed(lost)
        with pytest.raises(LoginRefusedError) as refusal:
            _connect(first)
        assert refusal.value.status >> 8 == 3  # a target error, which initiators retry
        assert _take_over(other, 2).status == scsi.GOOD
        assert other.run(scsi.write16(0, 8), NEW).status == scsi.GOOD
        host.rejoin()
        with _login(first.portal(), first.name) as back:
            assert _groups(back) == {1: scsi.STANDBY, 2: scsi.ACTIVE_OPTIMIZED}
        assert other.run(scsi.read16(0, 8), in_length=4096).data == NEW


def test_cut_off_standby_refuses_reservation_commands_and_fails_its_path_after_a_register(pair):
    first, second, host = pair(cut=2)
    with _connect(second) as stale, _connect(first, "b") as rival:
        assert _register(stale, 0xA).status == scsi.GOOD
        assert _change(stale, scsi.RESERVE, 0xA, kind=KIND).status == scsi.GOOD
        host.cut()
        assert _register(rival, 0xB).status == scsi.GOOD
        assert _change(rival, scsi.PREEMPT, 0xB, 0xA, KIND).status == scsi.GOOD
        assert _read_reservation(stale).code == UNAVAILABLE
        # By the old state, this would succeed without any change.
        assert _change(stale, scsi.RESERVE, 0xA, kind=KIND).code == UNAVAILABLE
        wait_until(lambda: _groups(stale)[2] == scsi.UNAVAILABLE, "the state", interval=0.1)
        assert _take_over(stale, 2).code == TRANSITION
        with contextlib.suppress(ConnectionError):
            _assert_register_must_be_repeated(stale, 0xA)
        _wait_closed(stale)
        host.rejoin()
        with _login(second.portal(), second.name) as back:
            wait_until(lambda: _read_reservation(back).status == scsi.GOOD, "the current state")
            assert scsi.reservation_of(_read_reservation(back).data) == (0xB, KIND)


@pytest.mark.usefixtures("long_lease")
def test_cut_off_active_gateway_reports_no_stale_reservation_or_conflict(pair):
    first, second, host = pair(cut=1)
    with _connect(first) as holder, _connect(first, "b") as stale, _connect(second, "b") as rival:
        assert _register(holder, 0xA).status == scsi.GOOD
        assert _change(holder, scsi.RESERVE, 0xA, kind=KIND).status == scsi.GOOD
        assert stale.run(scsi.write16(0, 8), NEW).status == scsi.RESERVATION_CONFLICT
        host.cut()
        assert _register(rival, 0xB).status == scsi.GOOD  # after a takeover
        assert _groups(rival)[2] == scsi.ACTIVE_OPTIMIZED
        assert _change(rival, scsi.CLEAR, 0xB).status == scsi.GOOD
        write = stale.submit(scsi.write16(0, 8), NEW)
        assert _read_reservation(holder).code == UNAVAILABLE
        assert stale.wait([write]) and write.answer.code == UNAVAILABLE


def test_active_gateway_reports_reservations_while_only_the_mds_is_down(targets, pair):
    first, _, _ = pair(cut=None)
    with _connect(first) as session:
        assert _register(session, 0xA).status == scsi.GOOD
        assert _change(session, scsi.RESERVE, 0xA, kind=KIND).status == scsi.GOOD
        with hanging(targets.stack.mds):
            wait_until(lambda: _read_reservation(session).status == scsi.GOOD, "the reservation")
            _assert_register_must_be_repeated(session, 0xB)
            assert _change(session, scsi.RELEASE, 0xA, kind=KIND).code == UNAVAILABLE
            assert session.run(scsi.write16(0, 8), NEW).status == scsi.GOOD


@pytest.mark.usefixtures("long_lease")
def test_fenced_gateway_without_the_mds_does_not_trust_the_chunkserver(targets):
    if reason := isolation.missing():
        pytest.skip(reason)
    stack, port = targets.stack, free_port()
    targets.volume(size="64M")
    host = isolation.Host([stack.mds_port], port, always=[stack.chunkserver_port])
    try:
        first = targets.gateway("g1", 1, ports=[port], wrapper=host.wrapper)
        second = targets.gateway("g2", 2, standby=True, timeout=NEVER)
        with _connect(first) as stale, _connect(second, "b") as rival:
            assert stale.run(scsi.write16(0, 8), OLD).status == scsi.GOOD
            wait_until(lambda: len(_groups(stale)) == 2, "both port groups")
            host.cut()
            assert _register(rival, 0xB).status == scsi.GOOD
            assert _read_reservation(stale).key == scsi.NOT_READY
    finally:
        targets.close()
        host.close()


@pytest.mark.usefixtures("long_lease")
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_reservation_change_does_not_wait_for_a_dead_standby(pair, number):
    first, second, _ = pair(cut=None)
    second.daemon.send_signal(number)
    with _connect(first) as session:
        assert _register(session, 0xA).status == scsi.GOOD
        assert _change(session, scsi.RESERVE, 0xA, kind=KIND).status == scsi.GOOD
    if number == signal.SIGSTOP:
        second.daemon.send_signal(signal.SIGCONT)
        with _connect(second, "b") as session, _connect(second) as holder:
            assert scsi.reservation_of(_read_reservation(session).data) == (0xA, KIND)
            assert _register(holder, 0xA).status == scsi.GOOD
            assert _take_over(holder, 2).status == scsi.GOOD
            assert session.run(scsi.write16(0, 8), NEW).status == scsi.RESERVATION_CONFLICT


def test_standby_announces_a_takeover_between_other_gateways(targets, pair):
    _, second, _ = pair(cut=None)
    with _connect(targets.gateway("g3", 3, standby=True)) as third, _connect(second) as taker:
        assert _groups(third)[1] == scsi.ACTIVE_OPTIMIZED
        assert _take_over(taker, 2).status == scsi.GOOD
        wait_until(lambda: third.execute(scsi.test_unit_ready()).code == STATE_CHANGED, "2A/06")
        assert _groups(third) == {1: scsi.STANDBY, 2: scsi.ACTIVE_OPTIMIZED, 3: scsi.STANDBY}


def test_implicit_alua_is_reported_as_enabled_and_not_changeable(target):
    with _connect(target) as session:
        for control, expected in ((0, 1), (1, 0)):
            cdb = bytes([0x1A, 0x08, control << 6 | 0x0A, 0x01, 255, 0])
            assert session.run(cdb, in_length=255).data[4 + 4] & 1 == expected


def test_1024_registrations_survive_a_restart_and_the_next_is_refused(target):
    names = [
        f"iqn.1991-05.com.microsoft:node{n:04}.{'x' * 150},i,0x400001370000" for n in range(1023)
    ]
    padded = [name.encode().ljust(len(name) // 4 * 4 + 4, b"\0") for name in names]
    ids = b"".join(struct.pack(">BxH", 0x45, len(name)) + name for name in padded)
    parameters = struct.pack(">QQ4xB3xI", 0, 0xA, 0x08, len(ids)) + ids  # SPEC_I_PT
    with _connect(target) as session:
        cdb = struct.pack(">BB3xIx", 0x5F, scsi.REGISTER, len(parameters))
        assert session.run(cdb, parameters).status == scsi.GOOD
    target.kill()
    target.start()
    with _connect(target, "b") as session:
        keys = session.run(scsi.persistent_in(scsi.READ_KEYS, 16384), in_length=16384)
        assert scsi.keys_of(keys.data)[1] == [0xA] * 1024
        assert _register(session, 0xB).code == 0x5504


@pytest.fixture
def services(targets):
    """Two running `copygate iscsi serve`, and the volume "disk"."""
    targets.volume(size="64M")
    both = [Iscsi(targets.stack, name) for name in ("g1", "g2")]
    try:
        for service in both:
            service.daemon.start()
        yield both
    finally:
        for service in both:
            service.close()


def test_names_are_compared_without_regard_to_case(services):
    target, initiator = "iqn.2026-11.com.Example:Disk", "iqn.1991-05.com.microsoft:NODE1"
    (portal,) = services[0].export("disk", "--iqn", target, "--acl", initiator)["portals"]
    assert not services[0].export_as_is("disk", "--iqn", target.upper())["changed"]
    with RawSession(portal, target.upper(), initiator=initiator.upper()) as session:
        assert _register(session, 0xA).status == scsi.GOOD
        assert _change(session, scsi.RESERVE, 0xA, kind=KIND).status == scsi.GOOD
    with RawSession(portal, target.lower(), initiator=initiator.lower()) as session:
        assert session.run(scsi.write16(0, 8), NEW).status == scsi.GOOD
    with pytest.raises(LoginRefusedError):
        RawSession(portal, target, initiator="iqn.1991-05.com.microsoft:NODE2")


@pytest.mark.parametrize("volume", ["disk", "disk@monday"])
def test_read_only_export_is_active_on_both_gateways_also_after_a_restart(
    targets, services, volume
):
    targets.stack.copygate("snapshot", "create", "disk@monday")
    name = f"{PREFIX}:disk"
    portals = [
        service.export(volume, "--iqn", name, "--read-only")["portals"][0] for service in services
    ]
    services[0].daemon.stop()
    services[0].daemon.start()
    for number, portal in enumerate(portals, 1):
        with _login(portal, name) as session:
            assert session.run(scsi.read16(0, 8), in_length=4096).data == bytes(4096)
            assert session.run(scsi.write16(0, 8), NEW).key == scsi.DATA_PROTECT
            assert _take_over(session, number).status == scsi.GOOD
            assert _groups(session) == dict.fromkeys((1, 2), scsi.ACTIVE_OPTIMIZED)
    assert "standby" not in services[0].command("list").stdout


def test_gateway_whose_peer_was_unexported_keeps_waiting(targets, services):
    portal, _ = (service.export("disk")["portals"][0] for service in services)
    with _login(portal, f"{PREFIX}:disk") as session:
        wait_until(lambda: session.run(scsi.write16(0, 8), OLD).status == scsi.GOOD, "a write")
        wait_until(lambda: len(_groups(session)) == 2, "both port groups")
        services[1].command("unexport", "disk", "--gateway", "g2")
        wait_until(lambda: len(_groups(session)) == 1, "one port group")
        with hanging(targets.stack.chunkserver):
            write = session.submit(scsi.write16(0, 8), NEW)
            wait_until(lambda: _groups(session) == {1: scsi.UNAVAILABLE}, "the state", interval=0.2)
            assert not session.wait([write], 2) and session.connected
        assert session.wait([write]) and write.answer.status in (scsi.GOOD, scsi.BUSY)


@pytest.fixture
def machines(stack_factory):
    """Targets of three machines with three disks each. Every third disk is in the same machine."""
    if reason := iscsi.missing() or libiscsi.missing():
        pytest.skip(reason)
    stack = stack_factory(
        replicas=3, mds_options=("--copysets", "6"), chunkserver_options=("--wal-size", "32M")
    )
    for number in range(6):
        stack.add_chunkserver("--zone", f"z{number % 3 + 1}")
    stack.copygate("cluster", "balance", "--pause")
    with stack.new_session() as session:
        wait_until(lambda: all(s.copysets for s in session.status().chunkservers), "copysets")
    stack.wait_for_leaders()
    made = Targets(stack)
    yield made
    made.close()


def test_nbd_and_iscsi_fail_over_while_a_machine_is_off(machines):
    stack = machines.stack
    machines.volume("vm")
    machines.volume()
    first, second = machines.gateway("a", 1), machines.gateway("b", 2, standby=True)
    earlier, server = connect(stack.gateway("vm").uri), stack.gateway("vm")
    earlier.pwrite(OLD, 0)
    with _connect(first) as session:
        assert session.run(scsi.write16(0, 8), OLD).status == scsi.GOOD
    first.kill()
    for disk in stack.chunkservers[::3]:
        disk.kill()

    later = connect(server.uri)
    later.pwrite(NEW, 4096)
    for chunk in range(64):  # of every copyset that the segment uses
        with pytest.raises(nbd.Error):
            earlier.pwrite(OLD, (chunk << 24) + 4096)
    assert later.pread(8192, 0) == OLD + NEW
    close(later)

    with _connect(second) as session:
        wait_until(lambda: _take_over(session, 2).status == scsi.GOOD, "the failover")
        assert session.run(scsi.write16(8, 8), NEW).status == scsi.GOOD
        assert session.run(scsi.read16(0, 16), in_length=8192).data == OLD + NEW


def test_failed_takeover_leaves_the_volume_to_the_active_gateway(machines):
    stack = machines.stack
    machines.volume()
    first, second = machines.gateway("a", 1), machines.gateway("b", 2, standby=True)
    with _connect(first) as active, _connect(second) as standby:
        assert active.run(scsi.write16(0, 8), OLD).status == scsi.GOOD
        members = [member["chunkserver"] for member in stack.copysets()[0]["members"]]
        with hanging(*(stack.chunkservers[number - 1] for number in members[:2])):
            assert _take_over(standby, 2).code == TRANSITION
            wait_until(lambda: "cannot open the volume" in second.log.read_text(), "its end")
        stack.wait_for_leaders()
        for chunk in range(64):
            assert active.run(scsi.write16(chunk << 15, 8), NEW).status == scsi.GOOD
