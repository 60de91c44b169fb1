# SPDX-License-Identifier: BSD-3-Clause
"""The condition of a volume, as lists, the status and the metrics show it."""

import asyncio
import os
import random
from collections import Counter

import pytest
import pytest_asyncio
from gateway.proto.export_pb2 import GatewayReport
from prometheus_client.parser import text_string_to_metric_families
from support.gated import Gated
from support.tools import copygate

from gateway.api import problems
from gateway.api.exports import Exports
from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import (
    AccessError,
    InvalidArgumentError,
    NotFoundError,
    StorageError,
    UnavailableError,
)
from gateway.health import health, paths, reachability, restores
from gateway.health.condition import PROBLEMS
from gateway.mds import conditions
from gateway.mds.store import Space, put_record, u64
from gateway.mds.volumes import jobs, parents, provisioned, snapshots, tree, watchlist
from gateway.proto import cluster_pb2 as cl
from gateway.proto import conditions_pb2 as co
from gateway.proto import iscsi_pb2
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.volumes import searching
from gateway.volumes.jobs import JobLog

GIB, HOUR = 1 << 30, 3600
IQN = "iqn.2026-11.io.copygate:v"


@pytest_asyncio.fixture
async def cluster(world, mds, monkeypatch):
    """A healthy cluster with the volume /v."""
    monkeypatch.setattr(reachability, "probe", lambda *_: reachability.Unreachable())
    await mds.client.create_volume("v", GIB)
    return world


async def call(mds, operation):
    def run():
        with Session(mds.server.address, mds.server.grpc_address, "alice") as session:
            session.client._now_us = mds.clock.now_us
            return operation(session)

    return await asyncio.to_thread(run)


def check_filter(session):
    search = Volumes(session).search
    everything, _ = search(limit=1000)
    for level in searching.LEVELS:
        expected = [one for one in everything if one.condition.level == level]
        assert search(limit=1000, level=level) == (expected, len(expected))


async def look(mds):
    """The status and the listed conditions, after checking that all views agree."""
    status, report, listed = await call(
        mds, lambda s: (health.status(s), problems.check(s), Volumes(s).list())
    )
    await call(mds, check_filter)
    found = {e.path: e.condition for e in listed if e.type == "volume"}
    codes = Counter(code for one in found.values() for code in {p.code for p in one.problems})
    page = {m.name: m.samples for m in text_string_to_metric_families(await mds.server._describe())}
    counted = {s.labels["problem"]: s.value for s in page["copygate_mds_volume_problems"]}
    assert counted == status.volume_problems == {code: codes[code] for code in PROBLEMS}
    assert report.healthy == status.healthy == page["copygate_mds_healthy"][0].value
    assert status.healthy == (not status.faults) == (not status.next)
    assert status.ready == page["copygate_mds_ready"][0].value
    for one in status.volume_conditions:
        assert one.condition.summary == found[one.volume].summary
    return status, found


async def summary(mds):
    status, found = await look(mds)
    assert status.ready
    assert status.healthy == (found["/v"].level != "fault")
    assert ("/v" in str(status.faults + status.warnings)) == bool(found["/v"].problems)
    return found["/v"].summary


async def wait(mds, cluster, seconds):
    mds.clock.move(seconds)
    await cluster.beat(2)


async def export(mds, *gateways):
    record = iscsi_pb2.ExportRecord(iqn=IQN, luns=[iscsi_pb2.ExportLun(lun=1, volume="/v")])
    for group, name in enumerate(gateways, 1):
        record.gateways.add(gateway=name, group=group, portals=["127.0.0.1:1", "127.0.0.1:2"])
    await mds.client.change_export(record, 0)


async def report(mds, gateway, state, *, stopped=False, **target):
    said = GatewayReport(gateway=gateway, stopped=stopped, installation={"knows_grants": True})
    luns = [GatewayReport.Lun(lun=1, state=state)] if state else []
    said.targets.add(**{"iqn": IQN, "serving": True, "open_portals": 2, "luns": luns} | target)
    await mds.client.list_exports(None, report=said)


