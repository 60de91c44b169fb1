# SPDX-License-Identifier: BSD-3-Clause
"""The states of LUNs on real gateways: opening, takeovers, activation and retirement."""

import contextlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from gateway.proto.nameserver2_pb2 import FindFileMountPointRequest
from support import isolation, scsi
from support.iscsi import missing
from support.iscsi_login import Login, options
from support.iscsi_service import FREQUENT_S, PREFIX, reaches
from support.libnbd import close, connect
from support.process import free_port, tcp_accepts
from support.raw_iscsi import RawSession
from support.stack import hanging
from support.tools import run
from support.waiting import wait_until

from gateway.api import export_confirmation
from gateway.api.exports import Exports
from gateway.api.snapshots import Snapshots
from gateway.base.session import Session
from gateway.errors import BusyError

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

IQN = f"{PREFIX}:a"
NOT_SUPPORTED = 0x2500
DATA = b"d" * 4096


def states(service, lun=1):
    """What each gateway reports of a LUN of the volume a's target."""
    found = service.exports()["a"]["gateways"]
    return [next((u["state"] for u in g["luns"] if u["lun"] == lun), None) for g in found]


def write(session, lba=0):
    return session.run(scsi.write16(lba, 8), DATA)


def faults(stack):
    return " ".join(json.loads(stack.copygate("status", "--json", status=None).stdout)["faults"])


@pytest.fixture
def pair(iscsi, gateways):
    """An active and a standby gateway, each with its portal."""
    second = gateways("g2")
    second.daemon.start()
    found = [(one, one.export("a")["portals"][0]) for one in (iscsi, second)]
    wait_until(lambda: states(iscsi) == ["active", "standby"], "both gateways")
    return found


@pytest.mark.usefixtures("frequent_checks")
def test_no_gateway_serves_a_partial_rollback(stack, iscsi, pair):
    def read(portal):
        with RawSession(portal, IQN, initiator="iqn.2026-11.test:new") as session:
            return session.run(scsi.read16(0, 8), in_length=4096).data

    def interrupt(_):
        raise KeyboardInterrupt

    with Session(stack.mds_address, f"127.0.0.1:{stack.grpc_port}") as cluster:
        with RawSession(pair[0][1], IQN) as session:
            assert write(session).status == scsi.GOOD
            Snapshots(cluster).create("a@s")
            assert session.run(scsi.write16(0, 8), bytes(4096)).status == scsi.GOOD
        with pytest.raises(KeyboardInterrupt):
            Snapshots(cluster).rollback("a@s", take_over=True, progress=interrupt)
        wait_until(lambda: states(iscsi) == ["unavailable"] * 2, "both gateways' refusal")
        assert not any(read(portal) for _, portal in pair)
        Snapshots(cluster).rollback("a@s")
    wait_until(lambda: sorted(states(iscsi)) == ["active", "standby"], "an active gateway")
    assert read(pair[states(iscsi).index("active")][1]) == DATA


def test_lun_exists_throughout_a_takeover(pair):
    with ThreadPoolExecutor(1) as pool:
        for service, portal in (*reversed(pair), pair[0]):
            with RawSession(portal, IQN) as session:
                taking = pool.submit(service.command, "take", "a")
                while not taking.done():
                    assert session.run(scsi.test_unit_ready()).code != NOT_SUPPORTED
                taking.result()
                assert write(session).status == scsi.GOOD


