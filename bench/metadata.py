# SPDX-License-Identifier: BSD-3-Clause
"""The metadata server of a large cluster, on one core: a namespace of a million volumes, a thousand
chunkservers that report, and clients beside them.
Run: .venv/bin/python bench/metadata.py [--volumes N] [--chunkservers N] [--copysets N]

First what each request costs in processor time of the server, which holds on a busy machine, too;
then how long answers take when all come at once, which needs a quiet one. The server's clock runs
with its own processor time, so that chunkservers do not seem late because others use the machine.
"""

import argparse
import asyncio
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import grpc.aio

from gateway.client.mds import MdsClient
from gateway.mds.config import MdsConfig
from gateway.mds.copysets import copysets
from gateway.mds.doors.context import HEARTBEATS_PER_S
from gateway.mds.server import MdsServer
from gateway.mds.store import Space, Transaction, put_record, u32, u64
from gateway.mds.volumes import tree
from gateway.proto import cluster_pb2 as cl
from gateway.proto import nameserver2_pb2 as ns
from gateway.proto import store_pb2 as st
from gateway.rpc.client import BaiduClient
from gateway.rpc.endpoint import parse_endpoint

GIB = 1 << 30
ZONES = 3
STEP = 5000
FOLDER = "many"
FOLDER_ID = 1000
CHANNELS = 8
UNANSWERED = 16
"""Heartbeats of a channel."""
WARMING = 100
CORE = 0
SERVICE = "curve.mds.CurveFSService"


def disk(chunkserver_id: int) -> str:
    """The uuid of a chunkserver's disk."""
    return str(uuid.UUID(int=chunkserver_id))


