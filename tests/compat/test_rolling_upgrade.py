# SPDX-License-Identifier: BSD-3-Clause
"""Three machines of a release, with three disks each, are upgraded in turn under verified load.

A machine is a zone. Each of the three copysets has its own disk in every machine. Of the two
volumes, only one has snapshots, because they change how a chunkserver stores overwrites.
"""

import asyncio
import contextlib
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from compat.releases import BUILD_TIMEOUT_S, CURRENT
from compat.workload import BLOCK, CHUNK, KIB, MIB, Model
from support import deadlines, iscsi, libnbd
from support.cells import Layout, Region
from support.iscsi_service import PREFIX, Iscsi
from support.process import free_address, says
from support.stack import REGISTERED, Stack
from support.tools import run
from support.waiting import wait_until
from support.windows.cluster import Node
from support.windows.timers import Timers
from support.windows.workload import REGION, Workload
from support.writer import Writer

from gateway.api import balance
from gateway.api.copysets import Copysets
from gateway.api.snapshots import Snapshots
from gateway.api.volumes import Volumes

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT_S)


@pytest.fixture(autouse=True)
def _long_deadlines(monkeypatch):
    monkeypatch.setattr("gateway.api.copysets.TRANSFER_TIMEOUT_S", deadlines.LONG_S)


MACHINES, DISKS = ("z1", "z2", "z3"), 3
LOG = 64 * MIB
LARGE = 512 * KIB
WINDOW = 12 * MIB
CHUNKS = 2 * DISKS
SIZE = CHUNKS * CHUNK