def test_host_keeps_its_disk_unless_forced(stack, pair):
    """The commands know the sessions only from the MDS, and run at once after each login."""

    def refuses(*words, **settings):
        with pytest.raises(BusyError) as raised:
            (exports.delete if "gateway" in settings else exports.create)(*words, **settings)
        return raised.value.context["by"] == "iqn.2026-11.test:raw"

    (first, portal), (_, other) = pair
    with stack.new_session() as session, RawSession(portal, IQN) as host:
        exports = Exports(session, stack.folder)
        assert refuses("a", gateway=None)
        assert refuses("a", gateway="g1")
        assert refuses("a", lun=7)
        assert refuses("a", block_size=4096)
        assert refuses("a", read_only=True)
        assert refuses("a", chap=("alice", "secret-of-alice"))
        assert refuses("a", acl=["iqn.2026-11.test:new"])
        stack.create_volume("joining", "4M")
        assert refuses("joining", iqn=IQN, acl=["iqn.2026-11.test:new"])
        assert exports.create("a", lun=1, block_size=512, acl=["iqn.2026-11.test:RAW"]).changed
        assert "--force" in first.command("unexport", "a", status=BusyError.exit_code).stderr
        assert write(host).status == scsi.GOOD
        with RawSession(other, IQN):
            assert exports.delete("a", gateway="g2").changed
        assert refuses("a", gateway="g1")
        first.command("unexport", "a", "--force")
    assert first.tgtds() == []


@pytest.mark.usefixtures("frequent_checks")
def test_last_gateway_becomes_active(pair):
    (first, _), (second, portal) = pair
    second.command("unexport", "a", "--gateway", "g1")
    assert first.tgtds() == []
    wait_until(lambda: states(second) == ["active"], "the takeover", interval=0.3)
    assert reaches(portal)


@pytest.mark.usefixtures("frequent_checks")
def test_replacement_gateway_reports_each_group_once(stack, gateways, pair):
    def groups(portal):
        with RawSession(portal, IQN) as session:
            report = session.run(scsi.report_target_port_groups(), in_length=4096).data
        return [(one.group, one.state, one.ports) for one in scsi.port_groups_of(report)]

    (first, portal), (second, _) = pair
    second.daemon.stop()
    first.command("unexport", "a", "--gateway", "g2")
    words = "iscsi", "export", "a", "--gateway"
    third = gateways("g3")
    third.daemon.start()
    assert "iscsi serve" not in stack.copygate(*words, "g1").stdout
    portals = portal, third.export("a")["portals"][0]
    third.command("take", "a")
    expected = [(1, scsi.STANDBY, (1,)), (2, scsi.ACTIVE_OPTIMIZED, (2,))]
    wait_until(lambda: [*map(groups, portals)] == [expected] * 2, "the groups", interval=0.2)
    first.daemon.stop()
    assert "iscsi serve --gateway g1" in stack.copygate(*words, "g1").stdout


@pytest.mark.usefixtures("frequent_checks")
def test_host_on_a_standby_is_a_fault_until_the_lun_can_follow_it(stack, pair):
    (first, active), (_, standby) = pair
    first.command("export", "a", "--shared")
    wait_until(lambda: states(first) == ["active", "standby"], "both gateways")
    with (
        RawSession(active, IQN, initiator="iqn.2026-11.test:x") as served,
        RawSession(standby, IQN, initiator="iqn.2026-11.test:y") as stranded,
    ):
        wait_until(lambda: "iqn.2026-11.test:y" in faults(stack), "the fault", interval=2)
        assert write(served).status == scsi.GOOD
        with RawSession(standby, IQN, initiator="iqn.2026-11.test:x"):
            wait_until(lambda: write(stranded, 8).status == scsi.GOOD, "the move", interval=0.3)
            wait_until(lambda: not faults(stack), "the end of the fault", interval=1)
            assert stranded.run(scsi.read16(0, 8), in_length=4096).data == DATA
            assert states(first) == ["standby", "active"]


def test_gateway_that_has_become_the_only_one_accepts_logins_during_an_outage(stack, pair):
    (first, portal), _ = pair

    def accepts():
        with contextlib.suppress(OSError), RawSession(portal, IQN, isid=2):
            return True
        return False

    with RawSession(portal, IQN) as session:
        assert write(session).status == scsi.GOOD
        with hanging(stack.chunkserver):
            session.submit(scsi.write16(0, 8), DATA)
            wait_until(lambda: not accepts(), "the failure of the path", interval=0.2)
            first.command("unexport", "a", "--gateway", "g2", "--force")
            wait_until(accepts, "a login", interval=0.2)