class Cluster:
    """Copysets of three chunkservers each, in three zones, all well and evenly spread; and
    volumes in one folder."""

    def __init__(self, servers: int, count: int, volumes: int) -> None:
        zones = [range(1 + zone, servers + 1, ZONES) for zone in range(ZONES)]
        self.servers = servers
        self.volumes = volumes
        self.groups = {
            i: [zone[(i + n * (i // len(zone))) % len(zone)] for n, zone in enumerate(zones)]
            for i in range(1, count + 1)
        }
        self._held: dict[int, list[int]] = defaultdict(list)
        for number, group in self.groups.items():
            for chunkserver_id in group:
                self._held[chunkserver_id].append(number)

    def store_servers(self, txn: Transaction) -> None:
        """Writes the chunkservers, as if they had registered and made their replicas."""
        for i in range(1, self.servers + 1):
            record = st.ChunkserverRecord(
                id=i, uuid=disk(i), ip="127.0.0.1", port=8000 + i, data_directory="/d",
                capacity_bytes=1 << 40, used_bytes=0, registered_us=1, zone=f"zone{i % ZONES}",
                assigned_revision=1,
            )  # fmt: skip
            put_record(txn, Space.CHUNKSERVERS, u32(i), record)
            txn.put(Space.CHUNKSERVER_UUIDS, record.uuid.encode(), u32(i))
        counters = {b"copyset_id": len(self.groups) + 1, b"chunkserver_id": self.servers + 1}
        for name, value in (counters | {copysets.REVISION: 1}).items():
            txn.put(Space.COUNTERS, name, u64(value))

    def store_copysets(self, txn: Transaction, first: int) -> None:
        """Writes some copysets."""
        for i in range(first, min(first + STEP, len(self.groups) + 1)):
            members = [
                st.MemberRecord(member_id=m, learner=False, revision=1) for m in self.groups[i]
            ]
            record = st.CopysetRecord(
                logical_pool_id=1, copyset_id=i, configuration_epoch=1, members=members, revision=1
            )
            copysets.put(txn, record)

    def store_volumes(self, txn: Transaction, first: int) -> None:
        """Writes some volumes, as CreateFile does."""
        last = min(first + STEP, self.volumes)
        for i in range(first, last):
            info = ns.FileInfo(
                id=FOLDER_ID + 1 + i, fileName=volume(i), parentId=FOLDER_ID,
                fileType=ns.INODE_PAGEFILE, owner="copygate", chunkSize=16 << 20, segmentSize=GIB,
                length=100 * GIB, ctime=1, seqNum=1, fileStatus=ns.kFileCreated, blocksize=4096,
                stripeUnit=0, stripeCount=0, poolset="default", uuid=u64(0) + u64(i), features=1,
            )  # fmt: skip
            put_record(txn, Space.FILES, tree.file_key(FOLDER_ID, info.fileName), info)
        if first == 0:
            folder = ns.FileInfo(
                id=FOLDER_ID, fileName=FOLDER, parentId=tree.ROOT_ID, length=0, ctime=1,
                fileType=ns.INODE_DIRECTORY, owner="copygate",
            )  # fmt: skip
            tree.insert(txn, folder)
            txn.put(Space.COUNTERS, b"file_id", u64(FOLDER_ID + 1 + self.volumes))
        txn.put(Space.COUNTERS, tree.ENTRIES + u64(FOLDER_ID), u64(last))
        txn.put(Space.COUNTERS, tree.VOLUMES, u64(last))

    def heartbeat(self, chunkserver_id: int) -> bytes:
        """What a chunkserver says. It leads a third of its copysets."""
        request = cl.HeartbeatRequest(
            chunkserver_id=chunkserver_id, uuid=disk(chunkserver_id), capacity_bytes=1 << 40,
            used_bytes=len(self._held[chunkserver_id]) * GIB, assignment_revision=1,
            installation={"knows_grants": True},
        )  # fmt: skip
        for number in self._held[chunkserver_id]:
            group = self.groups[number]
            leads = group[number // len(group) % ZONES] == chunkserver_id
            report = request.copysets.add(
                logical_pool_id=1, copyset_id=number, leader=leads,
                applied_index=9, member_id=chunkserver_id, term=1, last_index=9, stored_bytes=GIB,
            )  # fmt: skip
            for member in group if report.leader else ():
                report.members_index, report.members_committed = 0, True
                report.members.add(member_id=member, learner=False)
                if member != chunkserver_id:
                    report.progress.add(
                        member_id=member, match_index=9, heard_ms_ago=5, copying=False
                    )
        return request.SerializeToString()


def volume(number: int) -> str:
    """Its name."""
    return f"volume-{number:07}"


async def fill(config: MdsConfig, cluster: Cluster) -> None:
    """Makes the store."""
    server = MdsServer(config)
    await server.start()
    for first in range(0, cluster.volumes, STEP):
        await server.store.run(lambda txn, first=first: cluster.store_volumes(txn, first))
    for first in range(1, len(cluster.groups) + 1, STEP):
        await server.store.run(lambda txn, first=first: cluster.store_copysets(txn, first))
    await server.store.run(cluster.store_servers)
    await server.stop()


class Server:
    """The metadata server, as a process on one core."""

    def __init__(self, folder: Path) -> None:
        ports = []
        for _ in range(2):
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", 0))
                ports.append(f"127.0.0.1:{probe.getsockname()[1]}")
        self.baidu, self.grpc = ports
        command = [sys.executable, __file__, "--serve", str(folder), self.baidu, self.grpc]
        began = time.monotonic()
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        os.sched_setaffinity(self.process.pid, {CORE})
        assert self.process.stdout is not None  # noqa: S101
        self.process.stdout.readline()  # it says so when it is ready
        self.started_s = time.monotonic() - began

    def busy_s(self) -> float:
        """Its processor time so far."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(") ")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory_gib(self) -> float:
        """The most that it had resident."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / (1 << 20)


async def serve(folder: str, baidu: str, grpc_address: str) -> None:
    """The server's process, until it is ended."""
    config = MdsConfig(
        store=Path(folder) / "metadata.sqlite", listen=(baidu,), grpc_listen=(grpc_address,)
    )
    server = MdsServer(config, now_ms=lambda: 1_000_000 + int(time.process_time() * 100))
    await server.start()
    print("ready", flush=True)
    await asyncio.Event().wait()


class Load:
    """Chunkservers that report, and clients that ask; how long each answer took."""

    def __init__(self, cluster: Cluster, server: Server) -> None:
        self.waits: dict[str, list[float]] = defaultdict(list)
        self._cluster = cluster
        self._server = server

    async def _timed(self, what: str, call: Awaitable[object]) -> None:
        start = time.perf_counter()
        await call
        self.waits[what].append(time.perf_counter() - start)

    async def _report(self, channel: grpc.aio.Channel, mine: Sequence[int], until: float) -> None:
        """As often as they are told, evenly; later if too many are not answered yet."""
        beat = channel.unary_unary("/copygate.ClusterService/Heartbeat")
        requests = [self._cluster.heartbeat(i) for i in mine]
        calls: set[asyncio.Task[None]] = set()
        interval_s = max(1, self._cluster.servers / HEARTBEATS_PER_S)
        due = time.monotonic()
        while time.monotonic() < until:
            for request in requests:
                due += interval_s / len(mine)
                await asyncio.sleep(max(0, due - time.monotonic()))
                if len(calls) >= UNANSWERED:
                    await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
                call = asyncio.create_task(self._timed("heartbeat", beat(request)))
                calls.add(call)
                call.add_done_callback(calls.discard)
        await asyncio.gather(*calls)

    async def _ask(self, baidu: BaiduClient, rate: float, until: float) -> None:
        """Opens volumes, allocates segments, lists pages, in turn."""
        pick, kinds = random.Random(2), (self.open, self.allocate, self.list_page)  # noqa: S311
        calls: set[asyncio.Task[None]] = set()
        due, number = time.monotonic(), 0
        while time.monotonic() < until:
            due += 1 / rate
            await asyncio.sleep(max(0, due - time.monotonic()))
            name = f"/{FOLDER}/{volume(pick.randrange(self._cluster.volumes))}"
            work = kinds[number % len(kinds)](baidu, name)
            call = asyncio.create_task(self._timed(kinds[number % len(kinds)].__name__, work))
            calls.add(call)
            call.add_done_callback(calls.discard)
            number += 1
        await asyncio.gather(*calls)

    async def open(self, baidu: BaiduClient, name: str) -> None:
        """Opens a volume."""
        request = ns.OpenFileRequest(fileName=name, owner="copygate", date=now_us())
        answer, _ = await baidu.call(SERVICE, "OpenFile", request, ns.OpenFileResponse)
        assert answer.statusCode == ns.kOK  # noqa: S101

    async def allocate(self, baidu: BaiduClient, name: str) -> None:
        """Allocates a segment, or finds it."""
        request = ns.GetOrAllocateSegmentRequest(
            fileName=name, owner="copygate", date=now_us(), offset=0, allocateIfNotExist=True
        )
        response = ns.GetOrAllocateSegmentResponse
        answer, _ = await baidu.call(SERVICE, "GetOrAllocateSegment", request, response)
        assert answer.statusCode == ns.kOK  # noqa: S101

    async def list_page(self, baidu: BaiduClient, name: str) -> None:
        """Lists a hundred volumes."""
        request = ns.ListDirRequest(
            fileName=f"/{FOLDER}", owner="copygate", date=now_us(), limit=100,
            after=name.rpartition("/")[2],
        )  # fmt: skip
        answer, _ = await baidu.call(SERVICE, "ListDir", request, ns.ListDirResponse)
        assert answer.statusCode == ns.kOK  # noqa: S101

    async def run(self, seconds: float, rate: float) -> None:
        """All of it at once."""
        until = time.monotonic() + seconds
        ids = range(1, self._cluster.servers + 1)
        channels = [grpc.aio.insecure_channel(self._server.grpc) for _ in range(CHANNELS)]
        baidu = BaiduClient(parse_endpoint(self._server.baidu))
        await baidu.connect()
        work = [self._report(c, ids[n::CHANNELS], until) for n, c in enumerate(channels)]
        if rate:
            work.append(self._ask(baidu, rate, until))
        await asyncio.gather(*work)
        await baidu.close()
        for channel in channels:
            await channel.close()


def now_us() -> int:
    """As requests are dated."""
    return time.time_ns() // 1000


async def tell_busy(
    server: Server, what: str, times: int, call: Callable[[int], Awaitable[object]]
) -> None:
    """Prints the server's processor time for one call."""
    before = server.busy_s()
    for number in range(times):
        await call(number)
    print(f"{what:12} {1000 * (server.busy_s() - before) / times:7.2f} ms busy")


async def measure_costs(server: Server, cluster: Cluster) -> None:
    """What each request costs."""
    client, load = MdsClient(server.grpc, timeout_s=60), Load(cluster, server)
    baidu = BaiduClient(parse_endpoint(server.baidu))
    requests = [cluster.heartbeat(i) for i in range(1, cluster.servers + 1)]
    async with grpc.aio.insecure_channel(server.grpc) as channel:
        beat = channel.unary_unary("/copygate.ClusterService/Heartbeat")
        for first in range(0, 2 * len(requests), WARMING):  # it serves when half are heard of
            some = [requests[n % len(requests)] for n in range(first, first + WARMING)]
            await asyncio.gather(*map(beat, some), return_exceptions=True)
        await tell_busy(server, "heartbeat", len(requests), lambda n: beat(requests[n]))
    await tell_busy(server, "status", 10, lambda _: client.status())
    await baidu.connect()
    for kind in (load.open, load.allocate, load.list_page):
        some = [f"/{FOLDER}/{volume(n * 997 % cluster.volumes)}" for n in range(300)]
        await tell_busy(
            server, kind.__name__, len(some), lambda n, kind=kind, some=some: kind(baidu, some[n])
        )
    await baidu.close()
    await client.close()


async def measure(server: Server, cluster: Cluster, seconds: float, rate: float) -> None:
    """Prints what it finds."""
    await measure_costs(server, cluster)
    print(f"start        {server.started_s:7.1f} s")
    print(f"memory       {server.memory_gib():7.2f} GiB")
    if not seconds:
        return
    load = Load(cluster, server)
    before, began = server.busy_s(), time.monotonic()
    await load.run(seconds, rate)
    share = (server.busy_s() - before) / (time.monotonic() - began)
    print(f"all at once: {100 * share:.0f} % of a core")
    for what, waits in sorted(load.waits.items()):
        worst = statistics.quantiles(waits, n=100)[98]
        print(
            f"{what:12} {len(waits) / seconds:7.0f}/s {1000 * statistics.median(waits):8.1f} ms "
            f"median {1000 * worst:8.1f} ms for 99 %"
        )


def main() -> None:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chunkservers", type=int, default=1000)
    parser.add_argument("--copysets", type=int, default=100_000)
    parser.add_argument("--volumes", type=int, default=1_000_000)
    parser.add_argument("--rate", type=float, default=200, help="requests of clients a second")
    parser.add_argument("--seconds", type=float, default=10, help="of all at once; 0: not")
    parser.add_argument("--folder", type=Path, help="keep the store here, and use it again")
    parser.add_argument("--serve", nargs=3, help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.serve:
        asyncio.run(serve(*chosen.serve))
        return
    cluster = Cluster(chosen.chunkservers, chosen.copysets, chosen.volumes)
    with tempfile.TemporaryDirectory(prefix="copygate-bench-") as temporary:
        folder = chosen.folder or Path(temporary)
        folder.mkdir(exist_ok=True)
        config = MdsConfig(
            store=folder / "metadata.sqlite", listen=("127.0.0.1:0",),
            grpc_listen=("127.0.0.1:0",), replicas=3,
        )  # fmt: skip
        if not config.store.exists():
            asyncio.run(fill(config, cluster))
        server = Server(folder)
        try:
            asyncio.run(measure(server, cluster, chosen.seconds, chosen.rate))
        finally:
            server.process.terminate()
            server.process.wait()


if __name__ == "__main__":
    main()
