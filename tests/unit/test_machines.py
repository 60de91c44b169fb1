# SPDX-License-Identifier: BSD-3-Clause
"""The machines of a cluster, and which of them can be switched off."""

from dataclasses import replace

import pytest
from gateway.proto.cluster_pb2 import CopysetStatus
from support.surveys import copyset, floating, gateway, survey

from gateway.api.machines import _reported
from gateway.health import machines, switch_off
from gateway.health.repair import Repair, Stall
from gateway.health.status import ClientSession, Device, Space

FAILING = Device("/dev/sda", None, None, "failing", "8 unreadable sectors", None)


def needed(found):
    """The obstacles of each machine that has any, by its number."""
    described = machines.describe(found)
    assert all(one.can_switch_off != bool(one.obstacles) for one in described)
    return {int(one.name[-1]): " ".join(one.obstacles) for one in described if one.obstacles}


def changed(found, field, which, **changes):
    """Changes the entries with these indexes in a list of the status."""
    entries = enumerate(getattr(found.status, field))
    entries = tuple(replace(one, **changes) if i in which else one for i, one in entries)
    return replace(found, status=replace(found.status, **{field: entries}))


def permanence(found, *stopping):
    return [one.is_permanent for one in switch_off.obstacles(found, stopping)]


def test_healthy_cluster_can_do_without_any_machine():
    described = machines.describe(survey(versions={2: "0.7.0"}))
    assert [one.name for one in described] == [f"node{n}" for n in range(1, 6)]
    first, second, *_, last = described
    kinds = ["etcd", "mds", "chunkserver", "chunkserver", "fs", "iscsi"]
    assert [one.kind for one in first.services] == kinds
    assert (first.version, second.version) == ("0.8.0", "0.7.0")
    assert (last.state, last.used, last.capacity, len(last.services)) == ("online", 20, 200, 2)
    assert needed(survey()) == {}


def test_dead_machine_keeps_its_services_and_makes_the_other_servers_needed():
    first, *others = machines.describe(survey(down=[1]))
    assert (first.state, len(first.services), len(others)) == ("offline", 6, 4)
    found = needed(survey(down=[1]))
    assert found.keys() == {2, 3, 4}
    assert all(word in found[2] for word in ("quorum", "2 copysets", "paths of /vol"))
    assert "quorum" not in found[4]


def test_dead_disk_makes_only_the_machines_with_its_other_replicas_needed():
    assert machines.describe(survey(down=[51]))[4].state == "degraded"
    assert needed(survey(down=[51])).keys() == {3, 4}


@pytest.mark.parametrize(
    ("one", "machines_needed"),
    [
        (copyset(11, 21, 31, lagging=[11]), {2, 3}),
        (copyset(11, 21, 31, 41, learner=41), set()),
        (copyset(11, 21, 31, 12, learner=12), {1}),  # it would have two of four votes
        (copyset(11, 21, 31, 41, learner=41, down=[11]), {2, 3, 4}),
        (copyset(11, 21), {1, 2}),
        (copyset(11), {1}),
    ],
)
def test_every_copyset_must_keep_a_current_majority(one, machines_needed):
    assert needed(survey(copysets=[one])).keys() == machines_needed


@pytest.mark.parametrize(
    ("found", "word", "is_permanent"),
    [
        (survey(paths=[1]), "no other machine exports /vol", True),
        (survey(gateways=[gateway(1), gateway(2, state="opening")]), "down", False),
        (survey(gateways=[]), "down", False),  # as after a failover of the MDS
        (survey(gateways=[gateway(1, hosts=2), gateway(2)]), "only here", True),
    ],
)
def test_last_path_of_a_host_is_an_obstacle(found, word, is_permanent):
    [obstacle] = switch_off.obstacles(found, [("iscsi", "node1")])
    assert word in obstacle.what
    assert obstacle.is_permanent == is_permanent


def test_export_that_a_gateway_fails_to_serve_does_not_need_it():
    assert needed(survey(gateways=[gateway(n, state="unavailable") for n in (1, 2)])) == {}


def test_export_of_another_owner_counts():
    found = survey(paths=[1])
    assert needed(replace(found, exports=[*_reported(found.gateways).values()])).keys() == {1}


@pytest.mark.parametrize("is_listed", [True, False])
def test_holder_of_a_floating_address_is_needed_only_without_a_standby(is_listed):
    def needed_of(found):
        reported = [*_reported(found.gateways).values()]
        return needed(found if is_listed else replace(found, exports=reported)).keys()

    assert not needed_of(floating())
    assert needed_of(floating(other_state="unavailable")) == {1}


def test_of_two_holders_the_one_with_hosts_is_needed():
    found = floating()
    rival = found.gateways[1].targets[0]
    rival.held_s, rival.rival = 9, found.gateways[0].gateway
    assert needed(found).keys() == {1}


def test_open_volume_needs_its_machine_unless_it_has_another_way():
    def opened(volume, number, program):
        return ClientSession(volume, "", "", f"node{number}", program, 1, True, None, 1)

    sessions = opened("/vol", 1, "tgtd"), opened("/filesystems/a/data", 2, "copygate")
    status = replace(survey().status, sessions=(*sessions, opened("/guest", 5, "copygate")))
    found = needed(survey(status=status))
    assert found.keys() == {5}
    assert "/guest" in found[5]


