# SPDX-License-Identifier: BSD-3-Clause
"""Random operator actions on several pools of uneven disks.

After each step the placement rules hold and the health verdict is true, and the schedulers always
converge. COPYGATE_PLACEMENT_SEEDS=FIRST-LAST runs other seeds.
"""

import contextlib
import itertools
import logging
import os
import random

import pytest
from support.disk_model import GIB, Model

from gateway.errors import CopygateError

FIRST, _, LAST = os.environ.get("COPYGATE_PLACEMENT_SEEDS", "1-2").partition("-")
STEPS = 20
ZONES = "abcde"
CAPACITIES_GIB = (40, 100, 100, 250)
FULLEST = 0.95
"""No replica is placed so that a disk is fuller."""


class Operator:
    """Acts at random. The server may refuse an action; it must not break a rule."""

    def __init__(self, model, seed):
        self.model, self.random = model, random.Random(seed)
        self.spread = {}
        """By copyset: the zones that its voters covered at the last check."""
        self.disturbed = set()
        """Copysets whose zones or goal the operator has changed since the cluster last settled."""

    def disk(self):
        return self.random.choice([d for d in self.model.disks.values() if d.alive])

    async def changing(self):
        found = await self.model.mds.client.list_copysets(changing=True)
        return {(copyset.logical_pool_id, copyset.copyset_id) for copyset in found}

    async def add(self, zone=None, pool=None):
        pool = pool or self.random.choice(list(self.model.replicas))
        zone = zone or self.random.choice(ZONES)
        await self.model.add(zone, pool, self.random.choice(CAPACITIES_GIB))

    async def write(self):
        """Copysets that are not moving grow unevenly, while their disks stay below 85 %."""
        model = self.model
        if await self.changing():
            return
        for key in sorted(model.groups):
            more = int(self.random.choice((0, 1, 4, 12)) * self.random.random() * GIB)
            if all(d.used + more < 0.85 * d.capacity for d in model.voters(key)):
                model.sizes[key] += more

    async def retire(self):
        await self.model.retire(self.disk(), self.disk() if self.random.random() < 0.3 else None)

    async def move(self):
        key = self.random.choice(sorted(self.model.groups))
        source = self.random.choice(self.model.voters(key))
        await self.model.mds.client.move_replica(key, source.id, self.disk().id)

    async def lose(self):
        """Only a loss that leaves every copyset its majority: another needs `copyset force`."""
        model, disk = self.model, self.disk()
        await model.settle()
        for key in model.groups:
            voters = model.voters(key)
            if sum(d.alive and d is not disk for d in voters) <= len(voters) // 2:
                return
        await model.lose(disk)

    async def relocate(self):
        disk = self.disk()
        self.disturbed |= disk.replicas.keys() | await self.changing()
        await self.model.relocate(disk, self.random.choice(ZONES))

    async def change_replicas(self):
        pool = self.random.choice(list(self.model.replicas))
        self.disturbed |= await self.changing()
        await self.model.set_replicas(pool, self.random.choice((1, 2, 3, 3, 4)))

    def check_rules(self):
        model = self.model
        for disk in model.disks.values():
            assert {model.pool_of(key) for key in disk.replicas} <= {disk.pool}
            assert not disk.alive or disk.usage <= FULLEST + 1e-9
        for key in model.groups:
            zones = len({disk.zone for disk in model.voters(key)})
            least = min(self.spread.get(key, 0), model.replicas[model.pool_of(key)])
            assert zones >= least or key in self.disturbed, f"{key} lost a zone"
            staying = {disk.zone for disk in model.voters(key) if not disk.retiring}
            self.spread[key] = min(len(staying), model.replicas[model.pool_of(key)])


def defects(model):
    """Why the cluster would not survive the failures that it was built for."""
    found = [
        f"{pool} is short of zones"
        for pool, replicas in model.replicas.items()
        if len({disk.zone for disk in model.serving(pool)}) < replicas
        and any(model.pool_of(key) == pool for key in model.groups)
    ]
    for key in model.groups:
        voters = model.voters(key)
        if len({disk.zone for disk in voters if disk.alive}) < model.replicas[model.pool_of(key)]:
            found.append(f"{key} is in too few zones")
    return found


def unfinished(model):
    """Disks that still need the operator's attention."""
    return [
        disk.id
        for disk in model.disks.values()
        if (not disk.alive and not disk.retiring)
        or (disk.retiring and any(disk in model.voters(key) for key in model.groups))
    ]


def destinations(model, key, source):
    """The disks that could take the replica of `source`, or a further one if that is None."""
    voters = model.voters(key)
    zones = {disk.zone for disk in voters if disk is not source}
    return [
        disk
        for disk in model.serving(model.pool_of(key))
        if disk is not source
        and disk.zone not in zones
        and disk.used + model.sizes[key] < FULLEST * disk.capacity
    ]


def check_converged(model):
    """No repair is left that has a destination, and no move that would even out the usage."""
    for key in model.groups:
        voters, replicas = model.voters(key), model.replicas[model.pool_of(key)]
        assert len(voters) <= replicas
        assert len(voters) == replicas or not destinations(model, key, None)
        zones = [disk.zone for disk in voters]
        for source in voters:
            targets, size = destinations(model, key, source), model.sizes[key]
            if not source.alive or source.retiring or zones.count(source.zone) > 1:
                assert not targets, f"{key} could leave chunkserver {source.id}"
            for target in targets if size > 0.01 * source.capacity else ():
                gap = source.usage - target.usage
                after = gap - size / source.capacity - size / target.capacity
                assert gap <= 0.10 or abs(after) > gap - 0.011, f"{key} could even out the usage"


async def check_verdict(model, *, settled):
    status = await model.status()
    if defects(model):
        assert not status.healthy, defects(model)
    elif settled:
        assert status.healthy == (not unfinished(model)), (status.faults, unfinished(model))
    elif not unfinished(model):
        assert not status.placement_faults
    assert not any("scheduler fails" in fault for fault in status.placement_faults)


@pytest.mark.parametrize("seed", range(int(FIRST), int(LAST or FIRST) + 1))
async def test_rules_and_verdict_hold_and_schedulers_converge_under_random_actions(
    mds, seed, caplog
):
    model = await Model(mds).start(3, default=3, scratch=1)
    operator = Operator(model, seed)
    model.copy_rate, model.after_tick = 15 * GIB, operator.check_rules
    for zone, pool in (*itertools.product("abcd", ["default"]), ("a", "scratch"), ("b", "scratch")):
        await operator.add(zone, pool)
    await model.settle()
    await operator.write()
    actions = ("add", "write", "retire", "move", "lose", "relocate", "change_replicas")
    for step in range(STEPS):
        action = operator.random.choice(actions)
        await model.beat()
        with contextlib.suppress(CopygateError):
            await getattr(operator, action)()
        for _ in range(operator.random.randint(1, 3)):
            await model.tick()
        await model.beat()
        await check_verdict(model, settled=False)
        if step == STEPS - 1 or operator.random.random() < 0.3:
            await model.settle()
            operator.disturbed.clear()
            check_converged(model)
            await check_verdict(model, settled=True)
            await operator.write()
    assert not [record.message for record in caplog.records if record.levelno >= logging.ERROR]
