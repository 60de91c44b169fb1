# SPDX-License-Identifier: BSD-3-Clause
"""A real store on this machine: MDS, chunkservers, gateways, each a process of `copygate`.

    with Stack(folder) as stack:
        stack.create_volume("disk", "1G")
        gateway = stack.gateway("disk")
        ... gateway.uri ...

With replicas=3 there are three chunkservers, in zones of their own; `add_chunkserver` starts more.
With the addresses of etcd there are three metadata servers.
With a Ceph cluster there is no chunkserver, and `create_volume` links a new image.
By default everything listens on free ports of 127.0.0.1 and on unix sockets.
Usable from scripts.
"""

import contextlib
import os
import re
import shutil
import signal
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

from gateway.api.volumes import Volumes
from gateway.base.session import Session
from gateway.errors import UnavailableError
from support.ceph import POOL, USER, Ceph
from support.doors import choice
from support.etcd import Etcd
from support.forked import copygate_after
from support.libnbd import unix_uri
from support.process import Daemon, ProcessError, free_port, says, tail, tcp_accepts, unix_accepts
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json
from support.waiting import LIMIT_S, PATIENCE, wait_until

REGISTERED = " ready at "
"""Printed after a chunkserver's first heartbeat. Until then the MDS counts it as offline."""
SHORT_LEASE_S = 8 * PATIENCE
"""For restart_mds(), in tests that wait for a lease to expire."""
_MDS_SETTINGS = """
import functools
from gateway.mds.config import MdsConfig
MdsConfig.__init__ = functools.partialmethod(MdsConfig.__init__, **{})
"""


class Gateway:
    """One server that exports one volume, on a unix socket or a TCP port."""

    def __init__(self, daemon: Daemon, uri: str, socket: Path | None, port: int | None) -> None:
        self.daemon = daemon
        self.uri = uri
        self.socket = socket
        self.port = port