@pytest.mark.usefixtures("frequent_checks")
def test_lun_follows_a_host_whose_login_fails_on_the_standby(pair):
    wait_until(lambda: reaches(pair[1][1]), "the move", interval=1)


@pytest.mark.skipif(isolation.missing() is not None, reason=str(isolation.missing()))
@pytest.mark.usefixtures("frequent_checks")
def test_portal_is_a_fault_while_its_address_is_gone_or_has_no_link(stack, gateways):
    def ip(line):
        run(*host.wrapper, "ip", *line.split())

    stack.create_volume("a", "64M")
    service, ports = gateways("g1"), (stack.mds_port, stack.grpc_port, stack.chunkserver_port)
    with (
        contextlib.closing(isolation.Host(ports, free_port())) as host,
        contextlib.closing(service),
    ):
        ip("link add san up type veth peer name switch")
        ip("link set switch up")
        ip("address add 192.0.2.1/24 dev san")
        service.daemon.argv[:0] = host.wrapper
        service.daemon.start()
        service.export("a", "--portal", "192.0.2.1:3260", "--allow-remote", "--anyone")
        ip("address del 192.0.2.1/24 dev san")
        wait_until(lambda: "its address" in faults(stack), "the lost address", interval=1)
        ip("link set switch down")
        ip("address add 192.0.2.1/24 dev san")
        wait_until(lambda: "no link" in faults(stack), "the lost link", interval=1)
        ip("link set switch up")
        wait_until(lambda: not faults(stack), "the end of the fault", interval=1)
        run(*host.wrapper, "iscsi-readcapacity16", f"iscsi://192.0.2.1/{IQN}/1")


@pytest.mark.usefixtures("frequent_checks")
def test_gateway_waits_for_a_live_nbd_client_and_then_becomes_active(stack, iscsi):
    (portal,) = iscsi.export("a")["portals"]
    nbd = stack.gateway("a")
    handle = connect(nbd.uri)
    handle.pwrite(bytes(512), 0)
    wait_until(lambda: states(iscsi) == ["standby"], "the loss of the volume", interval=0.3)
    time.sleep(2.5 * FREQUENT_S)
    handle.pwrite(DATA, 0)
    assert states(iscsi) == ["standby"]
    assert "iscsi take" in iscsi.export_as_is("a", status=1)["reason"]
    close(handle)
    stack.stop_gateways()
    wait_until(lambda: states(iscsi) == ["active"], "the takeover", interval=0.3)
    with RawSession(portal, IQN) as session:
        assert session.run(scsi.read16(0, 8), in_length=4096).data == DATA


def test_standby_does_not_wait_for_the_lease_of_a_killed_gateway(stack, pair):
    (first, _), (second, portal) = pair
    first.daemon.kill()
    wait_until(lambda: states(second)[1] == "active", "the takeover", interval=0.3)
    with stack.new_session() as session:
        sessions = session.call(FindFileMountPointRequest(fileName="/a")).clientInfo
    assert ("g1", True) in [(one.process.gateway, one.silent) for one in sessions]
    with RawSession(portal, IQN) as session:
        assert write(session).status == scsi.GOOD
    first.daemon.start()
    wait_until(lambda: states(second) == ["standby", "active"], "the return", interval=0.3)


