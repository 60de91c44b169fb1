# SPDX-License-Identifier: BSD-3-Clause
"""What the metadata server does about full disks: placement, held-back space, stranded copysets."""

from types import SimpleNamespace

import pytest
from support.disk_model import GIB, Model
from support.waiting import eventually

from gateway.chunkserver import engine
from gateway.chunkserver.hold_back import HoldBack
from gateway.chunkserver.host import Host, Settings
from gateway.mds.copysets.disks import Chunkserver
from gateway.mds.schedulers.cluster_map import ClusterMap
from gateway.mds.schedulers.relief import LINGER_MS, Relief, relievable
from gateway.proto import cluster_pb2 as cl
from gateway.proto import store_pb2 as st

Step = cl.ConfigurationStep


class FullModel(Model):
    """Its disks hold space back as real ones do. Copies never end."""

    def __init__(self, mds):
        super().__init__(mds)
        self.copy_rate = 0
        self.held, self._hosts = {}, {}
        self.logs = {}
        """By chunkserver: the term and index of its last entries. If set, nothing commits."""
        self.steps = set()
        self.overrides = {}
        """By chunkserver: fields of its replicas' reports. None leaves a field out."""

    async def call(self, method, request):
        if method != "Heartbeat":
            return await super().call(method, request)
        own = request.chunkserver_id
        self._calling = own
        host = self._hosts.setdefault(own, HoldBack(self))
        request.space.room_bytes = max(0, request.space.room_bytes - self.held.get(own, 0))
        host.measure(request)
        for report in request.copysets if own in self.logs else ():
            report.last_term, report.last_index = self.logs[own]
            report.durable_index, report.applied_index = report.last_index, 0
            report.silent = (own, Step.STOP) in self.steps
            for name in self.overrides.get(own, ()):
                report.ClearField(name)
            report.MergeFrom(cl.CopysetReport(**self.overrides.get(own, {})))
        response = await super().call(method, request)
        host.obey(response)
        if self.logs:
            kinds = {step.kind for step in response.steps}
            self.steps |= {(own, kind) for kind in kinds & {Step.STOP, Step.FORCE}}
            del response.steps[:]
        return response

    def hold_back(self, size):
        self.held[self._calling] = size

    async def ticks(self, count, seconds=1):
        for _ in range(count):
            await self.tick(seconds)

    async def fill(self):
        self.sizes.update(dict.fromkeys(self.groups, 970 * GIB))
        await self.ticks(3)


@pytest.fixture
async def model(mds):
    """Three machines with a disk of 8 TB each."""
    model = await FullModel(mds).start(8, default=3)
    for zone in "abc":
        await model.add(zone, gib=8000)
    await model.ticks(2)
    return model


async def test_added_disks_release_the_held_back_space_before_anything_has_moved(model):
    await model.fill()
    old = {number for _, number in model.groups}
    assert model.held == dict.fromkeys((1, 2, 3), 250 * GIB)
    for zone in "abc":
        await model.add(zone, gib=8000)
    await model.ticks(3)
    assert [model.held[i] for i in (1, 2, 3)] == [0, 0, 0]
    new = {key: group.voters_at() for key, group in model.groups.items() if key[1] not in old}
    assert len(new) == 8 and all(voters == {4, 5, 6} for voters in new.values())
    assert model.service.context.choose(1).ids == sorted(number for _, number in new)


async def test_disk_that_cannot_take_a_replica_releases_nothing(model):
    await model.fill()
    wide = cl.Topology.Pool(name="default", replicas=3, scatter_width=3)
    await model.mds.client.apply_topology(cl.Topology(pools=[wide]))
    await model.add("a", gib=8000)
    await model.add("b", gib=500)
    await model.ticks(3)
    assert [bool(model.held[i]) for i in (1, 2, 3)] == [False, True, True]
    assert len(model.groups) == 8, "a new copyset would need the full disk of zone c"


