# SPDX-License-Identifier: BSD-3-Clause
"""The history that the MDS records, as the daily report shows it."""

import asyncio
from dataclasses import replace

import pytest
import pytest_asyncio
from gateway.proto.timeline_pb2 import GetTimelineRequest

from gateway.base.session import Session
from gateway.errors import CopygateError, NoSpaceError
from gateway.health import faults, health, reachability
from gateway.health.filesystems import FileSystemHealth, StoreProblem
from gateway.mds import recorder, timeline
from gateway.mds.store import Space
from gateway.mds.store.history import TIMELINE
from gateway.mds.timeline import Timeline
from gateway.proto import cluster_pb2 as cl
from gateway.proto import conditions_pb2 as co
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.report import gather, history, wording
from gateway.report.document import as_text
from gateway.report.gather import daily_report, gather_settled

GIB, HOUR, DAY = 1 << 30, 3600, 86_400
START = 1_800_000_000


def observe_on_request(mds):
    mds.server.term.service.recorder._settled_s = 0


@pytest.fixture(autouse=True)
def _no_periodic_observation(monkeypatch):
    monkeypatch.setattr(recorder, "OBSERVE_S", DAY)
    monkeypatch.setattr(recorder, "STALL_S", DAY)
    monkeypatch.setattr(reachability, "probe", lambda *_: reachability.Unreachable())


@pytest_asyncio.fixture
async def cluster(world, mds):
    await mds.client.create_volume("v", GIB)
    observe_on_request(mds)
    return world


async def call(mds, operation=daily_report):
    def run():
        with Session(mds.server.address, mds.server.grpc_address, "alice") as session:
            return operation(session)

    return await asyncio.to_thread(run)


async def after(mds, cluster, seconds, without=()):
    mds.clock.move(seconds)
    await cluster.beat(2, without)
    return await call(mds)


async def export(mds):
    record = iscsi_pb2.ExportRecord(iqn="iqn.2026-11.io.copygate:v")
    record.luns.add(lun=1, volume="/v")
    record.gateways.add(gateway="g1", group=1, portals=["127.0.0.1:1"])
    await mds.client.change_export(record, 0)


async def test_fault_agrees_with_the_status_and_stays_one_while_reworded(cluster, mds):
    assert (await call(mds)).faults == ()
    wordings = set()
    for seconds in (10, 50, 1800):
        report = await after(mds, cluster, seconds, without=[3])
        status = await call(mds, health.status)
        assert sorted(f.what for f in report.faults if not f.ended) == sorted(status.faults)
        [fault] = [f for f in report.faults if "chunkserver 3" in f.what and " is " in f.what]
        wordings.add(fault.what)
    assert len(wordings) == 2
    report = await after(mds, cluster, 10)
    [ended] = [f for f in report.faults if f.key == fault.key]
    assert ended.began == fault.began
    assert ended.duration_s == (ended.ended - ended.began).total_seconds() >= 1860


async def test_restart_is_a_gap_and_ends_no_fault_of_an_unchecked_volume(cluster, mds):
    await export(mds)
    before = await call(mds)
    mds.clock.move(HOUR)
    await mds.restart()
    assert (await call(mds)).gaps[-1].began == before.ended
    observe_on_request(mds)
    report = await call(mds)
    assert report.backups is None
    assert (report.gaps[-1].began, report.gaps[-1].ended) == (before.ended, report.ended)
    [fault] = [f for f in report.faults if "not served" in f.what]
    assert (fault.began, fault.ended) == (before.faults[0].began, None)


async def test_new_leader_ends_no_fault_and_gives_the_mail_none(cluster, mds, monkeypatch):
    before = {f.key for f in (await after(mds, cluster, 10, without=[3])).faults}
    await mds.restart()
    assert before <= {f.key for f in (await call(mds)).faults if not f.ended}
    monkeypatch.setattr(gather, "SETTLE_S", 0.1)
    with pytest.raises(CopygateError, match="restarting"):
        await call(mds, gather_settled)


async def test_stall_is_a_gap_and_no_fault_of_the_chunkservers(cluster, mds):
    before = await call(mds)
    mds.clock.move(30)
    mds.server.term.service.recorder._awake_s -= 2 * DAY
    await call(mds)
    observe_on_request(mds)
    report = await after(mds, cluster, 10)
    assert report.faults == ()
    assert (report.gaps[-1].began, report.gaps[-1].ended) == (before.ended, report.ended)


async def test_fault_of_a_chunkserver_lasts_when_its_whole_machine_fails(cluster, mds):
    await after(mds, cluster, 10, without=[3])
    status = await call(mds, health.status)
    servers = [replace(one, online=False, server="m") for one in status.chunkservers]
    dark = replace(status, chunkservers=tuple(servers))
    found = history.all_faults(await mds.client.call(GetTimelineRequest()), dark)
    assert {"silent 3", "machine m"} <= {fault.key for fault in found if not fault.ended}


async def test_recording_writes_once_a_minute_and_leaves_backups_current(cluster, mds):
    commits, store = [], mds.server.store
    store.follow(Space.CLUSTER, commits.append)
    await mds.client.call(GetTimelineRequest())
    for _ in range(12):
        mds.clock.move(10)
        await cluster.beat(2)
        mark = store.history.last.revision
        await mds.client.call(GetTimelineRequest())
        assert store.history.last.revision == mark
    assert [len(keys) for keys in commits if min(keys).startswith(TIMELINE)] == [2, 2, 2]


