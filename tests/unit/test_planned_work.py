# SPDX-License-Identifier: BSD-3-Clause
"""Planned stops: their records, the faults that they explain, and who sends the alerts."""

import socket
from dataclasses import replace
from unittest.mock import Mock

import pytest
from gateway.proto.conditions_pb2 import PlannedStop, VolumeFacts
from support.memory_store import MemoryStore
from support.surveys import survey

from gateway.api import planned as api
from gateway.errors import UnavailableError
from gateway.health import advice, condition, faults, planned
from gateway.health.status import CopysetCounts
from gateway.mds.copysets import planned_stops
from gateway.mds.copysets.planned_stops import REBOOT_S
from gateway.mds.security import rules
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.mds.timeline import CONFIRM_S, Timeline
from gateway.report import history
from gateway.setup import duty, site_units

NOW = 1_800_000_000
SHUTDOWN, MAINTENANCE, SITE = PlannedStop.SHUTDOWN, PlannedStop.MAINTENANCE, PlannedStop.SITE


class Records:
    def __init__(self):
        self.store = MemoryStore()

    def tell(self, kind, at=0, machine="node1", **fields):
        request = PlannedStop(machine="" if kind == SITE else machine, kind=kind, **fields)
        return self.store.run(lambda txn: planned_stops.record(txn, request, NOW + at))

    def at(self, seconds):
        return self.store.run(lambda txn: planned_stops.current(txn, NOW + seconds))


def test_shutdown_ends_with_its_time_or_when_the_clock_is_set_back():
    records = Records()
    records.tell(SHUTDOWN, duration_s=10 * REBOOT_S)
    assert [len(records.at(s)) for s in (-3600, 0, REBOOT_S - 1, REBOOT_S)] == [0, 1, 1, 0]


def test_witness_returns_under_its_address():
    records = Records()
    records.tell(SHUTDOWN, machine="node3", hosts=["10.0.0.3"])
    records.tell(SHUTDOWN, 60, machine="10.0.0.3", hosts=["10.0.0.3"], returned=True)
    assert [(one.machine, one.returned) for one in records.at(60)] == [("node3", True)]


def test_start_is_reported_as_soon_as_an_mds_answers(monkeypatch):
    attempt = Mock(side_effect=[UnavailableError("down"), None, UnavailableError("down")])
    monkeypatch.setattr(api, "_announce", attempt)
    monkeypatch.setattr(api.cancellation, "sleep", lambda _: None)
    api.announce(None, returned=True)
    with pytest.raises(UnavailableError):
        api.announce(None, returned=False)
    assert attempt.call_count == 3


def test_reboot_does_not_change_a_maintenance():
    short = Records()
    short.tell(MAINTENANCE, duration_s=45)
    short.tell(SHUTDOWN, 10)
    assert short.at(45) == []
    records = Records()
    records.tell(MAINTENANCE, duration_s=9000)
    records.tell(SHUTDOWN, 10)
    records.tell(SHUTDOWN, 100, returned=True)
    records.store.run(planned_stops.forget_returned)
    [stop] = records.at(8999)
    assert (stop.kind, stop.returned) == (MAINTENANCE, False)
    assert records.tell(MAINTENANCE, 200, returned=True).until_s == NOW + 200 + REBOOT_S
    records.store.run(planned_stops.forget_returned)
    assert records.at(201) == []


def test_start_without_a_stop_records_nothing():
    records = Records()
    records.tell(SHUTDOWN, returned=True)
    assert records.at(0) == []


def test_site_stays_stopped_when_its_time_is_over():
    records = Records()
    records.tell(SITE, duration_s=60)
    assert records.store.run(lambda txn: planned_stops.of_site(txn, NOW + 10**6)) == SITE
    [stop] = records.at(60)
    assert stop.overdue
    records.tell(SITE, 10**6, returned=True)
    assert records.store.run(lambda txn: planned_stops.of_site(txn, NOW + 10**6)) is None


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"duration_s": 8 * 86_400},
        {"duration_s": 1, "machine": "a\n"},
        {"duration_s": 1, "machine": ""},
    ],
)
def test_invalid_maintenance_is_refused(fields):
    with pytest.raises(ClusterRefusalError):
        Records().tell(MAINTENANCE, **fields)


def test_machine_can_only_report_a_shutdown_or_start_the_site():
    def may(machine, kind, returned=False):
        request = PlannedStop(machine=machine, kind=kind, returned=returned)
        return "chunkserver" in rules.RULES["copygate.ClusterService"]["PlanStop"](request).roles

    assert may("a", SHUTDOWN) and may("a", SHUTDOWN, True) and may("", SITE, True)
    assert not (may("a", MAINTENANCE) or may("a", MAINTENANCE, True) or may("", SITE))


