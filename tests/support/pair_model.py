# SPDX-License-Identifier: BSD-3-Clause
"""disk_model.Model with the machines node1 and node2, in a pool whose minimum is one replica."""

from gateway.proto.cluster_pb2 import PACE_QUICK
from gateway.proto.pools_pb2 import SetPoolReplicasRequest

from support.disk_model import Disk, Model


class _Disk(Disk):
    async def register_chunkserver(self, request):
        request.server = self.zone
        return await super().register_chunkserver(request)

    async def heartbeat(self, request):
        for report in request.copysets if self in self.model.unusable else ():
            setattr(report, self.model.unusable[self], True)
        if pace := self.model.paces.get(self, PACE_QUICK):
            request.disk_pace = pace
        return await super().heartbeat(request)


class PairModel(Model):
    """A group elects a leader only with a majority. Otherwise one of two voters asks."""

    async def start_pair(self, disks=3, copysets=2, minimum=1):
        await self.start(copysets, default=2)
        self.hung = set()
        """Disks that report, but neither vote nor ask."""
        self.paces = {}
        """Of the disks that are not quick. None: it is of a release that does not say."""
        self.unusable = {}
        """Disks whose replicas report that they are "silent" or "incomplete"."""
        for _ in range(disks):
            for machine in ("node1", "node2"):
                await self.add(machine)
        await self.settle()
        if minimum:
            await self.set_minimum(minimum)
            await self.settle()
        return self

    async def add(self, zone, pool="default", gib=100):
        disk = _Disk(self, len(self.disks) + 1, zone, pool, gib << 30)
        await disk.register(disk)
        self.disks[disk.id] = disk
        await self.beat()
        return disk

    async def set_minimum(self, minimum):
        request = SetPoolReplicasRequest(pool="default", replicas=2, min_replicas=minimum)
        await self.mds.client.call(request)

    def of(self, machine):
        return [disk for disk in self.disks.values() if disk.zone == machine]

    async def switch(self, machine, *, on, seconds=5):
        for disk in self.of(machine):
            disk.alive = on
            if on:
                await disk.register(disk)
        self.mds.clock.move(seconds)
        await self.beat()
        await self.beat()

    async def beat(self):
        for key, group in self.groups.items():
            able = {m for m in group.voters if self._works(m, key)}
            has_majority = 2 * len(able) > len(group.voters)
            group.asking = able if len(group.voters) == 2 and not has_majority else set()
            if not has_majority:
                group.leader = 0
            elif group.leader not in able:
                group.leader, group.term = min(able), group.term + 1
            for member in group.learners:
                disk = self._at(member)
                if disk.copied[member, key] < self.sizes[key]:
                    group.behind[member] = group.last_index
                elif not (disk.alive and group.leader):
                    group.behind[member] = 1
        await super().beat()

    def _works(self, member, key):
        disk = self._at(member)
        is_able = disk.alive and disk not in self.hung and disk not in self.unusable
        return is_able and disk.replicas.get(key) == member

    async def settle(self):
        """A return takes some heartbeats, of which the scheduler knows nothing."""
        for _ in range(3):
            await super().settle()

    def serving_machines(self):
        """For each copyset, the machines of its voters. None if it has no leader."""
        return {
            frozenset(disk.zone for disk in self.voters(key)) if group.leader else None
            for key, group in self.groups.items()
        }

    def placement(self):
        return {disk.id: dict(disk.replicas) for disk in self.disks.values()}

    async def grants(self):
        listed = await self.mds.client.list_copysets()
        return {one.Grant.Name(one.grant) for one in listed}