class Stack:
    """The processes of one store; started by start() or `with`, ended by stop() or its end."""

    def __init__(
        self,
        folder: Path,
        *,
        chunkserver_options: Sequence[str] = (),
        mds_options: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        data: Path | None = None,
        replicas: int = 1,
        etcd: Sequence[str] = (),
        ceph: Ceph | None = None,
        chunkserver_host: str = "127.0.0.1",
        disks: int = 1,
    ) -> None:
        """With several `disks`, each zone is a machine, named node1, node2 and so on."""
        self.chunkserver_host = chunkserver_host
        self.folder = folder
        self.folder.mkdir(parents=True, exist_ok=True)
        self.replicas = replicas
        # Unix socket paths hold 107 bytes at most, pytest's folders can be longer.
        self.sockets = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
        state = {"XDG_STATE_HOME": str(folder / "state")}  # NBD servers record clients by port
        self.env = {**(ceph.env if ceph else CLEAN_ENV), **state, **(env or {})}
        self.ceph = ceph
        self.images: dict[str, str] = {}
        self.gateways: list[Gateway] = []
        self.mds_ports: list[int] = []
        self.grpc_ports: list[int] = []
        shared = ("--etcd", ",".join(etcd)) if etcd else ()
        names = ("mds-1", "mds-2", "mds-3") if etcd else ("mds",)
        self.metadata_servers = [
            self._new_metadata_server(name, (*shared, *mds_options)) for name in names
        ]
        self.data_folders: list[Path] = []
        self.chunkserver_ports: list[int] = []
        self.chunkservers: list[Daemon] = []
        self._chunkserver_options = chunkserver_options
        for number in () if ceph else range(replicas * disks):
            name = "chunkserver" if replicas * disks == 1 else f"chunkserver-{number + 1}"
            machine = f"node{number % replicas + 1}"
            place = ("--zone", machine, "--server", machine) if disks > 1 else ()
            self._new_chunkserver(name, data or folder / name, place)

    def _new_metadata_server(self, name: str, options: Sequence[str]) -> Daemon:
        port, grpc_port = free_port(), free_port()
        self.mds_ports.append(port)
        self.grpc_ports.append(grpc_port)
        return Daemon(
            name,
            [
                *(COPYGATE, "mds", "--data", str(self.folder / name)),
                *("--listen", f"127.0.0.1:{port}", "--grpc-listen", f"127.0.0.1:{grpc_port}"),
                *(("--replicas", str(self.replicas)) if self.replicas > 1 else ()),
                *options,
            ],
            self.folder / f"{name}.log",
            lambda: tcp_accepts(port) and tcp_accepts(grpc_port),
            env=self.env,
        )

    @property
    def mds(self) -> Daemon:
        """The first one."""
        return self.metadata_servers[0]

    def leading_metadata_server(self, etcd: Etcd) -> Daemon:
        """The one that etcd names."""
        key = ("get", "copygate/leader", "--print-value-only")
        port = int(wait_until(lambda: etcd.ctl(*key).stdout.strip().rpartition(":")[2], "a leader"))
        return self.metadata_servers[self.grpc_ports.index(port)]

    @property
    def mds_port(self) -> int:
        """Of the first one."""
        return self.mds_ports[0]

    @property
    def grpc_port(self) -> int:
        """Of the first one."""
        return self.grpc_ports[0]

    def _new_chunkserver(self, name: str, data: Path, options: Sequence[str]) -> Daemon:
        port = free_port()
        zone = ("--zone", f"z{len(self.chunkservers) + 1}") if self.replicas > 1 else ()
        daemon = Daemon(
            name,
            [
                *(COPYGATE, *self._mds_options, "chunkserver", "--data", str(data)),
                *("--listen", f"{self.chunkserver_host}:{port}"),
                *(*zone, *self._chunkserver_options, *options),
            ],
            self.folder / f"{name}.log",
            lambda: tcp_accepts(port, self.chunkserver_host),
            env=self.env,
        )
        self.data_folders.append(data)
        self.chunkserver_ports.append(port)
        self.chunkservers.append(daemon)
        return daemon

    def add_chunkserver(self, *options: str) -> Daemon:
        """Starts another one, in a zone of its own unless `options` say otherwise."""
        name = f"chunkserver-{len(self.chunkservers) + 1}"
        daemon = self._new_chunkserver(name, self.folder / name, options)
        daemon.start()
        wait_until(lambda: says(daemon.log, REGISTERED), "registration")
        return daemon

    @property
    def chunkserver(self) -> Daemon:
        """The first one."""
        return self.chunkservers[0]

    @property
    def chunkserver_port(self) -> int:
        """Of the first one."""
        return self.chunkserver_ports[0]

    @property
    def data(self) -> Path:
        """The folder of the first one."""
        return self.data_folders[0]

    @property
    def mds_address(self) -> str:
        """What clients of the IO core are given as `mds`."""
        return ",".join(f"127.0.0.1:{port}" for port in self.mds_ports)

    @property
    def _grpc_address(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self.grpc_ports)

    @property
    def _mds_options(self) -> list[str]:
        return ["--mds", self.mds_address, "--mds-grpc", self._grpc_address]

    def start(self) -> Stack:
        """Starts MDS and chunkservers; every copyset has a leader afterwards."""
        for server in self.metadata_servers:
            server.start()
        # One after the other: their ids are in the order of the list. A chunkserver serves before
        # the MDS knows it; volumes can be placed only afterwards.
        for daemon in self.chunkservers:
            daemon.start()
            wait_until(lambda log=daemon.log: says(log, REGISTERED), "registration")
        if self.chunkservers:
            self.wait_for_leaders()
        return self

    def wait_for_leaders(self) -> None:
        """Waits until every copyset has a leader."""

        def led() -> bool:
            try:
                copysets = session.status().copysets
            except UnavailableError:
                return False
            return copysets.copysets > 0 and copysets.leaderless == 0

        with self.new_session() as session:
            wait_until(led, "leaders of all copysets", interval=0.02)

    def new_session(self) -> Session:
        """A session of the library, with the identity that the commands use."""
        identity = self.env.get("COPYGATE_IDENTITY", "none")
        return Session(self.mds_address, self._grpc_address, identity=identity)

    def restart_mds(self, **settings: float) -> None:
        """Restarts the only MDS with fields of MdsConfig that have no option, such as `lease_s`."""
        self.mds.stop()
        self.mds.argv[: self.mds.argv.index("mds")] = copygate_after(_MDS_SETTINGS.format(settings))
        self.mds.start()
        if self.chunkservers:
            self.wait_for_leaders()

    def chunkserver_metric(self, name: str, number: int = 0) -> float:
        """`name` without its prefix, with labels if it has some. `number`: in `chunkservers`."""
        address = f"http://{self.chunkserver_host}:{self.chunkserver_ports[number]}/metrics"
        with urllib.request.urlopen(address, timeout=LIMIT_S) as page:
            text = page.read().decode()
        [value] = re.findall(rf"^copygate_chunkserver_{re.escape(name)} (.+)$", text, re.M)
        return float(value)

    def copysets(self) -> list[Any]:
        """What `copygate copyset list` says."""
        return list(self.copygate_json("copyset", "list"))

    def stop_gateways(self, *, clean: bool = True) -> None:
        """Ends the NBD servers."""
        for gateway in reversed(self.gateways):
            # nbdkit waits for its clients to go, however long; a test may have left one connected.
            with contextlib.suppress(ProcessError):
                gateway.daemon.stop(timeout=1 if clean else 0)

    def stop(self, *, clean: bool = True) -> None:
        """Ends everything; `clean` asks politely and raises if something needed force."""
        problems: list[str] = []
        self.stop_gateways(clean=clean)
        for daemon in (*self.chunkservers, *self.metadata_servers):
            if not clean:
                daemon.kill()
                continue
            try:
                daemon.stop()
            except ProcessError as error:
                problems.append(str(error))
        shutil.rmtree(self.sockets, ignore_errors=True)
        if problems:
            raise ProcessError("\n".join(problems))

    def __enter__(self) -> Stack:
        try:
            return self.start()
        except BaseException:
            self.stop(clean=False)
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop(clean=error is None)

    def copygate(self, *arguments: str | Path, **kwargs: Any) -> Any:
        """Runs `copygate` against this store."""
        return copygate(*self._mds_options, *arguments, env=self.env, **kwargs)

    def copygate_json(self, *arguments: str | Path, **kwargs: Any) -> Any:
        """The same with --json; returns the parsed answer."""
        return copygate_json(*self._mds_options, *arguments, env=self.env, **kwargs)

    def create_volume(self, name: str, size: str) -> None:
        """Creates a volume; the size as people write it."""
        if self.ceph:
            image = self.images[name] = self.ceph.create_image(size)
            self.copygate("volume", "link", name, f"rbd:{POOL}/{image}", "--ceph-user", USER)
        else:
            with self.new_session() as session:
                Volumes(session).create(name, size)

    def gateway_daemon(
        self,
        volume: str,
        *,
        door: str = "core",
        tcp: bool = False,
        options: Sequence[str] = (),
    ) -> Gateway:
        """A gateway that is not started yet."""
        number = len(self.gateways)
        port = free_port() if tcp else None
        socket = None if tcp else self.sockets / f"nbd{number}"
        where = f"tcp:127.0.0.1:{port}" if tcp else f"unix:{socket}"
        uri = f"nbd://127.0.0.1:{port}/{volume}" if tcp else unix_uri(str(socket), volume)

        def ready() -> bool:
            return tcp_accepts(port) if port else unix_accepts(Path(str(socket)))

        daemon = Daemon(
            f"gateway-{number}",
            [
                *(COPYGATE, *self._mds_options, "nbd", "serve", volume),
                *("--listen", where, *choice(door), *options),
            ],
            self.folder / f"gateway-{number}.log",
            ready,
            env=self.env,
        )
        gateway = Gateway(daemon, uri, socket, port)
        self.gateways.append(gateway)
        return gateway

    def gateway(
        self,
        volume: str,
        *,
        door: str = "core",
        tcp: bool = False,
        options: Sequence[str] = (),
    ) -> Gateway:
        """Exports a volume through one of DOORS."""
        gateway = self.gateway_daemon(volume, door=door, tcp=tcp, options=options)
        gateway.daemon.start()
        return gateway

    def logs(self) -> str:
        """The ends of all logs, for the report of a failure."""
        return "\n".join(
            f"===== {log.name}\n{tail(log, 60)}" for log in sorted(self.folder.glob("*.log"))
        )