async def test_full_store_loses_no_record(cluster, mds, monkeypatch):
    def full(*_, **__):
        raise NoSpaceError("full")

    with monkeypatch.context() as patch:
        patch.setattr(recorder.Recorder, "_write", full)
        found = (await after(mds, cluster, 10, without=[3])).faults
    await after(mds, cluster, 10)
    await mds.restart()
    assert {f.began for f in (await call(mds)).faults if f.ended} == {found[0].began}


async def test_damaged_record_is_reported_as_omitted_and_removed(cluster, mds):
    key = TIMELINE + b"f" + bytes(8)
    await call(mds)
    await mds.server.store.run(lambda txn: txn._raw.put(Space.CLUSTER, key, b"nonsense"))
    await mds.restart()
    observe_on_request(mds)
    assert (await call(mds)).faults_omitted
    assert (await call(mds, health.status)).damaged_records == ()


async def test_load_is_counted_once_and_late_backup_is_listed(cluster, mds):
    await mds.client.call(
        co.RecordJobRequest(fileName="v", kind="backup", target="/b", max_age_s=1)
    )
    activity = mds.server.term.service.context.activity
    mds.clock.move(1)
    for age_s in (10, 20):
        mds.clock.move(10)
        io = ns.IoCounters(opening=1, ageUs=age_s * 10**6, reads=100 * age_s, readNs=age_s * 10**8)
        activity.note(ns.WatchFileRequest(fileName="/v", counters=io), mds.clock.now_ms() * 1000)
        await call(mds)
    report = await after(mds, cluster, 20)
    load = report.load
    assert load.read_iops * load.measured_s == pytest.approx(2000, abs=1)
    assert (load.peak_iops, load.read_latency_us) == (100, 1000)
    assert (report.backups.late, len(report.backups.problems)) == (1, 1)
    assert as_text(wording.daily(report)).count("the backup of /v") == 1


@pytest_asyncio.fixture
async def healthy(cluster, mds):
    return health.describe(await mds.client.call(cl.ClusterStatusRequest(conditions=True)), "", {})


def with_faults(status, *names):
    return replace(status, damaged_records=tuple(map(str, names)))


async def test_fault_of_a_mount_keeps_its_key_as_it_ages(healthy):
    def keys(duration_s):
        problem = StoreProblem("m1", "timed out", None, duration_s)
        system = FileSystemHealth("fs", 1, (problem,), (), 0, 0, 0, 0)
        return [*faults.by_key(replace(healthy, file_systems=(system,)))]

    assert keys(90) == keys(180) != []


async def test_flapping_fault_is_one_record_with_its_total_duration(healthy):
    made = Timeline({})
    for step in range(1000):
        made.observe(healthy if step % 2 else with_faults(healthy, "a"), START + 10 * step)
    [fault] = history.all_faults(made.describe(START + 10_000), healthy)
    assert (fault.occurrences, fault.duration_s) == (500, 5000)


async def test_history_is_bounded_and_says_what_it_omits(healthy):
    made, many = Timeline({}), with_faults(healthy, *range(1000))
    made.observe(many, START)
    found = made.describe(START)
    assert (len(found.faults), found.coverage.omitted_s) == (timeline.ONGOING_MAX, START)
    assert len(history.all_faults(found, many)) == 1000
    for hour in range(1, 300):
        made.observe(with_faults(healthy, f"a{hour}", f"b{hour}"), now_s := START + hour * HOUR)
    assert len(made.records()) == 1 + timeline.FAULTS_MAX + timeline.HOURS_MAX
    assert len(made.coverage.gaps) == timeline.GAPS_MAX
    assert made.coverage.first_s == now_s - timeline.GAPS_MAX * HOUR
    assert made.coverage.omitted_s > START
    assert Timeline(made.records()).describe(now_s) == made.describe(now_s)


async def test_clock_jumps_keep_the_history_and_leave_nothing_in_the_future(healthy):
    made, faulty = Timeline({}), with_faults(healthy, "a")
    made.observe(faulty, START)
    made.observe(healthy, START + 400 * DAY)
    [gap] = history.gaps(made.describe(START + 400 * DAY))
    assert (gap.ended - gap.began).days == 1
    made.observe(healthy, START + 20)
    found = made.describe(START + 20)
    assert [fault.duration_s for fault in history.all_faults(found, healthy)] == [20]
    assert [*history.gaps(found)][-1].ended == history.moment(START + 20)
    assert history.capacity(found, healthy.pools[0]).growth_period_s == 20


async def test_days_left_follow_the_growth_of_the_week(healthy):
    made = Timeline({})

    def grow(hour, used, state="healthy"):
        pool = replace(healthy.pools[0], used=used, free=2400 * GIB, state=state)
        made.observe(replace(healthy, pools=(pool,)), START + hour * HOUR)
        return history.capacity(made.describe(START + hour * HOUR), pool)

    assert grow(0, 0, "unavailable").growth is None
    found = [grow(hour, (500 + hour) * GIB) for hour in range(1, 200)]
    assert (found[11].days_left, found[12].days_left, found[-1].days_left) == (None, 100, 100)
    assert (found[-1].growth, found[-1].growth_period_s) == (24 * GIB, DAY)
    shrunk = grow(200, GIB)
    assert (shrunk.growth < 0, shrunk.days_left) == (True, None)


async def test_observed_day_has_no_gap(healthy):
    made = Timeline({})
    for now_s in range(START, START + DAY + 1, 60):
        made.observe(healthy, now_s)
    assert [*history.gaps(made.describe(now_s))] == []
