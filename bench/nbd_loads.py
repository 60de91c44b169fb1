# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up` beside the NBD servers that people use for a file on the same disk."""

import shutil
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Any

from loads import say
from measure import CACHE_IT, CACHED, Job, Result, drop_cached, fio_nbd, median_result
from support.doors import choice
from support.libnbd import unix_uri
from support.process import Daemon, unix_accepts
from support.stack import processes_of
from support.tools import CLEAN_ENV, COPYGATE, which
from window import settle

UP = "copygate up"
UP_NBDKIT = "copygate up, nbdkit"
UP_NEVER = "copygate up, no backlog"
QEMU = "qemu-nbd, directsync"
FILE = "nbdkit file, FUA forced"
MEMORY = "nbdkit memory"
SPAN = "2g"
LARGE_GIB = 256
_OURS = {UP: choice("core"), UP_NBDKIT: choice("c"), UP_NEVER: ("--backlog", "never")}


class NbdLoads:
    """The store, by its own server and by nbdkit, and its rivals; each has `gib` GiB."""

    def __init__(self, folder: Path, *, rounds: int, seconds: float, gib: int = 2) -> None:
        self._folder = folder / f"nbd-{gib}g"
        self._folder.mkdir()
        self._gib = gib
        self._rounds = rounds
        self._seconds = seconds
        self._sockets = Path(tempfile.mkdtemp(prefix="cgb-"))
        self._servers: dict[str, Daemon] = {}

    def _start(self, name: str, program: str, *arguments: str) -> None:
        number = len(self._servers)
        socket = self._sockets / str(number)
        words = [which(program) or program, *arguments]
        self._servers[name] = Daemon(
            name,
            [word.replace("SOCKET", str(socket)) for word in words],
            self._folder / f"nbd{number}.log",
            lambda: unix_accepts(socket),
            env=CLEAN_ENV,
        ).start()

    def __enter__(self) -> "NbdLoads":
        for number, (name, more) in enumerate(_OURS.items()):
            data = self._folder / f"up-{number}"
            options = ("--volume", f"v:{self._gib}G", "--nbd", "unix:SOCKET", *more)
            self._start(name, COPYGATE, "up", "--data", str(data), *options)
        for rival in ("qemu", "nbdkit"):
            with (self._folder / rival).open("wb") as image:
                image.truncate(self._gib << 30)
        qemu = ("--persistent", "--shared=8", "--format=raw", "--cache=directsync", "--aio=native")
        self._start(QEMU, "qemu-nbd", *qemu, "--socket=SOCKET", str(self._folder / "qemu"))
        nbdkit = ("--foreground", "--unix", "SOCKET")
        fua = ("--filter=fua", "file", str(self._folder / "nbdkit"), "fuamode=force")
        self._start(FILE, "nbdkit", *nbdkit, *fua)
        self._start(MEMORY, "nbdkit", *nbdkit, "memory", "size=2G")
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for daemon in self._servers.values():
            daemon.stop()
        for folder in (self._sockets, self._folder):
            shutil.rmtree(folder, ignore_errors=True)

    def run(self, name: str, job: Job) -> Result:
        """One run of fio on the server `name`."""
        socket = self._sockets / str(list(self._servers).index(name))
        export = "v" if name in _OURS else ""
        server, *children = processes_of(self._servers[name].pid)
        pids = {"server": server} | {f"child {n}": pid for n, pid in enumerate(children, 1)}
        return fio_nbd(unix_uri(socket, export), job, pids, self._folder)

    def _compare(
        self, what: str, job: Job, *names: str, cached: bool | None = None
    ) -> dict[str, Any]:
        results: dict[str, list[Result]] = {name: [] for name in names}
        for turn in range(self._rounds):
            for name in names:
                if cached:
                    self.run(name, CACHE_IT)
                elif cached is not None:
                    drop_cached(self._folder)
                elif name in _OURS:
                    self.run(name, job)  # an empty log takes some writes without a checkpoint
                results[name].append(self.run(name, job))
                if cached is None:
                    settle(self._folder)
                say(f"  {what}, turn {turn + 1}: {name}: {results[name][-1].iops:,.0f}/s")
        return {name: median_result(found).as_dict() for name, found in results.items()}

    def measure(self) -> dict[str, Any]:
        """All of it, in turns."""
        for name in self._servers:
            say(f"  filling: {name}")
            self.run(name, Job("write", "1m", 8, SPAN, io_size="4g"))  # the log grows, too
        small, seconds = "4k", self._seconds
        writers = (UP, UP_NBDKIT, QEMU, FILE)
        found = {
            f"nbd-randwrite-{depth}": self._compare(
                f"NBD, 4K write, depth {depth}",
                Job("randwrite", small, depth, SPAN, seconds=seconds),
                *writers,
                UP_NEVER,
            )
            for depth in (1, 32)
        }
        write = Job("write", "1m", 8, SPAN, seconds=seconds)
        found["nbd-write-1m"] = self._compare("NBD, 1M write", write, *writers)
        read = Job("randread", small, 32, SPAN, seconds=seconds)
        found["nbd-uncached-32"] = self._compare(
            "NBD, 4K uncached read", read, UP, UP_NBDKIT, QEMU, cached=False
        )
        read = Job("randread", small, 32, CACHED, seconds=seconds)
        found["nbd-randread-32"] = self._compare(
            "NBD, 4K cached read", read, UP, UP_NBDKIT, FILE, MEMORY, cached=True
        )
        return found

    def measure_scattered(self) -> dict[str, Any]:
        """A block in every second MiB: all chunks are in use, and the disk need not hold them."""
        span, names = f"{self._gib}g", (UP, QEMU, FILE)
        for name in names:
            say(f"  filling: {name}")
            self.run(name, Job("write:2044k", "4k", 32, span, io_size=f"{self._gib * 2}m"))
        write, read = (
            Job(rw, "4k", 32, span, seconds=self._seconds, align="2m")
            for rw in ("randwrite", "randread")
        )
        where = f"all over {self._gib} GiB"
        return {
            "nbd-large-randwrite-32": self._compare(f"NBD, 4K write {where}", write, *names),
            "nbd-large-uncached-32": self._compare(
                f"NBD, 4K uncached read {where}", read, UP, QEMU, cached=False
            ),
        }