class Overwriter(Writer):
    """Sequential 512 KiB writes to the start of one chunk, and small random requests to all chunks.

    The test changes the chunk, so that later writes do not hide what an earlier step damaged.
    """

    chunk = 0
    large_bytes = 0

    def __init__(self, uri, seed):
        regions = [Region(chunk * CHUNK, WINDOW // BLOCK) for chunk in range(CHUNKS)]
        super().__init__(uri, Layout(BLOCK, regions), seed=seed, depth=4)

    def _choose(self):
        start, cells = self.chunk * WINDOW // BLOCK, WINDOW // BLOCK
        if (draw := self._random.random()) < 0.5:
            kind, first, count = super()._choose()
            return kind, first if draw < 0.1 else start + first % (cells - count), count
        self.large_bytes += LARGE
        return "write", start + self.large_bytes % WINDOW // BLOCK, LARGE // BLOCK

    def await_large_bytes(self, total):
        self._wait(lambda: self.large_bytes >= total, "large writes")


class Cluster(Stack):
    """All daemons run `release`. Until `upgrade`, they also restart with it."""

    def __init__(self, folder, release):
        options = ("--wal-size", str(LOG), "--scrub-rate", "1G")
        super().__init__(
            folder, replicas=3, chunkserver_options=options, mds_options=("--copysets", "1")
        )
        self.disks = {
            name: [first] for name, first in zip(MACHINES, self.chunkservers, strict=True)
        }
        for machine in MACHINES * (DISKS - 1):
            name = f"chunkserver-{len(self.chunkservers) + 1}"
            disk = self._new_chunkserver(name, folder / name, ("--zone", machine))
            self.disks[machine].append(disk)
        servers = {name: self.gateway_daemon(name) for name in ("plain", "kept")}
        self.writers = {name: Overwriter(one.uri, len(name)) for name, one in servers.items()}
        for daemon in (self.mds, *self.chunkservers, *(one.daemon for one in self.gateways)):
            daemon.argv[0] = str(release.copygate)
        self.session = self.new_session()
        self.snapshots = {}
        self._turns = itertools.count()

    def start(self):
        """The first disk of the last machine gets all three copysets, and passes two of them on."""
        self.mds.start()
        balance.configure(self.session, paused=True)
        *early, (first, *late) = self.disks.values()
        for disks in ([*itertools.chain(*early)], [first], late):
            start_together(disks)
            wait_until(lambda: all(says(one.log, REGISTERED) for one in disks))  # noqa: B023
        self.wait_for_leaders()
        copysets = Copysets(self.session)
        ids = sorted(one.id for one in self.session.status().chunkservers)
        for copyset, target in zip(copysets.list()[1:], ids[-2:], strict=True):
            copysets.move(copyset.copyset, ids[-3], target, wait=True)
        assert sorted(m.chunkserver for one in copysets.list() for m in one.members) == ids
        for name in self.writers:
            self.create_volume(name, str(SIZE))
        start_together([one.daemon for one in self.gateways])
        return self

    @contextlib.contextmanager
    def load(self):
        with contextlib.ExitStack() as running:
            for writer in self.writers.values():
                running.callback(writer.start().stop, verify=False)
                running.callback(writer.resume)
            yield

    @contextlib.contextmanager
    def paused(self):
        for writer in self.writers.values():
            writer.pause()
        yield
        for writer in self.writers.values():
            writer.resume()

    def overwrite(self, length):
        """In each volume."""
        for writer, total in [(one, one.large_bytes + length) for one in self.writers.values()]:
            writer.await_large_bytes(total)

    def overwrite_next_chunk(self):
        chunk = next(self._turns) % CHUNKS
        for writer in self.writers.values():
            writer.chunk = chunk
        self.overwrite(2 * WINDOW)

    def take_snapshot(self, name):
        writer = self.writers["kept"]
        with self.paused():
            writer.verify()
            handle = libnbd.connect(writer.uri)
            pages = {i: bytes(handle.pread(MIB, i * MIB)) for i in range(SIZE // MIB)}
            libnbd.close(handle)
            Snapshots(self.session).create(f"kept@{name}")
        self.snapshots[f"kept@{name}"] = Model(SIZE, pages)

    def metric(self, name, member):
        port = int(member.address.rpartition(":")[2])
        return self.chunkserver_metric(name, self.chunkserver_ports.index(port))

    def lead(self, machine):
        """Call it while the load is paused."""
        copysets = Copysets(self.session)

        def leads(name):
            # The MDS can still have a report from before a chunkserver's restart.
            copyset = copysets.get(name)
            if copyset.state != "healthy" or any(m.behind for m in copyset.members):
                return False
            copysets.transfer_leader(name, replica(copyset, machine).chunkserver)
            return self.metric("leaders", replica(copyset, machine))

        def make_leader(copyset):
            what = f"{machine} to lead {copyset.copyset}"
            wait_until(lambda: leads(copyset.copyset), what, interval=0.05)

        with ThreadPoolExecutor() as pool:
            list(pool.map(make_leader, copysets.list()))

    def verify(self, machine):
        """Reads go to the leaders. The machine then also leads some overwrites."""
        with self.paused():
            self.lead(machine)
            for writer in self.writers.values():
                writer.verify()
            for name, model in self.snapshots.items():
                model.compare(self.mds_address, name)
        self.overwrite_next_chunk()

    @contextlib.contextmanager
    def state_copy(self, machine, position):
        """Stop the machine inside. It stays down until one of its disks lacks entries that the
        other logs have dropped. Its other disks catch up from the logs."""
        copyset, volumes = Copysets(self.session).list()[position], Volumes(self.session)
        for name, writer in self.writers.items():
            writer.chunk = next(
                chunk
                for chunk in range(CHUNKS)
                if volumes.locate(name, chunk * CHUNK).copyset.copyset == copyset.copyset
            )
        yield
        self.overwrite(LOG)
        for writer in self.writers.values():
            writer.chunk = (writer.chunk + DISKS) % CHUNKS
        start_together(self.disks[machine])
        receiver = replica(copyset, machine)
        wait_until(lambda: self.metric("copied_bytes_total", receiver), "a state copy")

    def cut(self, machine):
        for disk in self.disks[machine]:
            disk.kill()


def replica(copyset, machine):
    [member] = (one for one in copyset.members if one.zone == machine)
    return member


def start_together(daemons):
    for daemon in daemons:
        daemon.launch()
    for daemon in daemons:
        daemon.wait_ready()


def stop_and_install(daemons):
    for daemon in daemons:
        assert daemon.stop() == 0
        daemon.argv[0] = str(CURRENT.copygate)


def upgrade(daemons):
    stop_and_install(daemons)
    start_together(daemons)


def test_rolling_upgrade_keeps_every_byte_under_large_overwrites(release, data_folder):
    cluster = Cluster(data_folder, release)
    one, two, three = MACHINES
    with cluster.session, cluster:
        with cluster.load():
            cluster.overwrite_next_chunk()
            cluster.take_snapshot("old")
            upgrade([cluster.mds])

            upgrade(cluster.disks[one])
            cluster.verify(one)
            with cluster.state_copy(one, 0):  # from an old sender to a new receiver
                cluster.cut(one)
            cluster.verify(one)

            with cluster.state_copy(two, 1):  # the receiver leaves old and returns new
                stop_and_install(cluster.disks[two])
            cluster.verify(two)
            cluster.take_snapshot("mixed")
            with cluster.state_copy(three, 2):  # from a new sender to an old receiver
                cluster.cut(three)
            cluster.verify(three)

            upgrade(cluster.disks[three])
            for machine in (three, one, two):
                cluster.verify(machine)
        assert [writer.stats.reconnects for writer in cluster.writers.values()] == [0, 0]
        cluster.copygate("scrub", "--wait")


async def _upgrade_under_failover_cluster(stack, gateways, portals):
    """Both nodes are registered and write, as on a Cluster Shared Volume."""
    timers = Timers(link_down_s=1.5, reconnect_s=0.25, retry_s=0.1)
    owner, other = nodes = [Node(number, portals, f"{PREFIX}:disk", timers) for number in (1, 2)]
    loads = [Workload(node.disk, node.number * REGION, node.number) for node in nodes]

    async def check():
        for node, load in zip(nodes, loads, strict=True):
            await node.wait_for_paths()
            await load.progress(20)
            assert (await node.holder(), await node.keys()) == (owner.key, {owner.key, other.key})

    async with owner.multipath.running(), other.multipath.running():
        for node in nodes:
            await node.register()
        assert await owner.reserve()
        async with loads[0].running(), loads[1].running():
            await check()
            for daemon in (stack.mds, stack.chunkserver):
                await asyncio.to_thread(upgrade, [daemon])
                await check()
            for gateway in gateways:
                await asyncio.to_thread(upgrade, [gateway.daemon])
                await check()
                for taker in gateways:  # between an old and a new gateway, in both directions
                    await asyncio.to_thread(taker.command, "take", "disk")
                    await check()
            await other.preempt(owner.key)
            await loads[0].fenced(time.monotonic())
            await loads[1].progress(20)
        for load in loads:
            await load.verify(other.disk)


@pytest.mark.skipif(iscsi.missing() is not None, reason=str(iscsi.missing()))
def test_failover_cluster_keeps_its_disk_and_reservation(release, data_folder):
    stack = Stack(data_folder)
    with contextlib.ExitStack() as cleanup:
        for daemon in (stack.mds, stack.chunkserver):
            daemon.argv[0] = str(release.copygate)
        cleanup.enter_context(stack)
        stack.create_volume("disk", "64M")
        gateways = [cleanup.enter_context(contextlib.closing(Iscsi(stack, g))) for g in ("a", "b")]
        portals = [free_address() for _ in gateways]
        for gateway, portal in zip(gateways, portals, strict=True):
            gateway.daemon.argv[0] = str(release.copygate)
            gateway.daemon.start()
            program = gateway.daemon.argv[: gateway.daemon.argv.index("serve")]
            words = ["--gateway", gateway.name, "--portal", portal, "--run-dir", gateway.folder]
            run(*program, "export", "disk", *words, env=stack.env)
        asyncio.run(_upgrade_under_failover_cluster(stack, gateways, portals))
        [lun] = gateways[0].exports()["disk"]["luns"]
        assert lun["shared"]
        assert "shared by several hosts: /disk" in gateways[0].command("list").stdout
