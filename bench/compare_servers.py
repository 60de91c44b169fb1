# SPDX-License-Identifier: BSD-3-Clause
"""The contenders of compare.py. Each has one volume, and the client that reaches it."""

import contextlib
import dataclasses
import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import iscsi
from block_loads import TGTD
from block_servers import Server
from ceph_peer import TunedCeph
from compat.releases import CURRENT, Build
from measure import ENGINE, Job, Result, drop_cached, fio_with
from support.ceph import POOL, USER
from support.iscsi_service import PREFIX, Iscsi, reaches
from support.process import free_port
from support.secured import SecuredStack
from support.stack import processes_of
from support.waiting import wait_until
from tls import loopback_bytes, over_tcp

_COMMAND_BYTES = 256 << 10
"""The longest command of Microsoft's initiator: MaxTransferLength in the registry."""
_VOLUME = "bench"


@dataclasses.dataclass(frozen=True)
class Contender:
    """`snapshot` takes "create" or "delete", and the snapshot's name."""

    server: Server
    drop_cache: Callable[[], object] = lambda: None
    snapshot: Callable[[str, str], object] = lambda _action, _name: None


def _named(pids: Sequence[int]) -> dict[str, int]:
    return {str(pid): pid for pid in pids}


def _over_iscsi(initiator: Path, url: str, pids: Sequence[int], job: Job) -> Result:
    parts = max(1, iscsi.in_bytes(job.block) // _COMMAND_BYTES)
    return iscsi.run_load(initiator, [url], job, _named(pids), parts)


@contextlib.contextmanager
def copygate(
    folder: Path,
    size: int,
    initiator: Path | None,
    build: Build = CURRENT,
    *,
    deployed: bool = False,
) -> Iterator[Contender]:
    """Three replicas with TLS, as if each process had its own machine.

    The client is `initiator` with `copygate iscsi serve`, or else fio with our engine. With
    `deployed`, it is on the machine of the first replica.
    """
    stack = SecuredStack(
        folder, replicas=3, env={"COPYGATE_LOCAL_READS": "on" if deployed else "off"}
    )
    for daemon in (stack.mds, *stack.chunkservers):
        daemon.argv[0] = str(build.copygate)
    with over_tcp(stack, str(size), deployed=deployed), contextlib.closing(Iscsi(stack)) as gateway:
        pids = [daemon.pid for daemon in (stack.mds, *stack.chunkservers)]
        options = [f"--ioengine={ENGINE}", f"--mds={stack.mds_address}", f"--volume={_VOLUME}"]
        load = partial(fio_with, options, pids=_named(pids), workdir=folder, env=stack.env)
        if initiator:
            gateway.daemon.argv[0] = str(build.copygate)
            identity = stack.user(gateway.name, ["gateway"])
            gateway.daemon.environment["COPYGATE_IDENTITY"] = str(identity)
            gateway.daemon.start()
            portal = f"127.0.0.1:{free_port()}"
            gateway.export(_VOLUME, "--portal", portal)
            wait_until(lambda: reaches(portal, _VOLUME), "the LUN")
            pids += processes_of(gateway.daemon.pid)
            load = partial(_over_iscsi, initiator, f"iscsi://{portal}/{PREFIX}:{_VOLUME}/1", pids)

        def client(job: Job) -> Result:
            before, result = loopback_bytes(), load(job)
            hops = (loopback_bytes() - before) / (result.bytes_per_second * (job.seconds or 1))
            if job.seconds and not deployed and hops < (1.9 if initiator else 0.9):
                raise RuntimeError("the data did not reach the chunkservers over TCP")
            return result

        yield Contender(
            Server(client, folder, size, pids=pids),
            partial(drop_cached, folder, sync=False),
            lambda action, name: stack.copygate("snapshot", action, f"{_VOLUME}@{name}"),
        )


@contextlib.contextmanager
def ceph(
    folder: Path, size: int, initiator: Path | None, *, deployed: bool = False
) -> Iterator[Contender]:
    """The client is `initiator` with tgtd's rbd backing store, or else fio with its rbd engine."""
    with contextlib.ExitStack() as running:
        cluster = running.enter_context(TunedCeph(folder, osd_mib=(size >> 20) + 3072))
        if deployed:
            cluster.read_locally()
        image = cluster.create_image(size)
        pids = [daemon.pid for daemon in (cluster.mon, *cluster.osds)]
        options = ["--ioengine=rbd", f"--clientname={USER}", f"--pool={POOL}"]
        options += [f"--rbdname={image}", "--invalidate=0"]
        load = partial(fio_with, options, pids=_named(pids), workdir=folder, env=cluster.env)
        if initiator:
            lun = ["--bstype", "rbd", "-b", f"{POOL}/{image}"]
            lun += ["--bsopts", f"conf={cluster.conf};id={USER}"]
            threads = ("--nr_iothreads", "32")  # one for each command in flight
            tgtd = iscsi.Target(
                "ceph", lun, folder, 25, tuned=True, ours=False, env=cluster.env, options=threads
            ).start()
            running.callback(tgtd.kill)
            pids.append(tgtd.pid)
            load = partial(_over_iscsi, initiator, tgtd.url, pids)

        def snapshot(action: str, name: str) -> None:
            cluster.rbd("snap", {"delete": "rm"}.get(action, action), f"{image}@{name}")

        yield Contender(Server(load, folder, size, pids=pids), cluster.drop_cache, snapshot)


@contextlib.contextmanager
def plain_tgtd(folder: Path, size: int, initiator: Path) -> Iterator[Contender]:
    """tgtd on a file. Reads use the page cache, and writes are direct and durable."""
    folder.mkdir()
    (file := folder / "file").touch()
    os.truncate(file, size)
    lun = ["--bstype", "rdwr", "-b", str(file)]
    tgtd = iscsi.Target(TGTD, lun, folder, 24, tuned=True, ours=False).start()
    try:
        durable = tgtd.add_lun(2, [*lun, "--bsoflags", "direct:sync"])

        def client(job: Job) -> Result:
            if "write" in job.rw:
                drop_cached(folder, sync=False)  # cached pages slow direct IO down
            url = durable if "write" in job.rw else tgtd.url
            return _over_iscsi(initiator, url, [tgtd.pid], job)

        yield Contender(Server(client, folder, size, pids=[tgtd.pid]))
    finally:
        tgtd.kill()