@pytest.mark.parametrize("start", ["export", "restart", "two gateways"])
def test_starting_gateway_leaves_the_volume_to_an_nbd_client(stack, iscsi, gateways, start):
    services = [iscsi]
    if start != "export":
        iscsi.daemon.stop()
        iscsi.export("a")
    if start == "two gateways":
        services.append(gateways("g2"))
        services[1].daemon.start()
        stack.create_volume("b", "64M")
        services[1].export("b")  # waits until the MDS knows the gateway
        services[1].daemon.stop()
        services[1].export("a")
    handle = connect(stack.gateway("a").uri)
    handle.pwrite(bytes(512), 0)
    if start == "export":
        assert "iscsi take" in iscsi.export("a", status=1)["reason"]
    else:
        for service in services:
            service.daemon.start()
    wait_until(lambda: states(iscsi) == ["standby"] * len(services), "the start", interval=0.2)
    handle.pwrite(DATA, 0)
    iscsi.command("take", "a")
    assert iscsi.export_as_is("a")["state"] == "serving"
    with pytest.raises(Exception, match="write"):
        handle.pwrite(bytes(512), 0)
    with RawSession(iscsi.exports()["a"]["gateways"][0]["portals"][0], IQN) as session:
        assert session.run(scsi.read16(0, 8), in_length=4096).data == DATA


def test_killed_gateway_resumes_at_once_beside_an_nbd_reader(stack, iscsi):
    iscsi.export("a")
    handle = connect(stack.gateway("a").uri)
    handle.pread(512, 0)
    iscsi.daemon.kill()
    iscsi.daemon.start()
    wait_until(lambda: iscsi.log.read_text().count("LUN 1 is active") == 2, "the restart")
    assert "standby" not in iscsi.log.read_text()


def test_write_waits_while_the_only_gateway_cannot_open_the_volume(stack, iscsi):
    (portal,) = iscsi.export("a")["portals"]
    with RawSession(portal, IQN) as session:
        assert write(session).status == scsi.GOOD
    iscsi.daemon.stop()
    with hanging(stack.chunkserver):
        iscsi.daemon.start()
        wait_until(lambda: tcp_accepts(int(portal.rpartition(":")[2])), "the portal", interval=0.2)
        session = RawSession(portal, IQN)
        assert session.run(scsi.test_unit_ready()).key == scsi.NOT_READY
        task = session.submit(scsi.write16(0, 8), DATA)
        wait_until(lambda: states(iscsi) == ["unavailable"], "a failed open", interval=0.3)
        assert "LUN 1 cannot be served" in iscsi.command("list").stdout
    with session:
        session.wait([task])
        assert task.answer.status == scsi.BUSY
        wait_until(lambda: write(session).status == scsi.GOOD, "the open", interval=0.2)


def test_unexport_drops_waiting_writes_and_spares_the_other_lun(stack, iscsi):
    stack.create_volume("b", "64M")
    stack.copygate("volume", "limit", "b", "--iops", "10")
    (portal,) = iscsi.export("a")["portals"]
    iscsi.export_as_is("b", "--iqn", IQN)
    with RawSession(portal, IQN, lun=2) as session:
        assert write(session).status == scsi.GOOD
        tasks = [session.submit(scsi.write16(8 * n, 8), DATA) for n in range(1, 120)]
        session.pump(0.2)
        assert stack.copygate_json("iscsi", "unexport", "b", "--force")["unconfirmed"] == []
        assert write(session).code == NOT_SUPPORTED
        assert session.wait(tasks)
        assert tasks[-1].answer.status != scsi.GOOD
        session.lun = 1
        assert write(session).status == scsi.GOOD


def test_no_lun_is_missing_while_a_busy_target_stops(stack, iscsi):
    """tgtd deletes the highest LUN first, and cannot delete one that has commands."""
    stack.create_volume("b", "64M")
    stack.copygate("volume", "limit", "a", "--iops", "10")
    (portal,) = iscsi.export("a")["portals"]
    iscsi.export_as_is("b", "--iqn", IQN)
    with RawSession(portal, IQN) as session, ThreadPoolExecutor(1) as pool:
        assert write(session).status == scsi.GOOD
        for number in range(1, 100):
            session.submit(scsi.write16(8 * number, 8), DATA)
        session.lun = 2
        assert write(session).status == scsi.GOOD
        stopping = pool.submit(iscsi.daemon.stop)
        with pytest.raises(ConnectionError):
            while True:
                assert session.run(scsi.test_unit_ready()).code != NOT_SUPPORTED
        stopping.result()


