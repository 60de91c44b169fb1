# SPDX-License-Identifier: BSD-3-Clause
"""The way of a mount's report: from its renewal through the service and the MDS to the status."""

import re
from types import SimpleNamespace

import pytest
from gateway.proto.daemons_pb2 import EtcdSpace, FileServiceReport
from support.fs_records import Records
from support.tools import ROOT

from gateway.fs.service import health as gathered
from gateway.fs.service import metrics, systems
from gateway.fs.service.sessions import Sessions
from gateway.health import health
from gateway.mds.doors.grpc_server import MESSAGE_MAX
from gateway.mds.security.scope import narrow_status
from gateway.mds.store.sqlite import SqliteStore
from gateway.mds.volumes.file_services import FileServices
from gateway.proto import cluster_pb2 as cl
from gateway.proto import fs_pb2 as pb

LEADER = pb.Registration(addresses=["a:1"], mark=b"mark")
DENIED = {"problem": {"cause": "AccessDenied", "hint": "check the key", "duration_s": 70}}


class Service:
    def __init__(self, store):
        self.store, self.sessions = store, Sessions(store, 120)

    async def mount(self, number, told, name="a", **settings):
        await self.sessions.open(name, pb.Session(id=number, client=f"h:/{number}", **settings))
        await self.renew(number, told)

    async def renew(self, number, told):
        await self.sessions.renew(self.sessions.mounts[number], pb.Renew(health=told))

    async def fail_over(self):
        self.sessions = Sessions(self.store, 120)
        await self.sessions.load()

    async def descriptions(self):
        found = [pb.Description(file_system=s) for s in await self.store.run(systems.everything)]
        gathered.add(found, self.sessions.mounts.values())
        return found

    async def status(self, scope=None):
        return status_of(scope, health=gathered.summary(await self.descriptions()))


def status_of(scope=None, **fields):
    services = FileServices(lambda: 0)
    if fields:
        services.note(FileServiceReport(address="a:1", data="/secret", leads=True, **fields))
    report = cl.ClusterStatusResponse(
        file_services=services.describe({"default": LEADER}), serves_links=True
    )
    if scope is not None:
        narrow_status([SimpleNamespace(path=scope, write=False)], report)
    return health.describe(report, "", {})


@pytest.fixture
async def service(tmp_path):
    store = await SqliteStore.open(tmp_path / "store")
    await store.run(lambda txn: [Records(txn, name) for name in "ab"])
    made = Service(store)
    for name in "ab":  # ends the sessions of Records
        await made.mount(1, {}, name)
        await made.sessions.end(1)
    yield made
    await store.close()


async def test_failing_mount_is_a_fault_but_the_cluster_stays_ready(service):
    await service.mount(1, DENIED)
    status = await service.status()
    assert (status.healthy, status.ready, status.next) == (False, True, ("check the key",))
    assert all(word in status.faults[0] for word in ("h:/1", "system a", "AccessDenied", "70 s"))
    labels = 'cause="AccessDenied",filesystem="a",mount="h:/1"'
    assert f"store_problem_seconds{{{labels}}} 70" in metrics.describe(await service.descriptions())
    await service.renew(1, {})
    status = await service.status()
    assert (status.healthy, status.warnings, status.file_systems) == (True, (), ())


async def test_stage_without_a_writable_mount_is_stalled(service):
    def warnings():
        found = [pb.Description(file_system={"name": "a"}, totals={"staged": 1})]
        gathered.add(found, service.sessions.mounts.values())
        return status_of(health=gathered.summary(found)).warnings

    await service.mount(1, {}, read_only=True)
    assert "is stalled" in warnings()[0]
    await service.mount(2, {})
    assert not warnings()


