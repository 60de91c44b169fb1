# SPDX-License-Identifier: BSD-3-Clause
"""The contenders of the block loads: `copygate up`, and its peers on a file of the same disk."""

import contextlib
import dataclasses
import os
import re
import shutil
import tempfile
import urllib.request
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import iscsi
from block_loads import DISK, NBDKIT, QEMU, TGTD, Run
from measure import Job, Result, fio_disk, fio_nbd, peak_memory_bytes
from support.libnbd import unix_uri
from support.process import Daemon, free_address, runs, says, unix_accepts
from support.stack import processes_of
from support.tools import CLEAN_ENV, COPYGATE, run, which
from support.waiting import LIMIT_S, wait_until
from window import Counters


@dataclasses.dataclass(frozen=True)
class Server:
    """One volume or file, and the client that reaches it."""

    client: Callable[[Job], Result]
    folder: Path
    size: int
    cluster: Up | None = None  # a peer has none
    align: str | None = None  # of random requests
    pids: Collection[int] = ()  # of the servers, if paired turns use it

    def run(self, job: Job) -> Run:
        """One run, and what the disk did meanwhile."""
        before = Counters.now(self.folder)
        result = self.client(job)
        after = Counters.now(self.folder)
        figures = {
            "iops": result.iops,
            "p99_ms": result.latency_us["p99"] / 1000,
            "tail_factor": result.latency_us["p99"] / (1e6 * job.depth / result.iops),
            "written_bytes": result.written_bytes,
            "disk_read_bytes": after.device_read_bytes - before.device_read_bytes,
            "cpu_us": result.machine_us,
            "disturbance": result.disturbance
            + (after.stolen_s - before.stolen_s) / (after.at - before.at),
        }
        if "max" in result.latency_us:
            figures["longest_ms"] = result.latency_us["max"] / 1000
        if result.written_bytes and after.device_bytes:  # some file systems have no counters
            stored = result.written_bytes * (self.cluster.replicas if self.cluster else 1)
            figures["disk_factor"] = (after.device_bytes - before.device_bytes) / stored
        if self.cluster:
            figures["memory_mib"] = self.cluster.peak_memory_bytes() / (1 << 20)
        return figures