def test_snapshot_cannot_be_exported_for_writing(stack, iscsi):
    stack.copygate("snapshot", "create", "a@s")
    iscsi.export("a@s")
    assert "read-only" in iscsi.command("export", "a@s", "--read-write", status=2).stderr
    assert iscsi.exports()["a@s"]["luns"][0]["read_only"]


def test_renumbered_lun_is_served_when_the_command_returns(iscsi):
    (portal,) = iscsi.export("a")["portals"]
    for before, lun in ((1, 2), (2, 3), (3, 1)):
        assert iscsi.export_as_is("a", "--lun", str(lun))["state"] == "serving"
        assert reaches(portal, lun=lun)
        assert not reaches(portal, lun=before)
    assert " ERROR " not in iscsi.log.read_text()


def test_changed_acl_holds_on_a_remote_gateway_when_the_command_returns(stack, pair):
    for allowed, refused in ("xy", "yx"):
        stack.copygate("iscsi", "export", "a", "--acl", f"iqn.2026-11.test:{allowed}", "--force")
        for _, portal in pair:
            with pytest.raises(OSError):
                RawSession(portal, IQN, initiator=f"iqn.2026-11.test:{refused}")
            RawSession(portal, IQN, initiator=f"iqn.2026-11.test:{allowed}").close()


def test_gateway_that_does_not_confirm_is_named(stack, pair, monkeypatch):
    (first, _), (second, _) = pair
    monkeypatch.setattr(export_confirmation, "PATIENCE_S", 0)
    with stack.new_session() as session, hanging(second.daemon):
        changed = Exports(session, first.folder).create("a", acl=["iqn.2026-11.test:x"], force=True)
    assert export_confirmation.Unconfirmed("g2", running=True) in changed.unconfirmed
    second.daemon.stop()
    assert json.loads(first.command("unexport", "a", "--json").stdout)["unconfirmed"] == []


def test_repeated_unexport_waits_for_the_gateways_again(stack, pair, monkeypatch):
    (first, _), (second, _) = pair
    with stack.new_session() as session:
        exports = Exports(session, first.folder)
        with hanging(second.daemon), monkeypatch.context() as patch:
            patch.setattr(export_confirmation, "PATIENCE_S", 0)
            for changed in (True, False):
                result = exports.delete("a", force=True)
                assert result.changed == changed
                assert export_confirmation.Unconfirmed("g2", running=True) in result.unconfirmed
        assert exports.delete("a").unconfirmed == ()
    assert second.tgtds() == []


def test_failed_logins_neither_hide_nor_forge_a_state(stack, iscsi, tmp_path):
    """tgtd logs the initiator's names, and does not end that line."""
    stack.create_volume("b", "64M")
    (portal,) = iscsi.export("a", *options(tmp_path, ("alice", "secret-of-alice")))["portals"]
    iscsi.export_as_is("b", "--iqn", IQN)
    forged = "copygate: LUN 1 is standby after request 9"
    with Login(portal, IQN, initiator=f"iqn.2026-11.test:x\n{forged}\n") as login:
        login.respond(login.challenge(), (f"\n{forged}\n", "wrong"))
    for _ in range(3):  # only the first refusal in a second is followed by a line of the module
        with Login(portal, IQN) as login:
            login.respond(login.challenge(), ("alice", "wrong"))
    assert iscsi.command("unexport", "b").stderr == ""
    assert states(iscsi) == ["active"]


def test_portal_in_use_blocks_no_other(iscsi):
    free = f"127.0.0.1:{free_port()}"
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        both = "--portal", taken, "--portal", free, "--force"
        assert taken in iscsi.export("a", *both, status=1)["reason"]
        wait_until(lambda: reaches(free), "the free portal")
    wait_until(lambda: reaches(taken), "the other portal", interval=0.2)