async def test_release_outlasts_a_restart_of_the_mds(model):
    await model.fill()
    await model.add("a", gib=8000)
    await model.ticks(3)
    await model.mds.restart()
    model.mds.end_start_wait()
    await model.beat()
    assert model.held[1] == 0


async def test_disk_that_was_nearly_full_before_the_upgrade_holds_nothing_back(mds):
    model = await FullModel(mds).start(8, default=1)
    model.call = super(FullModel, model).call  # as an earlier release reports
    await model.add("a", gib=8000)
    await model.fill()
    del model.call
    await model.ticks(3)
    assert not model.held


async def test_real_chunkserver_holds_space_back(mds, tmp_path):
    sizes = []

    class Engine(engine.Chunkserver):
        def hold_back(self, size):
            sizes.append(size)

    (folder := tmp_path / "disk").mkdir()
    settings = Settings(folder=folder, listen="127.0.0.1:0", mds_grpc=mds.server.grpc_address)
    host = Host(settings, Engine(str(folder), settings.listen, wal_bytes=16 << 20))
    await host.start()
    try:
        await eventually(lambda: any(sizes), "held-back space")
    finally:
        await host.stop()


async def test_first_copysets_of_a_pool_may_be_on_a_full_disk(mds):
    model = await FullModel(mds).start(8, default=3)
    (await model.add("a")).other_files = 100 * GIB
    for zone in "bc":
        await model.add(zone)
    await model.ticks(2)
    assert len(model.groups) == 8


async def test_full_disk_is_not_made_a_leader(model):
    for group in model.groups.values():
        group.leader = 1
    model.disks[2].other_files = 8000 * GIB
    await model.ticks(20, seconds=2)
    assert {group.leader for group in model.groups.values()} == {1, 3}


@pytest.mark.parametrize(
    ("room", "changing", "released"),
    [(500, {}, [1]), (100, {}, []), (100, {b"large": (2, 1)}, [1])],
)
def test_release_needs_room_or_a_move_for_a_replica_of_average_size(room, changing, released):
    sizes = {b"small": 1, b"large": 400}
    disks = {1: Chunkserver("a", 1000, used=1000), 2: Chunkserver("b", 1000, room=room)}
    members = dict.fromkeys(sizes, (1,))
    cluster = ClusterMap(1, disks, members, {1: sizes.keys()}, changing, size_of=sizes.get)
    assert list(relievable(cluster, [1])) == released


def test_release_ends_some_time_after_its_reason():
    relief, server = Relief(), st.ChunkserverRecord(id=1, holds_back=True)
    relief.note([1], 0)
    for now_ms, holds in ((LINGER_MS - 1, False), (LINGER_MS, True)):
        relief.note([], now_ms)
        assert relief.holds_back(server, cl.SpaceReport(tight=True)) is holds


