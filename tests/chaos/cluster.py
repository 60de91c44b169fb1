# SPDX-License-Identifier: BSD-3-Clause
"""An MDS, chunkservers and clients, each on a host of its own, and what can be done to them."""

import contextlib
import errno
import itertools
import json
import shutil
import signal
import socket
import sys
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Any

from support.forked import copygate_after
from support.process import Daemon, says
from support.tools import COPYGATE, ROOT, ToolError, run
from support.waiting import wait_until

from chaos import replicas
from chaos.client import FENCED, parse_layout
from chaos.disks import Disk
from chaos.history import FAILED, READ, SEEN, WRITE, WRITTEN, Follower, Record
from chaos.metadata import FIRST, MetadataServers
from chaos.network import Network
from chaos.secured import ADMIN, Identities
from chaos.shims import Shims

_CHUNKSERVER = 6710
_VOLUME = "4G"
_COPYSETS = 12
_REGISTERED = "registered as chunkserver"
# Runs of cells in three chunks of the first segment, over a chunk's border, and in the second
# segment. Each starts in the middle of a block of 4 KiB.
_CELLS = 12
_CHUNK, _SEGMENT = 16 << 20, 1 << 30
_STARTS = (2048, 2 * _CHUNK - 3072, 5 * _CHUNK + 7 * 512, 9 * _CHUNK + 2048, _SEGMENT + 2048)
# That a chunkserver may have open: few, so that connections can use them up.
FILES = 256
_WITH_FEW_FILES = copygate_after(
    f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, ({FILES}, {FILES}))"
)
LAYOUT = ",".join(f"{start}:{_CELLS}" for start in _STARTS)


@dataclass(frozen=True)
class Role:
    """What a client does, over all its lives."""

    name: str
    host: str
    volume: str
    mode: str
    threads: int = 4


class ClientProcess:
    """One client; killed and started again it is another to the store, with a file of its own."""

    _numbers = itertools.count(1)

    def __init__(self, role: Role, cluster: Cluster, seed: int) -> None:
        self.role = role
        self._network = cluster.network
        self._shims = cluster.shims
        self._mds = cluster.metadata.address
        self._folder = cluster.folder
        self._seed = seed
        self._layout = parse_layout(LAYOUT)
        self.lives: list[list[Record]] = []
        self.daemon: Daemon | None = None
        self._follower: Follower | None = None
        self._begun: dict[int, Record] = {}
        self.failures = 0
        self.may_lack_space = False
        self.longest_s = 0.0
        self._mark = 0
        self._threads: dict[int, int] = {}
        self._regions: dict[int, int] = {}

    def launch(self, *, once: bool = False) -> None:
        """Starts a new life; does not wait."""
        number = next(self._numbers)
        name = f"{self.role.name}-{number}"
        history = self._folder / f"{name}.history"
        argv = [sys.executable, "-P", "-m", "chaos.client", "--mds", self._mds]
        argv += ["--volume", self.role.volume, "--mode", self.role.mode, "--layout", LAYOUT]
        argv += ["--client", str(number), "--threads", str(self.role.threads)]
        argv += ["--history", str(history), "--seed", str(self._seed)]
        argv += ["--long", "25" if self.role.mode == "read-only" else "0"]
        if once:
            argv.append("--once")
        log = self._folder / f"{name}.log"
        env = {**self._shims.environment(self.role.host), "PYTHONPATH": str(ROOT / "tests")}
        self._follower = Follower(history)
        self._begun = {}
        self.lives.append([])
        self.daemon = Daemon(
            name,
            self._network.argv(self.role.host, argv),
            log,
            lambda: says(log, "opened"),
            env=env,
        )
        self.daemon.launch()

    def kill(self) -> None:
        """kill -9."""
        assert self.daemon is not None
        self.daemon.kill()
        self.poll()

    def finish(self) -> None:
        """Lets the operations under way end, and the process. AssertionError if it fails."""
        assert self.daemon is not None
        self.daemon.wait_ready()
        self.daemon.send_signal(signal.SIGTERM)
        self.join()

    def join(self) -> None:
        """Waits for its end."""
        assert self.daemon is not None
        status = self.daemon.wait()
        self.poll()
        assert status == 0, f"{self.daemon.name} ended with {status}: {self._tail()}"

    def check(self) -> None:
        """AssertionError if it died by itself."""
        assert self.daemon is not None
        if not self.daemon.running:
            status = self.daemon.wait()
            why = "the volume was taken over" if status == FENCED else f"status {status}"
            raise AssertionError(f"{self.daemon.name} ended by itself, {why}: {self._tail()}")

    def _tail(self) -> str:
        assert self.daemon is not None
        return self.daemon.log.read_text(errors="replace")[-2000:]

    def mark(self) -> None:
        """From now on resume_time() counts."""
        self.poll()
        self._mark = time.monotonic_ns()
        self._threads = {}
        self._regions = {}

    def poll(self) -> None:
        """Takes in what the process has noted since."""
        if self._follower is None:
            return
        for record in self._follower.read():
            self.lives[-1].append(record)
            if record.event in {READ, WRITE}:
                self._begun[record.thread] = record
            elif record.event in {SEEN, WRITTEN, FAILED}:
                self._ended(record)

    def _ended(self, record: Record) -> None:
        begin = self._begun[record.thread]
        if record.event != SEEN or record.cell == begin.cell + begin.count - 1:
            del self._begun[record.thread]
        self.longest_s = max(self.longest_s, (record.time - begin.time) / 1e9)
        if record.event == FAILED:
            self.failures += not (self.may_lack_space and record.value == errno.ENOSPC)
        elif begin.time >= self._mark:
            self._threads.setdefault(record.thread, record.time)
            self._regions.setdefault(self._layout.region_of(record.cell), record.time)

    def stuck(self) -> str:
        """What has been under way for more than a second."""
        now = time.monotonic_ns()
        return ", ".join(
            f"{'write' if begin.event == WRITE else 'read'} of cells {begin.cell}+{begin.count} "
            f"for {(now - begin.time) / 1e9:.1f} s"
            for begin in self._begun.values()
            if now - begin.time > 1e9
        )

    def resume_time(self) -> float | None:
        """Seconds from mark() until operations that began later had ended well, one at least of
        each thread and in each region. None: not yet. What was under way at mark() has ended
        by then, since a thread does one thing at a time."""
        self.poll()
        if len(self._regions) < len(self._layout.regions) or len(self._threads) < self.role.threads:
            return None
        return (max(*self._regions.values(), *self._threads.values()) - self._mark) / 1e9


