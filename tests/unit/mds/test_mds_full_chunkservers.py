# SPDX-License-Identifier: BSD-3-Clause
"""What the metadata server does about full disks: placement, held-back space, stranded copysets."""

import pytest
from support.disk_model import GIB, Model

from gateway.chunkserver.hold_back import HoldBack
from gateway.proto import cluster_pb2 as cl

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


async def strand(model, full_log=(1, 50), silent_s=100):
    """Disk 1 is full and behind, disk 2 is silent, and disk 3 works."""
    model.sizes.update(dict.fromkeys(model.groups, 10 * GIB))
    model.disks[1].other_files = 7920 * GIB
    model.logs = {1: full_log, 3: (1, 10**6)}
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


@pytest.mark.parametrize("case", ["newer term", "not behind", "not full", "no destination"])
async def test_survivor_is_not_forced_in_doubt(model, case):
    logs = {"newer term": (2, 50), "not behind": (1, 10**6)}
    await strand(model, logs.get(case, (1, 50)), silent_s=1801)
    if case == "not full":
        model.disks[1].other_files = 0
    if case != "no destination":
        await model.add("b", gib=8000)
    await model.ticks(10, seconds=5)
    assert not model.steps