async def record(mds, name="v", **fields):
    fields = {"kind": "backup", "target": "/backups", "max_age_s": HOUR} | fields
    return await mds.client.call(co.RecordJobRequest(fileName=name, **fields))


async def test_export_is_a_fault_unless_a_gateway_is_active(cluster, mds, monkeypatch):
    assert await summary(mds) == "ok"
    await export(mds, "g1", "g2")
    assert await summary(mds) == "not served"
    await report(mds, "g2", "standby")
    assert await summary(mds) == "not served"
    await report(mds, "g1", "active")
    assert await summary(mds) == "ok"
    await report(mds, "g2", "standby", stopped=True)
    assert await summary(mds) == "no standby"
    monkeypatch.setattr(paths, "SILENCE_S", -1)
    assert await summary(mds) == "not served"


@pytest.mark.parametrize(
    ("state", "target", "expected"),
    [
        ("active", {"serving": False, "reason": "LUN 2 cannot be served"}, "ok"),
        ("active", {"serving": False, "reason": "in use", "open_portals": 1}, "path lost"),
        ("active", {"serving": False, "reason": "in use", "open_portals": 0}, "not served"),
        ("unavailable", {"serving": False, "reason": "LUN 1 cannot be served"}, "not served"),
        (None, {"serving": False, "reason": "tgtd does not respond"}, "not served"),
        ("active", {"iqn": IQN + "2"}, "not served"),
    ],
)
async def test_report_of_the_only_gateway_decides(cluster, mds, state, target, expected):
    await export(mds, "g1")
    await report(mds, "g1", state, **target)
    assert await summary(mds) == expected


async def test_host_without_a_session_at_the_active_gateway_is_a_fault(cluster, mds):
    def logins(hosts, age_s=paths.LOGIN_S, departed=""):
        sessions = [{"initiator": host, "address": "::1", "age_s": age_s} for host in hosts]
        return {"sessions": sessions, "departed": list(departed)}

    await export(mds, "g1", "g2")
    for at_active, at_standby, expected in (
        (logins(""), logins("a"), "not served"),
        (logins("a"), logins("a"), "ok"),
        (logins("a"), logins("ab"), "not served"),
        (logins("a"), logins("ab", age_s=0), "ok"),
        (logins("", departed="a"), logins("a"), "ok"),
        (None, logins("a"), "ok"),
    ):
        await report(mds, "g1", "active", logins=at_active)
        await report(mds, "g2", "standby", logins=at_standby)
        assert await summary(mds) == expected


async def test_filter_tells_volumes_of_one_pool_apart(cluster, mds):
    for name in ("a", "late", "z"):
        await mds.client.create_volume(name, GIB)
    await export(mds, "g1")
    await record(mds, "late")
    await wait(mds, cluster, 2 * HOUR)
    _, found = await look(mds)
    assert [one.level for one in found.values()] == ["ok", "warning", "fault", "ok"]


async def test_filter_is_refused_before_all_volumes_are_read(cluster, mds, monkeypatch):
    monkeypatch.setattr(watchlist, "STEP", 1)
    monkeypatch.setattr(conditions, "LOAD_S", 0)
    with pytest.raises(UnavailableError, match="still reading"):
        await call(mds, lambda session: Volumes(session).search(level="fault"))


async def test_hint_does_not_blame_a_gateway_that_reports_an_error(cluster, mds):
    async def hint():
        status, _ = await look(mds)
        return status.next[0]

    await export(mds, "g1")
    assert "gateways" in await hint()
    await report(mds, "g1", "unavailable", serving=False, reason="a capability is missing")
    assert "reported error" in await hint()