class Cluster:
    """Starts everything; the methods are what a campaign does to it."""

    def __init__(
        self,
        folder: Path,
        network: Network,
        hosts: Sequence[str],
        *,
        replica_count: int,
        megabytes: int,
        wal_size: str,
        breakable: Sequence[str],
        operator: str,
        metadata_hosts: Sequence[str] = (FIRST,),
        zones: Mapping[str, Sequence[str]] = MappingProxyType({}),
        identities: Identities | None = None,
        preload: bool = True,
        witness: str | None = None,
    ) -> None:
        self._has_witness = witness is not None
        self.folder = folder
        self.zones = zones
        """Their hosts, with that of a metadata server each. Without any, a chunkserver is one."""
        self.network = network
        self._operator = operator
        """Where commands run: a host that is never cut off from the metadata servers."""
        self.shims = Shims(folder, identities, preload=preload)
        self.identities = identities
        self._wal_size = wal_size
        self.disks = {host: Disk(folder, host, megabytes) for host in hosts}
        replicated = ("--replicas", str(replica_count), "--copysets", str(_COPYSETS))
        self.metadata = MetadataServers(
            folder,
            network,
            self.shims,
            hosts=metadata_hosts,
            accepts=self.accepts,
            options=replicated if replica_count > 1 else (),
            identities=identities,
            witness=witness,
        )
        self._mds_options = self.metadata.command_options
        self.chunkservers = {
            host: self.make_chunkserver(host, host, disk.data, disk if host in breakable else None)
            for host, disk in self.disks.items()
        }
        # Hosts whose folder the cluster may refuse, and whether another one has taken its place.
        self.doubtful: dict[str, bool] = {}

    def make_chunkserver(
        self, name: str, host: str, data: Path, breakable: Disk | None = None
    ) -> Daemon:
        """A chunkserver on a host. `breakable`: its disk, if that is to give EIO."""
        where = f"{self.network.address(host)}:{_CHUNKSERVER}"
        argv = [*_WITH_FEW_FILES, *self.metadata.options, "chunkserver", "--data", str(data)]
        argv += ["--listen", where, "--allow-remote"]
        argv += ["--zone", self._zone_of(name.partition(".")[0])]
        argv += ["--wal-size", self._wal_size, "--reserve", "32M"]
        if not name.startswith("cs2"):  # left to themselves none would have one, for the reads
            argv += ["--backlog", "always"]
        if breakable is not None:
            # The shim is between the process and libc, where io_uring does not pass.
            argv += ["--backend", "epoll"]
        return Daemon(
            name,
            self.network.argv(host, argv),
            self.folder / f"{name}.log",
            lambda: self.accepts(host, _CHUNKSERVER),
            env=self.shims.environment(host, breakable.environment() if breakable else None),
        )

    def _zone_of(self, host: str) -> str:
        return next((zone for zone, hosts in self.zones.items() if host in hosts), host)

    def concerned(self, target: str) -> list[str]:
        """The processes that a fault of a zone, or of a process or host, concerns."""
        if target not in self.zones:
            return [target]
        hosts = self.zones[target]
        members = [f"{host}-etcd" for host in hosts if f"{host}-etcd" in self.metadata.etcd]
        return [*hosts, *members]

    def connect_idly(self, host: str, count: int) -> list[socket.socket]:
        """Opens connections to a chunkserver and says nothing, as a port scanner does."""
        address = (self.network.address(host), _CHUNKSERVER)

        def connect() -> list[socket.socket]:
            held = []
            with contextlib.suppress(OSError):  # it may be dead or out of reach
                for _ in range(count):
                    held.append(socket.create_connection(address, timeout=0.5))
            return held

        return self.network.on("mds", connect)

    @property
    def options(self) -> str:
        """What `copygate` is given to reach the MDS."""
        return " ".join(self._mds_options)

    def accepts(self, host: str, port: int) -> bool:
        """Whether somebody accepts connections there. Asks on the host itself."""

        def connect() -> bool:
            with socket.socket() as probe:
                probe.settimeout(1)
                return probe.connect_ex((self.network.address(host), port)) == 0

        return self.network.on(host, connect)

    def start(self) -> None:
        """Starts the MDS and the chunkservers, and waits until the MDS knows them."""
        self.metadata.start([*self.chunkservers])
        self.start_chunkservers()
        if self._has_witness:
            self.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")

    def start_chunkservers(self) -> None:
        """Starts all of them, and waits until the MDS knows them."""
        for daemon in self.chunkservers.values():
            daemon.launch()
        self._wait_registered(self.chunkservers.values())

    @staticmethod
    def _wait_registered(daemons: Iterable[Daemon]) -> None:
        for daemon in daemons:
            daemon.wait_ready()
            wait_until(
                lambda d=daemon: says(d.log, _REGISTERED),  # type: ignore[misc]
                f"registration of {daemon.name}",
            )

    def stop_chunkservers(self) -> None:
        """Stops all of them in order, each with a checkpoint."""
        for daemon in self.chunkservers.values():
            daemon.stop()

    def close(self) -> None:
        """Ends everything at once; the files stay, those of the disks in their images."""
        for daemon in (*self.chunkservers.values(), *self.metadata.daemons.values()):
            daemon.kill()
        for disk in (*self.disks.values(), self.metadata.disk):
            disk.close()

    def check(self, without: Collection[str] = ()) -> None:
        """AssertionError if a daemon died by itself; `without` those that were killed."""
        for daemon in (*self.metadata.daemons.values(), *self.chunkservers.values()):
            assert daemon.running or daemon.name in without or daemon.name in self.doubtful, (
                f"{daemon.name} died by itself; see {daemon.log}"
            )

    def copygate(self, *arguments: str) -> str:
        """Runs `copygate` on the operator's host; returns what it printed."""
        argv = [COPYGATE, *self._mds_options, *arguments]
        return run(*self.network.argv(self._operator, argv)).stdout

    def copygate_json(self, *arguments: str) -> Any:
        """The same with --json; returns the parsed answer."""
        return json.loads(self.copygate(*arguments, "--json"))

    def program(self, host: str, module: str, *options: str) -> tuple[list[str], dict[str, str]]:
        """The command and environment that run a module of this package as the administrator."""
        argv = [sys.executable, "-P", "-m", f"chaos.{module}", *options]
        argv += ["--mds", self.metadata.address, "--mds-grpc", self.metadata.grpc_address]
        env = {**self.shims.environment(host), "PYTHONPATH": str(ROOT / "tests")}
        if self.identities is not None:
            env |= self.identities.environment(ADMIN)
        return self.network.argv(host, argv), env

    def overrun(self, host: str) -> None:
        """Writes so much that the host's chunkserver, which is away, will need a state copy."""
        options = ("--chunkserver", str(self.ids()[host]), "--wal-size", self._wal_size)
        argv, env = self.program(self._operator, "overrun", *options)
        run(*argv, env=env)

    def state_copies(self, host: str) -> int:
        """How many the host's chunkserver has received so far."""
        log = self.chunkservers[host].log.read_text(errors="replace")
        return log.count(": copied the state")

    def reported_differences(self) -> list[str]:
        """What the chunkservers have logged of chunks that differ from another replica."""
        logs = (daemon.log.read_text(errors="replace") for daemon in self.chunkservers.values())
        return [line for log in logs for line in log.splitlines() if "replicas differ" in line]

    def copysets(self) -> list[dict[str, Any]]:
        """What the MDS knows about the copysets; waits for one that leads."""
        self.await_metadata()
        found: list[dict[str, Any]] = self.copygate_json("copyset", "list")
        return found

    def await_metadata(self, *, steady_s: float = 0) -> None:
        """Until a metadata server leads and answers, for so long without a break: a member of etcd
        that comes back may cause an election once more."""
        since = time.monotonic()

        def answers() -> bool:
            nonlocal since
            argv = [COPYGATE, *self._mds_options, "volume", "list"]
            if run(*self.network.argv(self._operator, argv), status=None).returncode != 0:
                since = time.monotonic()
                return False
            return time.monotonic() - since >= steady_s

        wait_until(answers, "a metadata server that leads", interval=0.1)

    def ids(self) -> dict[str, int]:
        """The chunkservers' ids, by host. Of one that was wiped, the one that it has now."""
        by_address = {
            f"{self.network.address(host)}:{_CHUNKSERVER}": host for host in self.chunkservers
        }
        known = self.copygate_json("status")["chunkservers"]
        return {
            by_address[server["address"]]: server["id"]
            for server in sorted(known, key=lambda server: server["id"])
            if server["address"] in by_address
        }

    def read_all(self, host: str) -> None:
        """Asks a chunkserver to read all that it has."""
        self.copygate("scrub", str(self.ids()[host]))

    # Leaders and members.

    def transfer(self, host: str) -> None:
        """Makes the host the leader of a copyset that it follows in; if it follows in one."""
        server = self.ids()[host]
        for copyset in self.copysets():
            roles = {member["chunkserver"]: member["role"] for member in copyset["members"]}
            if roles.get(server) == "voter":
                try:
                    self.copygate("copyset", "transfer", copyset["copyset"], "--to", str(server))
                except ToolError as error:
                    if "is not a voting member" not in str(error):  # it was moved away meanwhile
                        raise
                else:
                    return

    def move(self, host: str) -> None:
        """Asks for a replica of a copyset to go to the host, away from the one in its zone, else
        from the leader if it has one."""
        ids = self.ids()
        server, neighbours = (
            ids[host],
            {ids[other] for other in ids if self._zone_of(other) == self._zone_of(host)},
        )
        for copyset in self.copysets():
            members = [member["chunkserver"] for member in copyset["members"]]
            if server not in members and copyset["change"] is None:
                near = [member for member in members if member in neighbours]
                source = near[0] if near else copyset["leader"] or members[0]
                words = ["--from", str(source), "--to", str(server)]
                self.copygate("copyset", "move", copyset["copyset"], *words)
                return

    def wipe(self, host: str) -> None:
        """The host's disk is replaced by an empty one: another chunkserver, which takes over what
        the old one had."""
        # As operators do: is there another copy of all that goes?
        wait_until(lambda: not any(map(_lags, self.copysets())), "replicas that have everything")
        old = self.ids()[host]
        self.chunkservers[host].kill()
        shutil.rmtree(self.disks[host].data)
        self.chunkservers[host].launch()
        self._wait_registered([self.chunkservers[host]])
        self.copygate("retire", str(old), "--to", str(self.ids()[host]))

    def replaced(self, host: str) -> bool:
        """Whether the MDS has a chunkserver elsewhere in the place of the host's."""
        return host not in self.ids()

    def readmit(self) -> None:
        """The chunkservers whose folders are refused rejoin as empty ones."""
        for host, replaced in self.doubtful.items():
            daemon, data = self.chunkservers[host], self.disks[host].data
            wait_until(
                lambda d=daemon, r=replaced: (  # type: ignore[misc]
                    not d.running or (not r and says(d.log, _REGISTERED))
                ),
                f"word about the folder of {host}",
            )
            if daemon.running:
                continue
            told = f"copygate rejoin {data}"
            assert says(daemon.log, told), f"{host} ended and does not say why: {daemon.log}"
            argv = [COPYGATE, *self._mds_options, "rejoin", str(data), "--yes"]
            # The MDS may not know yet that all copysets have a leader again.
            wait_until(
                lambda a=argv: (  # type: ignore[misc]
                    run(*self.network.argv(self._operator, a), status=None).returncode == 0
                ),
                told,
            )
            daemon.launch()
            self._wait_registered([daemon])
        self.doubtful.clear()

    def restart_retired(self) -> None:
        """Restarts the chunkservers that have given their disk up, as the manual advises."""
        for daemon in self.chunkservers.values():
            if says(daemon.log, "the disk is retired: too many blocks"):
                daemon.kill()
                daemon.start()

    def rot(self, host: str, which: float) -> None:
        """Flips a bit of a block that the host's disk holds, if it holds any."""
        replicas.flip_bit(self.disks[host].data, which)

    def scrub(self) -> None:
        """Has every block checked, and what is bad repaired. AssertionError if some stays bad."""

        def clean() -> bool:
            argv = [COPYGATE, *self._mds_options, "scrub", "--wait"]
            return run(*self.network.argv(self._operator, argv), status=None).returncode == 0

        try:
            wait_until(clean, "scrub", interval=0.2)
        except TimeoutError as error:
            raise AssertionError(
                f"{error}; there are bad blocks:\n{self.copygate('status')}"
            ) from None

    def lacks_majority(self, without: Collection[str]) -> bool:
        """Whether some copyset has none of members that have caught up, but for those on some hosts
        and in folders that are refused."""
        ids = self.ids()
        away = {ids[host] for host in (*without, *self.doubtful) if host in ids}

        def sound(member: Mapping[str, Any]) -> bool:
            return not member["lagging"] and member["chunkserver"] not in away

        for copyset in self.copysets():
            voters = [member for member in copyset["members"] if member["role"] != "learner"]
            needed = 1 if copyset.get("grant") == "open" else len(voters) // 2 + 1
            if sum(map(sound, voters)) < needed:
                return True
        return False

    def await_room(self) -> None:
        """Waits until everybody knows that no disk is full."""

        def have_room() -> bool:
            servers = self.copygate_json("status")["chunkservers"]
            return not any(server["space"] and server["space"]["shortage"] for server in servers)

        wait_until(have_room, "room on all disks", interval=0.2)

    def settle(self, *, idle: bool) -> dict[str, set[str]]:
        """Waits until each copyset has all its members, no change under way, and no folder of a
        replica that was moved; and if there is no load, until no member is behind. Returns the
        hosts of each copyset."""
        holders: dict[str, set[str]] = {}

        def settled() -> bool:
            hosts = {server: host for host, server in self.ids().items()}
            found = self.copysets()
            if any(_unsettled(copyset, idle) for copyset in found):
                return False
            holders.clear()
            for copyset in found:
                members = {hosts.get(m["chunkserver"], "nobody") for m in copyset["members"]}
                holders[copyset["copyset"]] = members
            held = {host: set(replicas.folders(disk.data)) for host, disk in self.disks.items()}
            return all(
                held[host] == {name for name, members in holders.items() if host in members}
                for host in self.disks
            )

        try:
            wait_until(settled, "settling", interval=0.2, limits=2)
        except TimeoutError as error:
            raise AssertionError(
                f"{error}:\n"
                + "\n".join(json.dumps(c) for c in self.copysets() if _unsettled(c, idle))
            ) from None
        return holders

    def create_volume(self, name: str) -> None:
        """Creates a volume for the clients' layout."""
        self.copygate("volume", "create", name, _VOLUME)


def _lags(copyset: dict[str, Any]) -> bool:
    return any(member["lagging"] for member in copyset["members"] if member["role"] != "learner")


def _unsettled(copyset: dict[str, Any], idle: bool) -> bool:
    members = copyset["members"]
    if copyset["state"] != "healthy" or copyset["change"] is not None or _lags(copyset):
        return True
    if any(m["role"] == "learner" for m in members) or copyset.get("grant", "open") != "open":
        return True
    return idle and (
        copyset["last_index"] != copyset["applied_index"]
        or any(member["role"] == "voter" and member["behind"] != 0 for member in members)
    )
