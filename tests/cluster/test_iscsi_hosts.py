# SPDX-License-Identifier: BSD-3-Clause
"""Which hosts a writable LUN admits, and who may take its volume from them."""

import random
import time

import pytest
from support import libiscsi, libnbd, scsi
from support.doors import DOORS
from support.iscsi import missing
from support.iscsi_service import PREFIX
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.waiting import wait_until

from gateway import core
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes
from gateway.errors import BusyError

MISSING = missing() or libiscsi.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

IQN = f"{PREFIX}:a"
GOOD, REFUSED = scsi.GOOD, scsi.RESERVATION_CONFLICT


def name(host):
    return f"iqn.2026-11.test:{host}"


def connect(portal, host, isid=1):
    """A session that ends without a logout."""
    return RawSession(portal, IQN, initiator=name(host), isid=isid)


def log_in(portal, host, isid=1):
    """A session that ends with a logout."""
    return libiscsi.Session(portal, IQN, initiator=name(host), isid=isid)


def run(session, cdb, data=b"", in_length=0):
    while (answer := session.execute(cdb, data, in_length=in_length)).key == scsi.UNIT_ATTENTION:
        pass
    return answer


def write(session, byte=b"w"):
    return run(session, scsi.write16(0, 8), byte * 4096).status


def read(session):
    """The first byte, or the status of a failure."""
    answer = run(session, scsi.read16(0, 8), in_length=4096)
    return answer.data[:1] if answer.status == GOOD else answer.status


def activate(session, group):
    data = scsi.set_groups_list([(scsi.ACTIVE_OPTIMIZED, group)])
    return run(session, scsi.set_target_port_groups(len(data)), data).status


def sessions(iscsi):
    return iscsi.stack.copygate("iscsi", "sessions", "a").stdout


def hosts(iscsi):
    found = iscsi.stack.copygate_json("iscsi", "sessions", "a")["hosts"]
    return {one["initiator"].rpartition(":")[2]: one["connected"] for one in found}


def problems(stack):
    found = stack.copygate_json("status", status=None)["volume_problems"]
    return {code for code, count in found.items() if count}


def states(iscsi):
    found = iscsi.exports()["a"]["gateways"]
    return [lun["state"] for gateway in found for lun in gateway["luns"]]


@pytest.fixture
def portal(iscsi):
    return iscsi.export("a")["portals"][0]


@pytest.fixture
def standby(iscsi, gateways, portal):
    """The portal of a second gateway."""
    second = gateways("g2")
    second.daemon.start()
    found = second.export("a")["portals"][0]
    wait_until(lambda: states(iscsi) == ["active", "standby"], "both gateways")
    return found


@pytest.mark.usefixtures("frequent_checks")
def test_second_host_is_refused_until_the_first_has_logged_out(iscsi, portal):
    with log_in(portal, "two") as second:
        with log_in(portal, "one") as first, log_in(portal, "one", isid=2) as other_path:
            assert write(first, b"1") == write(other_path, b"1") == GOOD
            assert read(second) == write(second) == REFUSED
            assert run(second, scsi.inquiry(0x83), in_length=255).status == GOOD
            text = wait_until(lambda: "--shared" in (t := sessions(iscsi)) and t, "the report")
            assert f"admitted: {name('one')}" in text
            [line] = [line for line in text.splitlines() if "--shared" in line]
            assert f"{name('two')}  127.0.0.1" in line
            assert f"/a is in use by {name('one')}" in line
        assert read(second) == REFUSED, "an idle session must not take the disk of a rebooting host"
    began = time.monotonic()
    for host in ("two", "one"):
        with log_in(portal, host) as session:
            assert write(session) == GOOD
    assert time.monotonic() - began < 10, "a host that has logged out was waited for"


def test_hosts_that_follow_each_other_at_once_are_all_admitted(portal):
    turns = random.Random(1)
    for number in range(300):
        with log_in(portal, turns.choice("abc"), isid=number + 1) as session:
            status = write(session) if turns.getrandbits(1) else read(session)
            assert status != REFUSED, number