@contextlib.contextmanager
def temporary_stack(
    base: Path | None = None, *, keep: bool = False, **kwargs: Any
) -> Iterator[Stack]:
    """A stack in a new folder under `base`; removed afterwards, but not after a failure."""
    folder = Path(tempfile.mkdtemp(prefix="copygate-", dir=base))
    try:
        with Stack(folder, **kwargs) as stack:
            yield stack
    except BaseException:
        print(f"the store's files and logs are kept in {folder}", flush=True)
        raise
    if not keep:
        shutil.rmtree(folder, ignore_errors=True)


@contextlib.contextmanager
def hanging(*daemons: Daemon) -> Iterator[None]:
    """They and their children stand still inside: SIGSTOP, then SIGCONT."""
    pids = [pid for daemon in daemons for pid in processes_of(daemon.pid)]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        tasks = [Path(f"/proc/{pid}/task") for pid in pids]
        wait_until(lambda: all(map(_all_stopped, tasks)), "all threads to stop")
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _all_stopped(threads: Path) -> bool:
    """By /proc: the state stands behind the name, which may have blanks and brackets."""
    stats = [(thread / "stat").read_text() for thread in threads.iterdir()]
    return all(stat.rpartition(")")[2].split()[0] == "T" for stat in stats)


def processes_of(pid: int) -> list[int]:
    """A process and all its descendants."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
                children.setdefault(int(fields[1]), []).append(int(entry.name))
    found = [pid]
    for parent in found:
        found += children.get(parent, [])
    return [p for p in found if os.path.exists(f"/proc/{p}")]  # noqa: PTH110