class Up(contextlib.ExitStack):
    """`copygate up` in a new directory. Its end deletes the data without writing it back."""

    def __init__(
        self,
        folder: Path,
        replicas: int,
        sizes: Mapping[str, int],
        command: str = COPYGATE,
        options: Sequence[str] = (),
    ) -> None:
        super().__init__()
        self.replicas = replicas
        self.folder = Path(tempfile.mkdtemp(prefix="up-", dir=folder))
        self._sizes = sizes
        self._sockets = Path(tempfile.mkdtemp(prefix="cgb-"))
        self._env = {**CLEAN_ENV, "COPYGATE_RUN_FOLDER": str(self._sockets)}
        self._metrics = free_address()
        self._command = command
        words = [command, "up", "--data", str(self.folder / "data"), "--replicas", str(replicas)]
        words += ["--nbd", f"unix:{self._sockets / 'nbd'}", "--metrics", self._metrics, *options]
        words += [f"--volume={name}:{size}" for name, size in sizes.items()]
        log = self.folder / "up.log"
        self._daemon = Daemon("up", words, log, lambda: says(log, "is ready"), env=self._env)
        self._pids: list[int] = []

    def __enter__(self) -> Up:
        with contextlib.ExitStack() as starting:
            starting.callback(self._delete)
            self._pids = processes_of(self._daemon.start().pid)
            self.push(starting.pop_all())
        return self

    def _delete(self) -> None:
        self._daemon.kill()
        wait_until(lambda: not any(map(runs, self._pids)), "the end of the chunkservers")
        shutil.rmtree(self._sockets)
        shutil.rmtree(self.folder)
        os.sync()  # frees the space

    def _processes(self) -> dict[str, int]:
        return {f"up {number}": pid for number, pid in enumerate(self._pids)}

    def nbd(self, volume: str) -> Server:
        """The volume through the built-in NBD server."""
        uri, pids = unix_uri(self._sockets / "nbd", volume), self._processes()
        size = self._sizes[volume]
        return Server(lambda job: fio_nbd(uri, job, pids, self.folder), self.folder, size, self)

    @contextlib.contextmanager
    def python_plugin(self, volume: str) -> Iterator[Server]:
        """The volume through nbdkit and the Python plugin, with the manual's options."""
        socket = self._sockets / "python"
        words = [self._command, "nbd", "serve", volume, "--plugin", "python"]
        words += ["--threads", "32", "--listen", f"unix:{socket}"]
        log = self.folder / "python.log"
        daemon = Daemon("python", words, log, lambda: unix_accepts(socket), env=self._env).start()
        try:
            uri, size = unix_uri(socket, volume), self._sizes[volume]
            pids = self._processes() | {f"nbdkit {pid}": pid for pid in processes_of(daemon.pid)}
            client = partial(fio_nbd, uri, pids=pids, workdir=self.folder)
            yield Server(client, self.folder, size, self, pids=pids.values())
        finally:
            daemon.stop()

    def iscsi(self, volume: str, program: Path) -> Server:
        """The volume through a tgtd, which keeps it open. `program` is the initiator."""
        [mds] = self._sockets.glob("*/mds")
        lun = ["--bstype", "copygate", "-b", volume, "--bsopts", f"mds=unix:{mds}"]
        tgtd = iscsi.Target("ours", lun, self.folder, 20, tuned=True, ours=True).start()
        self.callback(tgtd.kill)
        pids, size = self._processes() | {"tgtd": tgtd.pid}, self._sizes[volume]
        return Server(
            lambda job: iscsi.run_load(program, [tgtd.url], job, pids), self.folder, size, self
        )

    def copygate(self, *words: str) -> None:
        """Runs a command of this cluster's build."""
        run(self._command, *words, env=self._env)

    def snapshot(self, action: str, name: str) -> None:
        """Creates or deletes one."""
        self.copygate("snapshot", action, name)

    def has_dirty_chunks(self) -> bool:
        """With one replica: whether a checkpoint has yet to save something."""
        with urllib.request.urlopen(f"http://{self._metrics}/metrics", timeout=LIMIT_S) as page:
            text = page.read().decode()
        [count] = re.findall(r"^copygate_chunkserver_dirty_chunks\S* (.+)$", text, re.MULTILINE)
        return float(count) > 0

    def peak_memory_bytes(self) -> int:
        """The largest of the chunkservers. A single chunkserver is a part of `copygate up`."""
        files = (self.folder / "data").glob("chunkserver-*.pid")
        pids = [int(file.read_text()) for file in files] if self.replicas > 1 else self._pids[:1]
        return max(map(peak_memory_bytes, pids))


@contextlib.contextmanager
def peers(folder: Path, size: int, program: Path | None = None) -> Iterator[dict[str, Server]]:
    """The peers, all on one filled file, and all durable. tgtd needs the initiator `program`."""
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        sockets = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="cgb-")))
        file = folder / "file"
        fio_disk(file, Job("write", "1m", 8, str(size)), folder)

        def nbd(command: str, *options: str) -> Server:
            socket = sockets / command
            words = [which(command) or command]
            words += [option.replace("SOCKET", str(socket)) for option in options]
            log = folder / f"{command}.log"
            daemon = Daemon(command, words, log, lambda: unix_accepts(socket), env=CLEAN_ENV)
            running.callback(daemon.start().kill)
            uri, pids = unix_uri(socket), {command: daemon.pid}
            client = partial(fio_nbd, uri, pids=pids, workdir=folder)
            return Server(client, folder, size, pids=pids.values())

        qemu = ("--persistent", "--shared=8", "--format=raw", "--cache=directsync", "--aio=native")
        fua = ("--filter=fua", "file", str(file), "fuamode=force")
        found = {
            DISK: Server(lambda job: fio_disk(file, job, folder), folder, size),
            QEMU: nbd("qemu-nbd", *qemu, "--socket=SOCKET", str(file)),
            NBDKIT: nbd("nbdkit", "--foreground", "--unix", "SOCKET", *fua),
        }
        if program:
            lun = ["--bstype", "rdwr", "-b", str(file), "--bsoflags", "direct:sync"]
            tgtd = iscsi.Target(TGTD, lun, folder, 21, tuned=True, ours=False).start()
            running.callback(tgtd.kill)
            pids = {"tgtd": tgtd.pid}
            found[TGTD] = Server(
                lambda job: iscsi.run_load(program, [tgtd.url], job, pids), folder, size
            )
        yield found