@pytest.mark.usefixtures("frequent_checks")
def test_the_advised_mark_admits_a_cluster_and_is_kept(iscsi, portal):
    iscsi.command("export", "/a", "--shared")
    with log_in(portal, "one") as first, log_in(portal, "two") as second:
        wait_until(lambda: len(hosts(iscsi)) == 2, "both hosts, which have sent no command")
        assert write(first) == write(second, b"2") == GOOD
        assert read(first) == b"2"
        refusal = iscsi.command("export", "a", "--exclusive", status=None)
        assert refusal.returncode != 0
        assert name("two") in refusal.stderr
    for words, shared in ((["--as-before"], True), ([], False)):
        iscsi.command("unexport", "a", "--force")
        iscsi.export("a", *words)
        assert iscsi.exports()["a"]["luns"][0]["shared"] is shared


@pytest.mark.usefixtures("frequent_checks")
def test_host_at_another_gateway_keeps_the_lun(iscsi, portal, standby):
    with connect(portal, "one") as active_path:
        assert write(active_path) == GOOD
        wait_until(lambda: hosts(iscsi) == {"one": True}, "the record")
        with connect(standby, "two") as second:
            assert activate(second, 2) == REFUSED
        assert write(active_path) == GOOD
        standby_path = connect(standby, "one", isid=2)
    with standby_path:
        with connect(portal, "two") as second:
            assert write(second) == REFUSED
        assert activate(standby_path, 2) == write(standby_path) == GOOD


@pytest.mark.usefixtures("frequent_checks")
def test_refused_host_does_not_keep_the_lun_at_its_gateway(iscsi, portal, standby):
    with connect(portal, "one") as first:
        assert write(first) == GOOD
        with connect(portal, "two") as second, connect(standby, "one", isid=2):
            assert write(second) == REFUSED
            wait_until(lambda: "--shared" in sessions(iscsi), "the report")
            with iscsi.stack.new_session() as cluster:
                reports = cluster.run(lambda mds: mds.list_gateways())
    assert [one.targets[0].recent_hosts for one in reports if one.gateway == "g1"] == [1]


def test_host_that_returns_in_time_keeps_the_lun_through_a_restart(iscsi, portal):
    with connect(portal, "one") as first:
        assert write(first, b"1") == GOOD
        iscsi.daemon.stop()
    iscsi.daemon.start()
    wait_until(lambda: states(iscsi) == ["active"], "the gateway")
    with connect(portal, "two") as second:
        run(second, scsi.inquiry(0x83), in_length=255)
        second.execute(scsi.test_unit_ready())  # takes the unit attention
        early = second.submit(scsi.write16(0, 8), b"2" * 4096)
        assert not second.wait([early], 0.5)
        with connect(portal, "one") as first:
            assert second.wait([early])
            assert early.answer.status == REFUSED
            assert read(first) == b"1"


@pytest.mark.usefixtures("frequent_checks")
def test_dead_host_is_replaced_and_cannot_continue_after_a_write(iscsi, portal, standby):
    with connect(portal, "one") as first:
        assert write(first, b"1") == GOOD
    with log_in(portal, "two") as second:
        assert read(second) == b"1"
    with connect(portal, "one") as first:
        assert write(first, b"1") == GOOD, "nothing has changed behind its cache"
    with log_in(portal, "two") as second:
        assert write(second, b"2") == GOOD
    iscsi.daemon.stop()
    wait_until(lambda: "active" in states(iscsi), "the failover")
    with log_in(standby, "one") as first:
        assert read(first) == write(first) == REFUSED
        wait_until(lambda: "log out on all paths" in sessions(iscsi), "the report")
    with log_in(standby, "one") as first:
        assert read(first) == b"2"


