# SPDX-License-Identifier: BSD-3-Clause
"""The status of five machines with twelve disks each. The first three are servers."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from gateway.cli import status
from gateway.cli.main import cli
from gateway.cli.pool import show_pools
from gateway.health import faults, health
from gateway.health.status import ClientSession, Daemon
from gateway.proto import cluster_pb2 as cl

TB = 10**12
FULL = {"space": {"shortage": "SPACE", "nearly_full": True}}
FAILING = {"disk": {"devices": [{"name": "/dev/sdc", "health": "failing", "reason": "bad"}]}}


def described(dead=(), *, stopped=(), changes=None, machines=5, disks=12, servers=True, **more):
    """Disk D of machine M has chunkserver 100 * M + D. `stopped` machines run no chunkserver."""
    report, seen = cl.ClusterStatusResponse(version="0.7.0", replicas=3, **more), {}
    for number in range(1, machines + 1):
        name, host, is_up = f"node{number}", f"10.0.0.{number}", number not in dead
        online = is_up and number not in stopped
        for disk in range(1, disks + 1):
            fields = {
                "id": 100 * number + disk, "server": name, "zone": name, "pool": "default",
                "address": f"{host}:{6709 + disk}", "data_directory": f"/mnt/d{disk}/copygate",
                "online": online, "state": "ONLINE" if online else "OFFLINE", "copysets": 8,
                "capacity_bytes": 8 * TB, "used_bytes": TB * online,
            }  # fmt: skip
            report.chunkservers.add(**fields | (changes or {}).get(fields["id"], {}))
        if number <= 3:
            report.etcd.add(address=f"https://{host}:6702", problem=None if is_up else "no answer")
            state = "leads" if number == 1 else "follows"
            seen[f"{host}:6701"] = state if is_up else "no answer"
            service = report.file_services.add(online=is_up, needed=number == 1)
            service.report.address, service.report.leads = f"{host}:6730", number == 1
            service.report.health.SetInParent()
    zones = machines - len(dead) - len(stopped)
    report.pools.add(name="default", replicas=3, zones=zones, copysets=160)
    report.copysets.copysets = 160
    report.copysets.degraded += 8 * disks * bool(dead or stopped)
    found = health.describe(report, "10.0.0.1:6701", seen if servers else {})
    running = (one for one in found.chunkservers if one.online)
    daemons = [Daemon("chunkserver", str(s.id), s.server, "0.7.0", None, False) for s in running]
    return replace(found, daemons=tuple(daemons))


def printed(found, capsys):
    status._show(found)
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(("number", "disks"), [(2, 12), (5, 12), (2, 1)])
def test_dead_machine_is_one_fault_with_one_step(number, disks):
    found = described(dead=[number], disks=disks)
    [fault], [step] = faults.find(found), found.next
    assert (found.state, found.ready, found.warnings) == ("degraded", False, ())
    assert (fault.key, fault.hint) == (f"machine node{number}", step)
    assert f"machine replace node{number} --disk /mnt/d1" in step
    as_the_mds_sees_it = described(dead=[number], disks=disks, servers=False)
    assert faults.find(as_the_mds_sees_it) == [fault]


@pytest.mark.parametrize(("given_up", "step"), [("machine", "replace"), ("disk", "retire 201")])
@pytest.mark.parametrize("state", ["dead", "stopped"])
def test_server_that_was_given_up_is_never_to_be_started(state, given_up, step):
    found = described(**{state: [2]}, disks=1, changes={201: {"given_up": given_up}})
    [fault] = faults.find(found)
    assert ("keep node2 turned off" in fault.hint, step in fault.hint) == (True, True)
    assert not any(one.startswith("start") for one in found.next)


def test_sole_disk_of_a_silent_machine_may_be_all_that_is_lost():
    machine, disk = described(dead=[5], disks=1).next
    assert ("machine replace node5" in machine, "disk replace /mnt/d1" in disk) == (True, True)


def test_dead_one_of_three_machines_stays_one_fault_when_its_replicas_are_overdue():
    stuck = (
        "8 copysets cannot be rebuilt: pool default has no online chunkserver in a suitable zone"
    )
    rest = "7 more groups of replicas have no destination"
    found = described(dead=[2], machines=3, placement_faults=[stuck, rest])
    assert (len(found.faults), len(found.next), len(found.placement_faults)) == (1, 1, 2)


def test_dead_machine_hides_no_other_fault():
    found = described([2], changes={401: FULL}, copysets={"leaderless": 1, "degraded": 1})
    keys = {key.partition(" ")[0] for key in faults.by_key(found)}
    assert (keys, len(found.faults)) == ({"machine", "space", "copysets"}, 4)


def test_faults_that_a_dead_machine_includes_have_not_ended():
    keys = "etcd https://10.0.0.2:6702", "mds 10.0.0.2:6701", "silent 201"
    keys += ("copysets have a missing, offline or lagging member",)
    dead, well = described(dead=[2]), described()
    assert all(faults.is_unchecked(dead, key) for key in keys)
    assert not any(faults.is_unchecked(well, key) for key in keys)


def test_machine_that_answers_is_not_to_be_replaced():
    found = described(stopped=[2])
    assert found.faults == ("all 12 chunkservers of machine node2 are down",)
    assert not any("--join" in step for step in found.next)


def test_etcd_member_that_is_down_alone_may_have_lost_its_directory():
    found = described(etcd=[{"address": "https://10.0.0.4:6702", "problem": "refused"}])
    assert found.next[-1].endswith("copygate recover etcd")


def test_status_has_a_row_for_each_machine_and_each_disk_that_needs_attention(capsys):
    found = described(dead=[2], changes={403: FAILING, 507: FULL})
    session = ClientSession("/vol", "", "10.0.0.9", "host", "nbd", 1, True, None, 1)
    lines = printed(replace(found, sessions=(session,) * 100), capsys)
    assert len(lines) <= 45
    rows = {line.split()[0]: line for line in lines if line}
    assert [name for name in rows if name.isdigit()] == ["403", "507"]
    assert "failing" in rows["403"]
    states = [rows[f"node{number}"].split()[1] for number in range(1, 6)]
    assert states == ["online", "offline", "online", "degraded", "degraded"]
    assert "mds leads" in rows["node1"]
    assert rows["node2"].split()[2:6] == ["0", "of", "12", "unknown"]


def test_status_stays_short_when_all_disks_are_nearly_full(capsys):
    tight = {"space": {"nearly_full": True, "room_bytes": TB // 2}}
    found = described(changes={one.id: tight for one in described().chunkservers})
    lines = printed(found, capsys)
    assert len(lines) <= 40
    assert "and 54 more; see: copygate disk list" in lines


def test_status_of_one_machine_lists_its_healthy_disks(capsys):
    lines = printed(described(machines=1, disks=2), capsys)
    assert sum("/copygate" in line for line in lines) == 2


def test_use_of_a_pool_without_leaders_is_unknown(capsys):
    [pool] = described().pools
    show_pools([pool, replace(pool, state="unavailable")])
    assert capsys.readouterr().out.count("unknown") == 1


def test_disk_list_has_every_disk(monkeypatch):
    monkeypatch.setattr(health, "status", lambda _: described(dead=[2]))
    _, *rows = CliRunner().invoke(cli, ["disk", "list"]).output.splitlines()
    assert (len(rows), sum("unknown" in row for row in rows)) == (60, 12)