async def test_killed_gateway_is_not_active_beside_its_successor(cluster, mds):
    await export(mds, "g1", "g2")
    await report(mds, "g1", "active")
    await report(mds, "g2", "active")
    state = iscsi_pb2.LunState(active_gateway="g2").SerializeToString()
    shared = st.SharedStateRecord(revision=1, state=state, token=0, owner_epoch=0)
    key = u64((await mds.client.info("v")).id)
    await mds.server.store.run(lambda txn: put_record(txn, Space.SHARED_STATES, key, shared))
    assert await summary(mds) == "no standby"
    listed = await call(mds, lambda s: Exports(s, mds.config.store.parent).list())
    assert [g.luns[0].state for g in listed.exports[0].gateways] == ["fenced", "active"]
    await report(mds, "g1", "standby")
    assert await summary(mds) == "ok"
    await report(mds, "g2", "active", stopped=True)
    assert await summary(mds) == "not served"


async def begin_rollback(mds):
    opened = await mds.call(ns.OpenFileRequest(fileName="/v"), ns.OpenFileResponse)
    session = opened.protoSession.sessionID
    take = ns.IncreaseFileEpochRequest(fileName="/v", sessionID=session)
    epoch = (await mds.call(take, ns.IncreaseFileEpochResponse)).fileInfo.epoch
    mark = cl.MarkRollbackRequest(
        fileName="/v", epoch=epoch, source="/v@s", incomplete=True, take_over=True
    )
    await mds.client.call(mark)


async def test_rewrite_is_a_fault_only_without_its_writer(cluster, mds):
    await look(mds)
    await begin_rollback(mds)
    assert await summary(mds) == "being rewritten"
    await wait(mds, cluster, 60)
    assert await summary(mds) == "interrupted rewrite"
    assert "volume accept /v" in (await look(mds))[0].next[0]
    await mds.restart()
    await wait(mds, cluster, 60)
    assert await summary(mds) == "interrupted rewrite"
    await mds.client.delete("v")
    assert (await look(mds))[0].healthy
    await mds.client.recover("v")
    assert not (await look(mds))[1]["/v"].consistent


async def test_status_is_not_healthy_before_all_volumes_are_read(cluster, mds, monkeypatch):
    monkeypatch.setattr(watchlist, "STEP", 1)
    monkeypatch.setattr(conditions, "LOAD_S", 0)
    statuses = [await call(mds, health.status) for _ in range(5)]
    assert all(status.ready for status in statuses)
    assert (statuses[0].healthy, statuses[-1].healthy) == (False, True)
    await mds.restart()
    assert "copygate_mds_volume_problems{" not in await mds.server._describe()


async def test_repeated_status_does_not_read_the_volumes_again(mds, monkeypatch):
    """Only its volumes show whether a pool without chunkservers is in use."""

    async def is_unused():
        return (await mds.client.status()).pools[0].unused

    assert await is_unused()
    await mds.client.create_volume("v", GIB)
    assert not await is_unused()
    with monkeypatch.context() as patch:
        patch.delattr(provisioned, "count_some")
        assert not await is_unused()
    await mds.client.delete("v")
    assert await is_unused()
    await mds.client.recover("v")
    assert not await is_unused()


async def test_redundancy_is_that_of_the_pool(cluster, mds):
    assert (await look(mds))[1]["/v"].redundancy == "full"
    for silent, expected in (([3], "reduced"), ([2, 3], "unavailable")):
        mds.clock.move(3)
        await cluster.beat(without=silent)
        status, found = await look(mds)
        assert (status.ready, found["/v"].redundancy) == (False, expected)


async def add_pool(cluster, mds, name, numbers):
    pools = [cl.Topology.Pool(name=name, replicas=len(numbers))]
    await mds.client.apply_topology(cl.Topology(pools=pools))
    for number in numbers:
        await cluster.add(number, pool=name)
    await cluster.beat(3)


async def clone(mds, parent, name, pool):
    await mds.client.create_snapshot(f"{parent}@s")
    return await mds.client.clone(f"{parent}@s", name, pool=pool)