def test_admitted_host_logs_in_and_writes_without_the_mds(stack, iscsi, portal):
    with log_in(portal, "one") as session:
        assert write(session) == GOOD
    with hanging(stack.mds):
        for _ in range(2):
            with log_in(portal, "one") as session:
                assert write(session, b"1") == GOOD
        kept = connect(portal, "one")
        assert read(kept) == b"1"
        with connect(portal, "two") as second:
            assert write(second) == REFUSED
    with kept:
        wait_until(lambda: hosts(iscsi) == {"one": True}, "the record")


def test_no_front_end_takes_the_volume_from_a_host(stack, iscsi, portal):
    servers = [stack.gateway("a", door=door) for door in DOORS]
    with log_in(portal, "one") as host, core.Client(stack.mds_address) as client:
        assert write(host, b"1") == GOOD
        for server in servers:
            handle = libnbd.connect(server.uri)
            with pytest.raises(libnbd.nbd.Error, match="not permitted"):
                handle.pwrite(b"n", 0)
            assert handle.pread(1, 0) == b"1"
            libnbd.close(handle)
            assert "copygate iscsi sessions /a" in server.daemon.log.read_text()
        for options in ({}, {"shared": True}):
            with pytest.raises(BusyError, match="in use over iSCSI"):
                client.open_volume("a", **options)
        with client.open_volume("a", on_write=True) as late, pytest.raises(BusyError):
            late.pwrite(b"n", 0)
        assert read(host) == b"1"
    handle = libnbd.connect(servers[0].uri)
    handle.pwrite(b"n", 0)
    libnbd.close(handle)


def test_client_that_connected_before_a_host_cannot_write_after_it(stack, iscsi, portal):
    idle, busy = (stack.gateway("a") for _ in range(2))
    guest, probe = libnbd.connect(idle.uri), libnbd.connect(busy.uri)
    assert guest.pread(1, 0) == probe.pread(1, 0) == bytes(1)
    with log_in(portal, "one") as host:
        assert write(host, b"1") == GOOD
    with pytest.raises(libnbd.nbd.Error):
        guest.pwrite(b"n", 0)
    later = libnbd.connect(busy.uri)
    assert later.pread(1, 0) == b"1"
    later.pwrite(b"n", 0)


def test_host_that_reconnects_after_a_new_block_size_is_refused(iscsi, portal):
    with connect(portal, "one") as host:
        assert write(host) == GOOD
    iscsi.command("export", "a", "--4kn")
    with connect(portal, "one") as host:
        assert run(host, scsi.write16(8, 1), bytes(4096)).status == REFUSED


@pytest.mark.parametrize("mark", ["--exclusive", "--shared"])
def test_sessions_stay_failed_after_a_deliberate_takeover(stack, iscsi, mark):
    portal = iscsi.export("a", mark)["portals"][0]
    with stack.new_session() as cluster:
        with connect(portal, "one") as host:
            assert write(host, b"1") == GOOD
            Snapshots(cluster).create("a@s")
            assert write(host, b"2") == GOOD
            if mark == "--shared":
                Snapshots(cluster).rollback("a@s", take_over=True)
            else:
                with Volumes(cluster).open("a", "r+b", take_over=True) as disk:
                    disk.write(b"1")
            iscsi.command("take", "a")
            assert read(host) == write(host) == REFUSED
            wait_until(lambda: "host_outdated" in problems(stack), "the warning", interval=0.5)
        with connect(portal, "one") as reconnected:
            assert read(reconnected) == REFUSED
        with log_in(portal, "two") as new_host:
            assert read(new_host) == b"1"
    assert f"its cache is outdated: {name('one')}" in sessions(iscsi)
    wait_until(lambda: hosts(iscsi) == {"one": False}, "the end of its sessions")
    iscsi.command("unexport", "a", "--force")
    iscsi.export_as_is("a", "--as-before")
    with connect(portal, "one") as restarted:
        assert read(restarted) == b"1"