def during(down, machine="node2", leaderless=0, **fields):
    hosts = [f"10.0.0.{machine[-1]}"] if machine else []
    stop = PlannedStop(machine=machine, kind=SHUTDOWN, hosts=hosts, until_s=NOW, **fields)
    counts = CopysetCounts(3, leaderless, 0, degraded=3 - leaderless, changing=0, full=0)
    return replace(survey(down).status, planned=(planned.describe(stop),), copysets=counts)


def test_only_the_planned_machine_raises_no_alert():
    assert faults.find(during([2])) and not faults.by_key(during([2]))
    assert not faults.by_key(during([21]))
    assert [*faults.by_key(during([2, 4]))] == ["machine node4"]
    assert [*faults.by_key(during([2, 41]))] == ["silent 41"]
    assert [*faults.by_key(during([2], returned=True))] == ["machine node2"]


@pytest.mark.parametrize(("lost", "alerts"), [("node2", False), ("node1", True)])
def test_lost_standby_is_expected_only_on_the_planned_machine(lost, alerts):
    paths = [{"gateway": one, "state": "active"} for one in {"node1", "node2"} - {lost}]
    paths.append({"gateway": lost, "state": "down", "problem": "is not running"})
    found = condition.assess(VolumeFacts(volume="/v", luns=[{"volume": "/v", "paths": paths}]))
    status = replace(during([]), volume_conditions=(condition.VolumeCondition("/v", found),))
    assert ("volume: no_standby" in faults.by_key(status)) == alerts


def test_site_without_its_gateways_is_unavailable():
    status = replace(during([], ""), healthy=False, ready=False)
    assert "the cluster is stopped" in [one.what for one in faults.of_cluster(status)]
    assert advice.severity(status) == "unavailable"


def test_stopped_io_and_damage_always_alert():
    assert [*faults.by_key(during([2], leaderless=1))] == ["copysets serve no IO"]
    assert faults.by_key(replace(during([2]), damaged_records=("a",)))
    assert faults.by_key(replace(during([2], ""), damaged_records=("a",)))


def test_stopped_site_alerts_only_when_its_time_is_over():
    disks = [10 * number + disk for number in range(1, 6) for disk in (1, 2)]
    assert not faults.by_key(during(disks, "", leaderless=3))
    late = during(disks, "", leaderless=3, overdue=True)
    assert "copysets serve no IO" in faults.by_key(late)
    assert advice.steps(late) == ["to start the cluster, run: copygate cluster start"]


def test_fault_during_planned_work_counts_once_it_has_outlasted_a_hand_over():
    def alerted(status, at):
        timeline.observe(status, NOW + at)
        return [one.key for one in history.all_faults(timeline.describe(NOW + at), status)]

    timeline, blocked = Timeline({}), during([2], leaderless=1)
    assert alerted(blocked, 0) == alerted(during([2]), 10) == alerted(blocked, 20) == []
    assert alerted(blocked, 20 + CONFIRM_S) == ["copysets serve no IO"]


def test_maintenance_does_not_end_a_fault_that_was_alerted():
    timeline, status = Timeline({}), during([2])
    timeline.observe(replace(status, planned=()), NOW)
    timeline.observe(status, NOW + 10)
    found = history.all_faults(timeline.describe(NOW + 10), status)
    assert "machine node2" in [one.key for one in found if not one.ended]


@pytest.mark.parametrize(
    ("mds", "members", "sender"),
    [("23", "123", 2), ("", "23", 2), ("", "3", 3), ("", "", 1)],
)
def test_exactly_one_server_is_on_duty(monkeypatch, tmp_path, request, *, mds, members, sender):
    servers = [f"127.0.0.{number}" for number in (1, 2, 3)]
    monkeypatch.setattr(site_units, "STOPPED", tmp_path / "stopped")
    for name, numbers, offset in (("MDS_PORT", mds, 1), ("ETCD_PORT", members, 0)):
        holder = socket.socket()  # keeps the port closed on the first server
        request.addfinalizer(holder.close)
        holder.bind((servers[0], 0))
        port = holder.getsockname()[1]
        monkeypatch.setattr(duty, name, port - offset)
        for number in numbers:
            if number == "1":
                holder.listen()
            else:
                request.addfinalizer(socket.create_server((f"127.0.0.{number}", port)).close)

    def on_duty():
        return [one for one in servers if duty.is_on_duty(one, servers)]

    assert on_duty() == [f"127.0.0.{sender}"]
    site_units.STOPPED.touch()
    assert len(on_duty()) == bool(mds)
