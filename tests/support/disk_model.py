# SPDX-License-Identifier: BSD-3-Clause
"""A real metadata server and simulated disks that have capacities and copy bytes.

The model keeps its own record of where every replica is and how full every disk is, so a test can
judge the server's decisions and its health verdict without asking the server.
"""

from collections import Counter

from gateway.health import health
from gateway.proto import cluster_pb2 as cl
from gateway.proto import pools_pb2
from gateway.rpc.service import Peer
from support.groups import Chunkserver

GIB = 1 << 30
TICKS_MAX = 400


class Disk(Chunkserver):
    """A chunkserver that reports its space and the bytes of its replicas."""

    def __init__(self, model, number, zone, pool, capacity):
        super().__init__(number, model.groups, zone)
        self.model, self.pool, self.capacity = model, pool, capacity
        self.alive, self.retiring = True, False
        self.other_files = 0
        self.copied = Counter()
        """By member ID and copyset, while the replica is a learner."""

    def stored(self, key):
        member, group = self.replicas[key], self.groups.get(key)
        if group is not None and member in group.voters:
            self.copied[member, key] = self.model.sizes[key]
        return self.copied[member, key]

    @property
    def used(self):
        return self.other_files + sum(map(self.stored, self.replicas))

    @property
    def usage(self):
        return self.used / self.capacity

    def copy(self, budget):
        """Copies up to `budget` bytes, one replica after the other."""
        for key, member in self.replicas.items():
            group = self.groups.get(key)
            if group is not None and member in group.learners:
                step = min(budget, self.model.sizes[key] - self.copied[member, key])
                self.copied[member, key] += step
                budget -= step
                if self.copied[member, key] == self.model.sizes[key]:
                    group.behind[member] = 0

    async def register_chunkserver(self, request):
        request.pool, request.capacity_bytes = self.pool, self.capacity
        return await self.model.call("RegisterChunkserver", request)

    async def heartbeat(self, request):
        request.capacity_bytes, request.used_bytes = self.capacity, self.used
        room = max(0, self.capacity - request.used_bytes)
        shortage = cl.SpaceReport.NONE if room else cl.SpaceReport.SPACE
        request.space.CopyFrom(
            cl.SpaceReport(
                shortage=shortage, nearly_full=False, room_bytes=room, free_inodes=0, total_inodes=0
            )
        )
        for report in request.copysets:
            report.stored_bytes = self.stored((report.logical_pool_id, report.copyset_id))
        return await self.model.call("Heartbeat", request)


class Model:
    """Time passes only in ``tick``. `mds` is the fixture of tests/unit/mds."""

    def __init__(self, mds):
        self.mds = mds
        self.groups, self.disks, self.sizes = {}, {}, Counter()
        self.replicas, self.pool_names = {}, {}
        self.copy_rate = 1000 * GIB
        """Bytes per tick and disk."""
        self.after_tick = lambda: None

    @property
    def service(self):
        return self.mds.server.term.service

    async def call(self, method, request):
        """A chunkserver's request, without the cost of the network."""
        return (await self.service.heartbeats.handlers()[method](request, b"", Peer())).message

    async def start(self, copysets, **pools):
        """Creates the pools, the first of which is ``default``, with their numbers of replicas."""
        await self.mds.remake(
            replicas=pools["default"], copysets_per_chunkserver=copysets, sweep_interval_s=3600
        )
        self.replicas, self.pool_names = pools, dict(enumerate(pools, 1))
        declared = [cl.Topology.Pool(name=name, replicas=count) for name, count in pools.items()]
        await self.mds.client.apply_topology(cl.Topology(pools=declared))
        self.mds.clock.move(60)
        return self

    async def add(self, zone, pool="default", gib=100):
        disk = Disk(self, len(self.disks) + 1, zone, pool, gib * GIB)
        await disk.register(disk)
        self.disks[disk.id] = disk
        await self.beat()
        return disk

    async def relocate(self, disk, zone):
        disk.zone = zone
        await disk.register(disk)

    async def set_replicas(self, pool, count):
        request = pools_pb2.SetPoolReplicasRequest(pool=pool, replicas=count, reduce=True)
        await self.mds.client.call(request)
        self.replicas[pool] = count

    async def retire(self, disk, target=None):
        await self.mds.client.retire_chunkserver(disk.id, target=target and target.id)
        disk.retiring = True

    async def lose(self, disk, seconds=1801):
        """The disk falls silent for a time; by default until its replicas are rebuilt."""
        disk.alive = False
        for group in self.groups.values():
            if group.leader & 0xFFFFFFFF == disk.id:
                group.leader = min((m for m in group.voters if self._at(m).alive), default=0)
                group.term += 1
        self.mds.clock.move(seconds)
        await self.beat()

    def _at(self, member):
        return self.disks[member & 0xFFFFFFFF]

    def voters(self, key):
        return [self._at(member) for member in sorted(self.groups[key].voters)]

    def pool_of(self, key):
        return self.pool_names[key[0]]

    def serving(self, pool):
        return [d for d in self.disks.values() if d.pool == pool and d.alive and not d.retiring]

    async def beat(self):
        for disk in self.disks.values():
            if disk.alive:
                await disk.beat(disk)

    async def tick(self, seconds=1):
        """Disks copy and report, and the scheduler runs. Returns whether members are changing."""
        self.mds.clock.move(seconds)
        for disk in self.disks.values():
            if disk.alive:
                disk.copy(self.copy_rate)
        await self.beat()
        changing = await self.service.scheduler.round()
        self.after_tick()
        return changing

    async def settle(self):
        """Ticks until the scheduler has nothing left to do."""
        quiet = 0
        for _ in range(TICKS_MAX):
            quiet = 0 if await self.tick() else quiet + 1
            if quiet == 2:
                await self.beat()
                await self.beat()
                return
        raise AssertionError(f"no end: {await self.mds.client.list_copysets(changing=True)}")

    async def status(self):
        return health.describe(await self.service.operators.status(), "", {})