async def test_clone_is_no_better_than_any_ancestor_until_it_is_flattened(cluster, mds):
    await add_pool(cluster, mds, "fast", [4, 5, 6])
    await clone(mds, "v", "child", "fast")
    last = await clone(mds, "child", "last", "fast")
    for silent, redundancy, words in (
        ([], "full", "ok"),
        ([3], "reduced", "parent's pool default degraded"),
        ([2, 3], "unavailable", "parent's pool default unavailable"),
    ):
        mds.clock.move(3)
        await cluster.beat(without=silent)
        found = (await look(mds))[1]["/last"]
        assert (found.redundancy, found.summary) == (redundancy, words)
    assert found.level == "fault"
    await mds.client.detach_clone("last", last.id)
    assert (await look(mds))[1]["/last"].redundancy == "full"


async def test_clone_of_a_single_replica_or_of_a_lost_parent_is_not_redundant(cluster, mds):
    await add_pool(cluster, mds, "single", [4])
    await mds.client.create_volume("base", GIB, pool="single")
    child = await clone(mds, "base", "child", "default")
    assert (await look(mds))[1]["/child"].redundancy == "none"
    await mds.server.store.run(lambda txn: parents.unlink(txn, (child.id, 0)))
    found = (await look(mds))[1]["/child"]
    assert (found.level, found.redundancy) == ("fault", "unavailable")


async def test_moving_volume_has_all_its_data_in_the_old_pool(cluster, mds):
    await add_pool(cluster, mds, "fast", [4, 5, 6])
    copy = (await mds.client.move_step("BeginMove", "v", pool="fast")).copy_path
    mds.clock.move(3)
    await cluster.beat(without=[3, 5, 6])
    found = (await look(mds))[1]
    assert (found["/v"].redundancy, found[copy].redundancy) == ("reduced", "unavailable")


async def test_volume_is_not_ok_while_its_pool_has_bad_blocks_or_is_full(cluster, mds):
    scrub = cl.ScrubReport(**{f.name: 0 for f in cl.ScrubReport.DESCRIPTOR.fields[:12]})
    scrub.bad_blocks = 1
    await cluster.servers[0].beat(mds.client, scrub=scrub)
    found = (await look(mds))[1]["/v"]
    assert (found.summary, found.redundancy) == ("pool degraded", "reduced")
    full = cl.SpaceReport(shortage=cl.SpaceReport.SPACE, nearly_full=True, room_bytes=0)
    full.free_inodes = full.total_inodes = 0
    for server in cluster.servers:
        await server.beat(mds.client, space=full)
    found = (await look(mds))[1]["/v"]
    assert (found.summary, found.level) == ("pool full", "fault")


async def open_as(mds, pid):
    process = ns.ClientProcess(host=os.uname().nodename, pid=pid)
    request = ns.OpenFileRequest(fileName="/v", clones=True, process=process)
    assert (await mds.call(request, ns.OpenFileResponse)).statusCode == ns.kOK


async def test_lazy_restore_is_a_fault_without_its_process(cluster, mds, monkeypatch):
    monkeypatch.setattr(restores, "_is_running", lambda *_: True)  # as on another machine
    await mds.client.delete("v")
    await mds.client.restore_volume("v", GIB, "backup 17", "127.0.0.1", 1)
    await open_as(mds, os.getpid())
    assert await summary(mds) == "unfinished lazy restore"
    assert (await look(mds))[1]["/v"].redundancy == "none"
    await wait(mds, cluster, 60)
    await open_as(mds, os.getpid() + 1)  # another reader
    assert await summary(mds) == "interrupted restore"
    status, found = await look(mds)
    assert found["/v"].redundancy == "unavailable"
    assert "/v" not in str(status.warnings)
    assert [one.backup for one in status.waiting_restores] == ["17"]
    assert "17 /v --lazy" in status.next[0]


@pytest.mark.parametrize("operation", ["import", "replication", "restore"])
async def test_unfinished_volume_is_a_warning_without_its_process(cluster, mds, operation):
    await mds.client.delete("v")
    if operation == "restore":
        await mds.client.restore_volume("v", GIB, "backup 1", "127.0.0.1", 1, unfinished=operation)
    else:
        await mds.client.create_volume("v", GIB, unfinished=operation)
    await open_as(mds, os.getpid())
    assert not any((await look(mds))[0].volume_problems.values())
    await wait(mds, cluster, 60)
    assert await summary(mds) == "unfinished and idle"
    status, _ = await look(mds)
    assert (status.healthy, sum("/v" in text for text in status.warnings)) == (True, 1)