def test_no_machine_may_stop_while_the_metadata_is_not_fit():
    assert len(needed(survey(status=replace(survey().status, not_fit="outdated")))) == 5


@pytest.mark.parametrize(
    ("field", "service", "failure"),
    [
        ("metadata_servers", ("mds", "10.0.0.1:6700"), {"problem": "no answer"}),
        ("file_services", ("fs", "10.0.0.1:6730"), {"state": "offline"}),
    ],
)
def test_last_running_server_of_its_kind_is_needed(field, service, failure):
    assert permanence(changed(survey(), field, [1], **failure), service) == []
    assert permanence(changed(survey(), field, [1, 2], **failure), service) == [False]
    status = survey().status
    only_one = replace(status, **{field: getattr(status, field)[:1]})
    assert permanence(survey(status=only_one), service) == [True]


def test_standby_counts_only_for_its_own_file_service():
    found = changed(survey(), "file_services", [0], name="other")
    assert needed(found).keys() == {1}
    assert needed(changed(found, "file_services", [0], needed=False)) == {}


def test_outage_elsewhere_does_not_make_a_machine_needed():
    assert 5 not in needed(survey(down=[1, 2], placement=[(11, 21, 31)]))


def test_replica_that_is_cut_off_or_copies_does_not_count():
    cut_off = changed(survey(placement=[(11, 21, 31)]), "chunkservers", [0], self_check="refused")
    assert needed(cut_off).keys() == {2, 3}
    copying = copyset(11, 21, 31)
    copying.members[0].copying = True
    assert needed(survey(copysets=[copying])).keys() == {2, 3}


@pytest.mark.parametrize(
    ("trouble", "word", "is_permanent"),
    [
        ({"space": Space("space", True, 0, None, "full")}, "full", False),
        ({"space": Space("inodes", True, 1 << 40, 0, "full")}, "full", False),
        ({"space": Space(None, True, 1, None, "nearly full", critical=True)}, "full", False),
        ({"unreachable": "timed out"}, "reached", False),
        ({"devices": (FAILING,)}, "failing", True),
    ],
)
def test_replica_on_a_disk_that_may_refuse_writes_does_not_count(trouble, word, is_permanent):
    found = changed(survey(), "chunkservers", [0], **trouble)
    assert needed(found).keys() == {2, 3}
    assert word in needed(found)[2]
    assert "chunkserver 11" in needed(found)[2]
    assert permanence(found, ("chunkserver", "21")) == [is_permanent]
    assert machines.describe(found)[0].state == "degraded"


def test_disk_with_only_a_warning_takes_writes():
    space, worn = Space(None, True, 1 << 30, None, "nearly full"), replace(FAILING, health="worn")
    assert needed(changed(survey(), "chunkservers", [0], space=space, devices=(worn,))) == {}


def test_idle_replica_on_a_disk_that_hangs_does_not_count():
    repair = Repair(1, 0, None, None, stalls=(Stall(11, 1, "1-99", 21, 30, unheard=False),))
    assert needed(survey(status=replace(survey().status, repair=repair))).keys() == {2, 3}


def test_copyset_without_a_leader_needs_all_its_machines():
    leaderless = copyset(11, 21, 31)
    leaderless.state = CopysetStatus.LEADERLESS
    assert needed(survey(copysets=[leaderless])).keys() == {1, 2, 3}


def test_waiting_helps_a_copyset_only_if_it_has_three_replicas():
    disk = "chunkserver", "11"
    assert permanence(survey(placement=[(11, 21)]), disk) == [True]
    assert permanence(survey(down=[21]), disk) == [False]


def test_active_gateway_that_a_host_has_not_reached_is_still_a_path():
    active, standby = gateway(1, state="active"), gateway(2)
    active.targets[0].logins.SetInParent()
    standby.targets[0].logins.sessions.add(initiator="iqn.2026-11.test:host")
    assert needed(survey(gateways=[active, standby])) == {}


def test_failed_disk_degrades_its_machine_until_it_is_retired():
    failed = changed(survey(), "chunkservers", [9], disk_error="input/output error")
    assert machines.describe(failed)[4].state == "degraded"
    retired = machines.describe(changed(failed, "chunkservers", [9], retiring=True))[4]
    assert (retired.state, retired.used, retired.capacity) == ("online", 10, 100)


def test_only_a_running_service_can_need_a_restart():
    found = changed(survey(), "daemons", [0], needs_restart=True)
    assert [one.name for one in machines.describe(found) if one.needs_restart] == ["node1"]
    assert not machines.describe(changed(found, "chunkservers", [0], online=False))[0].needs_restart


def test_services_follow_the_name_that_the_disks_give_their_machine():
    found = changed(survey(), "chunkservers", [0, 1], server="alpha")
    first, *others = machines.describe(found)
    assert (first.name, len(first.services), len(others)) == ("alpha", 6, 4)


def test_address_that_two_machines_report_names_neither():
    found = changed(survey(), "chunkservers", [0], address="10.0.0.2:6712")
    assert [len(one.services) for one in machines.describe(found)] == [6, 6, 5, 2, 2]


def test_server_without_disks_is_one_machine():
    status = survey().status
    found = survey(status=replace(status, chunkservers=status.chunkservers[2:]))
    first = machines.describe(found)[0]
    assert (first.name, len(first.services)) == ("node1", 4)