def test_held_back_space_is_steady_until_the_mds_releases_it():
    sizes = [0]
    disk = HoldBack(SimpleNamespace(hold_back=sizes.append))
    for answer in (True, True, None):
        request = cl.HeartbeatRequest(copysets=[{"stored_bytes": 3000}])
        request.space.room_bytes = 300 - sizes[-1]
        disk.measure(request)
        assert not request.space.tight
        disk.obey(cl.HeartbeatResponse(hold_back=answer))
    assert sizes == [0, 3300 // 32]


def test_disk_is_not_judged_before_its_replicas_are_measured():
    request = cl.HeartbeatRequest(copysets=[{}], space={"room_bytes": 1})
    HoldBack(None).measure(request)
    assert not request.space.HasField("tight")


async def strand(model, silent_s=100):
    """Disk 1 is full and behind, disk 2 is silent, and disk 3 works."""
    model.sizes.update(dict.fromkeys(model.groups, 10 * GIB))
    model.disks[1].other_files = 7920 * GIB
    model.logs = {1: (1, 50), 3: (1, 10**6)}
    await model.lose(model.disks[2], silent_s)


async def test_stuck_replica_is_stopped_before_the_survivor_continues_alone(model):
    await strand(model)
    await model.add("a", gib=8000)
    await model.ticks(10, seconds=5)
    assert not model.steps, "the silent machine may only be rebooting"
    await model.add("b", gib=8000)
    for _ in range(10):
        await model.tick(5)
        if model.steps:
            break
    assert model.steps == {(1, Step.STOP)}
    for group in model.groups.values():
        group.leader = 0
    await model.ticks(2)
    assert model.steps == {(1, Step.STOP), (3, Step.FORCE)}


async def test_disk_from_before_the_silence_is_no_replacement(model):
    await model.mds.client.schedule(paused=True)
    await model.add("b", gib=8000)
    model.mds.clock.move(600)
    await model.beat()
    await strand(model)
    await model.mds.client.schedule(paused=False)
    await model.ticks(6, seconds=5)
    assert not model.steps


@pytest.fixture
async def stranded(model):
    """Disk 2 is lost for good, and a disk in another zone has room."""
    await strand(model, silent_s=1801)
    await model.add("d", gib=8000)
    return model


async def test_rescue_waits_for_a_standstill_and_for_the_stop(stranded):
    stranded.overrides[1] = {"silent": False}  # the step does not reach the replica
    for group in stranded.groups.values():
        group.leader = 0
    await stranded.ticks(3, seconds=5)
    assert not stranded.steps
    await stranded.ticks(4, seconds=5)
    assert stranded.steps == {(1, Step.STOP)}
    await stranded.mds.client.schedule(paused=True)
    await stranded.tick()
    stranded.steps.clear()
    await stranded.tick()
    assert not stranded.steps


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({1: {"last_term": 2}}, id="newer term"),
        pytest.param({1: {"last_term": None}}, id="earlier release"),
        pytest.param({3: {"incomplete": True}}, id="incomplete"),
        pytest.param({3: {"silent": True}}, id="silent"),
        pytest.param({3: {"durable_index": 10**6 - 1}}, id="not durable"),
        pytest.param({1: {"applied_index": 10**6 + 1}}, id="leader has applied more"),
    ],
)
async def test_survivor_is_not_forced_if_its_log_may_lack_a_write(stranded, overrides):
    stranded.overrides = overrides
    await stranded.ticks(6, seconds=5)
    assert not stranded.steps


@pytest.mark.parametrize(("disk", "field"), [(1, "durable_index"), (3, "applied_index")])
async def test_copyset_that_advances_is_not_rescued(stranded, disk, field):
    for index in range(6):
        stranded.overrides[disk] = {field: index}
        await stranded.tick(5)
    assert not stranded.steps


@pytest.mark.parametrize("case", ["not behind", "not full", "not lost", "no destination"])
async def test_survivor_is_not_forced_in_doubt(stranded, case):
    disks, full = stranded.disks, stranded.disks[1].other_files
    if case == "not behind":
        stranded.logs[1], disks[3].other_files = stranded.logs[3], full
    elif case == "not full":
        disks[1].other_files, disks[3].other_files = 0, full
    elif case == "not lost":
        stranded.logs[2], disks[2].other_files, disks[2].alive = (1, 50), full, True
    else:
        disks[4].other_files = 8000 * GIB
    await stranded.ticks(6, seconds=5)
    assert not stranded.steps


@pytest.mark.parametrize(("lost", "rescued"), [((4, 5), True), ((2, 4, 5), False)])
async def test_survivor_is_not_forced_if_the_lost_members_are_a_majority(mds, lost, rescued):
    model = await FullModel(mds).start(2, default=5)
    for zone in "abcde":
        await model.add(zone)
    await model.ticks(2)
    model.logs = {1: (1, 50), 2: (1, 50), 3: (1, 10**6)}
    model.disks[1].other_files = model.disks[2].other_files = 100 * GIB
    for number in lost:
        await model.lose(model.disks[number])
    await model.add("f")
    await model.ticks(6, seconds=5)
    assert bool(model.steps) == rescued