async def test_metrics_of_the_alerts_have_series(service):
    await service.mount(1, {**DENIED, "queue": {"bytes": 1}})
    page = metrics.describe(await service.descriptions(), EtcdSpace(quota=1))
    rules = (ROOT / "packaging/monitoring/copygate-rules.yml").read_text()
    named = set(re.findall(r"copygate_fs_(?:store|queue|etcd|stuck)_\w+", rules))
    assert len(named) >= 7
    assert named <= set(re.findall(r"^\w+", page, re.MULTILINE))


@pytest.mark.parametrize(("used", "warnings"), [(69, 0), (70, 1)])
def test_status_warns_before_etcd_limits_growth(used, warnings):
    status = status_of(health={"etcd": {"used": used, "limit": 80, "quota": 100}})
    assert status.healthy
    assert sum("cannot grow beyond 80%" in text for text in status.warnings) == warnings


async def test_oversized_report_is_a_fault(service):
    await service.mount(1, {"problem": {"cause": "x" * 100_000}})
    assert "too long" in (await service.status()).faults[0]


async def test_silence_does_not_clear_a_fault(service):
    await service.mount(1, DENIED)
    await service.sessions.age(gathered.SILENT_S)
    status = await service.status()
    assert not status.healthy
    assert "stopped renewing" in status.warnings[0]


async def test_new_leaders_claim_no_health_before_they_have_heard(service):
    await service.mount(1, {})
    await service.fail_over()
    for status in await service.status(), status_of(), status_of(health={"unchecked": True}):
        assert (status.healthy, status.ready) == (False, True)
    await service.renew(1, {})
    assert (await service.status()).healthy


async def test_scoped_user_sees_only_its_file_systems(service):
    await service.mount(1, DENIED)
    assert not (await service.status("/filesystems/a")).healthy
    other = await service.status("/filesystems/b")
    assert (other.healthy, other.file_systems, other.file_services[0].data) == (True, (), None)
    assert (await service.status("/volumes")).file_services == ()


@pytest.mark.parametrize(
    ("queue", "state"), [({"age_s": 3}, "ok"), ({"age_s": 300}, "old"), ({"full": True}, "full")]
)
async def test_old_or_full_queue_is_a_warning(service, queue, state):
    await service.mount(1, {"queue": {"bytes": 4096, **queue}})
    status = await service.status()
    assert (status.healthy, status.file_systems[0].queues[0].state) == (True, state)
    assert [f"h:/1 is {state}" in text for text in status.warnings] == [True] * (state != "ok")


def test_stage_is_a_queue_without_a_mount():
    system, totals = {"name": "a", "stage_bytes": 8 << 20}, {"staged": 7 << 20}
    found = [pb.Description(file_system=system, totals=totals, staged_age_s=9, stuck_slices=2)]
    gathered.add(found, [])
    status = status_of(health=gathered.summary(found))
    assert "in the cluster is full: 7 MiB" in status.warnings[0]
    assert "2 staged slices" in status.faults[0]


async def test_work_goes_to_a_mount_that_can_use_the_store(service):
    await service.mount(1, DENIED)
    await service.mount(2, {}, read_only=True)
    assert service.sessions.worker("a").record.id == 1
    await service.mount(3, {})
    assert service.sessions.worker("a").record.id == 3


@pytest.mark.parametrize("names", [1, 1000])
async def test_reports_of_many_mounts_are_bounded_text(service, names):
    text = "\x1b[2J\n" + "€" * 2000
    await service.mount(1, {"problem": {"cause": text, "hint": text}, "queue": {"bytes": 1}})
    mount = service.sessions.mounts[1]
    found = [pb.Description(file_system={"name": f"{n:064}"}) for n in range(names)]
    mounts = (
        type(mount)(f"{n % names:064}", pb.Session(client=text), health=mount.health)
        for n in range(1000)
    )
    gathered.add(found, mounts)
    summary = gathered.summary(found)
    assert summary.ByteSize() < MESSAGE_MAX / 2
    status = status_of(health=summary)
    assert sum(one.failing_mounts for one in status.file_systems) == 1000
    assert len(status.faults) >= names
    assert all(line.isprintable() for line in (*status.faults, *status.next))