async def test_snapshot_of_a_held_volume_is_a_fault_too(cluster, mds):
    def hold(txn):
        info = tree.find(txn, "/v", None).info
        info.held.append("size")
        tree.put(txn, info)

    await mds.client.create_snapshot("v@s")
    await mds.server.store.run(hold)
    found = (await call(mds, lambda s: Volumes(s).conditions("v@s")))["/v@s"]
    assert (found.level, found.summary) == ("fault", "held")
    assert "volume accept /v " in found.problems[0].hint


async def test_fresh_replica_that_is_unavailable_or_suspect_fails_max_age(cluster, mds):
    async def check(status):
        where = ("--mds", mds.server.address, "--mds-grpc", mds.server.grpc_address)
        words = (*where, "--owner", "alice", "replicas", "--max-age", "520w")
        return (await asyncio.to_thread(copygate, *words, status=status)).stdout

    await mds.client.create_folder("replicas")
    await mds.client.create_volume("replicas/v", GIB)
    await mds.client.create_snapshot("replicas/v@replica-0123abcd-20260101T000000Z-abcdef")
    await check(0)
    mds.clock.move(3)
    await cluster.beat(without=[2, 3])
    assert "pool unavailable" in await check(1)
    await cluster.beat()
    await check(0)
    await mds.server.store.run(snapshots.suspect_all)
    assert "suspect" in await check(1)


async def test_scoped_status_finds_its_volume_among_many_late_ones(cluster, mds):
    await mds.client.create_volume("own", GIB)
    await mds.client.create_folder("dir")
    late = co.JobRecords(jobs=[co.JobRecord(kind="backup", target="/b", max_age_s=1, since_s=1)])

    def add_late_volumes(txn):
        info = tree.find(txn, "/v", None).info
        for info.id in range(1000, 3100):
            info.fileName = f"other{info.id}"
            tree.put(txn, info)
            put_record(txn, Space.JOBS, u64(info.id), late)

    async def found(scope):
        report = await mds.client.call(cl.ClusterStatusRequest(conditions=True, scope=[scope]))
        return [facts.volume for facts in report.conditions.volumes], report.conditions.unlisted

    await mds.server.store.run(add_late_volumes)
    assert await found("/own") == ([], {})
    await record(mds, "own", error="full")
    assert await found("/own") == (["/own"], {})
    await mds.client.rename("own", "dir/new")
    assert (await found("/own"), await found("/dir")) == (([], {}), (["/dir/new"], {}))
    assert (await found("/"))[1] == {
        "backup_late": 2100 - conditions.JOBS_LISTED,
        "backup_failed": 1,
    }


async def test_job_is_late_or_failed_until_it_succeeds_or_is_forgotten(cluster, mds):
    await record(mds)
    assert (await look(mds))[1]["/v"].jobs[0].state == "pending"
    await wait(mds, cluster, HOUR + 2)
    await record(mds)  # a run that is killed has only announced itself
    assert await summary(mds) == "backup late"
    await record(mds, error="disk\nfull")
    await record(mds, kind="replica", target="b:1", took_s=2 * HOUR)
    assert await summary(mds) == "backup failed, replica late"
    await record(mds, took_s=5)
    assert await summary(mds) == "replica late"
    forgotten = await call(mds, lambda s: Volumes(s).forget_jobs(target="b:1"))
    assert [(job.volume, job.kind) for job in forgotten] == [("/v", "replica")]
    assert await summary(mds) == "ok"
    mds.clock.set_back(HOUR)
    assert await summary(mds) == "backup late"


async def test_job_of_a_volume_that_is_gone_is_no_warning(cluster, mds):
    job = co.JobRecord(kind="backup", target="/b", max_age_s=HOUR, since_s=1)
    left = co.JobRecords(jobs=[job])
    await mds.server.store.run(lambda txn: put_record(txn, Space.JOBS, u64(999), left))
    assert await summary(mds) == "ok"


