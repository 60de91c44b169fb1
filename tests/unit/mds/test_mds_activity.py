# SPDX-License-Identifier: BSD-3-Clause
"""The MDS turns cumulative IO counters into steps."""

import pytest

from gateway.mds.volumes import activity
from gateway.proto import nameserver2_pb2 as ns

S = 1_000_000


@pytest.fixture
def log():
    return activity.ActivityLog(0, 0)


def note(log, at, age, reads, opening=1):
    counters = ns.IoCounters(opening=opening, ageUs=age * S, reads=reads)
    log.note(ns.WatchFileRequest(fileName="/a", counters=counters), at * S)


def iops(log, at):
    return [round(step.reads / 5) for step in log.report(at * S, at * S).steps]


def test_steady_load_is_flat_with_late_repeated_and_reordered_reports(log):
    for at, age in ((3, 3), (7, 7), (8, 7), (19, 12), (19, 18), (20, 17), (25, 25)):
        note(log, at, age, 100 * age)
    assert iops(log, 36) == [100] * 5 + [0]
    assert log.report(36 * S, 1036 * S).end_s == 1030


def test_io_from_before_the_start_is_not_counted(log):
    note(log, 5, 60, 10**9)
    note(log, 10, 65, 10**9 + 500)
    assert iops(log, 16) == [0, 100]


def test_openings_add_up_and_a_forgotten_one_does_not_count_twice(log, monkeypatch):
    monkeypatch.setattr(activity, "OPENINGS_MAX", 2)
    for opening in (1, 2, 3, 1):
        note(log, 5, 5, 500, opening)
    assert iops(log, 11) == [300]


def test_only_ten_minutes_are_kept(log):
    note(log, 1, 1, 1, opening=2)
    for at in range(5, 2001, 5):
        note(log, at, at, 100 * at)
    assert iops(log, 2001) == [100] * 120
    assert len(log._steps) < 125
    assert len(log._openings) == 1


def test_transport_of_a_session_is_its_last_report_bounded_and_printable(log):
    def report(opening, transport):
        counters = ns.IoCounters(opening=opening, ageUs=S, transport=transport)
        log.note(ns.WatchFileRequest(fileName="/a", sessionID="s", counters=counters), S)
        return log.transports()["s"]

    told = ns.Transport(rdma=1, tcp=2, reason="mtu", detail="\x1b[2J" + "x" * 1000)
    assert report(1, told) == ns.Transport(rdma=1, tcp=2, reason="mtu", detail="[2J" + "x" * 123)
    assert report(2, None) is None  # a successor with RDMA off has taken the session over


def load(log, at):
    return {one.volume: round(one.per_second.reads) for one in log.load(at * S).volumes}


def test_load_of_a_volume_adds_its_clients_and_ends_when_they_fall_silent(log):
    for at in (5, 10):
        note(log, at, at, 100 * at)
        note(log, at, at, 20 * at, opening=2)
    assert load(log, 14) == {"/a": 120}
    note(log, 15, 15, 1000)
    assert load(log, 16) == {"/a": 20}
    assert load(log, 26) == {"/a": 0}
    assert load(log, 31) == {}


def test_brief_openings_count_with_their_totals_and_not_with_their_rates(log):
    for at in range(1, 21):
        counters = ns.IoCounters(opening=at, ageUs=S // 100, reads=50)
        log.note(ns.CloseFileRequest(fileName="/a\x1b", counters=counters), at * S)
    assert load(log, 20) == {"/a": 50}