async def test_invalid_job_changes_nothing(cluster, mds):
    for fields in ({"kind": "scrub"}, {"target": ""}, {"target": "a\x1b"}, {"target": "a" * 2000}):
        with pytest.raises(InvalidArgumentError):
            await record(mds, **fields)
    with pytest.raises(NotFoundError):
        await record(mds, uuid=bytes(16), took_s=0)
    await record(mds, max_age_s=None, took_s=0)  # a run without a schedule
    assert not (await look(mds))[1]["/v"].jobs
    for number in range(jobs.JOBS_MAX):
        await record(mds, target=f"/{number}")
    with pytest.raises(InvalidArgumentError, match="limit"):
        await record(mds)
    with pytest.raises(NotFoundError):
        await call(mds, lambda s: Volumes(s).forget_jobs("v", "absent"))
    assert len((await look(mds))[1]["/v"].jobs) == jobs.JOBS_MAX


@pytest.mark.parametrize("error", [StorageError("full"), AccessError("denied")])
async def test_job_succeeds_although_its_result_is_not_recorded(cluster, mds, monkeypatch, error):
    def refuse(*_, **__):
        raise error

    def run(session):
        notices = []
        monkeypatch.setattr(session, "_call", refuse)
        with JobLog(session, "backup", "/b", HOUR, notices.append).attempt(["/v", "/w"]):
            notices.append("done")
        return notices

    assert [text[:7] for text in await call(mds, run)] == ["warning", "done"]


async def test_counts_match_the_list_after_any_operation(cluster, mds, monkeypatch):
    """The status counts in memory; the list reads the records."""
    monkeypatch.setattr(conditions, "JOBS_LISTED", 2)
    pick, client, seen = random.Random(1), mds.client, set()
    operations = [
        lambda name: client.create_volume(name, GIB),
        lambda name: record(mds, name, took_s=2 * HOUR),
        lambda name: record(mds, name, took_s=0, max_age_s=pick.choice([HOUR, 3 * HOUR])),
        lambda name: record(mds, name, kind="replica"),
        lambda name: record(mds, name, error="no space"),
        lambda name: client.call(co.ForgetJobsRequest(fileName=name)),
        client.delete,
        client.recover,
        lambda name: client.rename(name, pick.choice("abcde")),
        lambda _: wait(mds, cluster, 0.7 * HOUR),
    ]
    for name in "abcd":
        await client.create_volume(name, GIB)
    for step in range(150):
        await asyncio.gather(pick.choice(operations)(pick.choice("abcde")), return_exceptions=True)
        if step % 5 == 0:
            seen |= {code for code, n in (await look(mds))[0].volume_problems.items() if n}
    assert seen == {"backup_late", "backup_failed", "replica_late"}


async def test_scoped_user_sees_and_records_only_its_volumes(mds, tmp_path, tmp_path_factory):
    async with Gated(mds, tmp_path, tmp_path_factory.mktemp("s") / "g") as gated:
        await gated.initialise()
        await gated.user("mds", "mds")
        await gated.restart()
        job = {"kind": "backup", "target": "/b", "max_age_s": HOUR, "error": "full"}
        for name in [*(f"/own{n}" for n in range(conditions.JOBS_LISTED + 1)), "/own"]:
            await gated.local.create_volume(name, GIB)
            await gated.local.call(co.RecordJobRequest(fileName=name, **job))
        carol = gated.caller(await gated.user("carol", "client", write=("/own",)))
        found = (await carol.call("Status", "grpc", conditions=True, scope=["/"])).conditions
        assert ([facts.volume for facts in found.volumes], dict(found.unlisted)) == (["/own"], {})
        assert "no access" in await carol.refusal("GetConditions", "grpc", paths=["/own", "/own1"])
        assert not await carol.refusal("RecordJob", "grpc", fileName="/own", **job)
        nobody = gated.caller(await gated.user("dave", "client"))
        assert not (await nobody.call("Status", "grpc", conditions=True)).conditions.volumes
