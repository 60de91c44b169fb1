# SPDX-License-Identifier: BSD-3-Clause
"""A cluster whose machines are network namespaces, with three gateways that run keepalived.

    with running(folder, CHEAP) as site, site.network.entered(CLIENTS):
        target = site.export("disk")        # a new volume at FLOATING
        holder = site.holder()
        site.power_off(holder)
        site.holder(other_than=holder)
        site.boot(holder)

The methods block. Any thread may call them, but a daemon ends with the thread that has started it.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyroute2 import IPRoute
from support import iscsi
from support.iscsi_service import PREFIX
from support.process import Daemon, runs, says, tcp_accepts
from support.stack import REGISTERED, hanging, processes_of
from support.tools import CLEAN_ENV, COPYGATE, run, which
from support.waiting import wait_until

from chaos import network
from chaos.network import SUBNET, SUBNET6, Network
from gateway.security.identity import VARIABLE

CLIENTS, STORE = "clients", "store"
GATEWAYS = ("gw1", "gw2", "gw3")
FLOATING, FLOATING6 = f"{SUBNET}.200", f"{SUBNET6}:200"
ISCSI_PORT = 3260
_MDS, _GRPC, _CHUNKSERVER, _ETCD, _ETCD_PEERS = 6700, 6701, 6710, 2379, 2380
_DELAYED_ACK_S = 0.3


@dataclass(frozen=True)
class Layout:
    stores: tuple[str, ...]
    """The machines with an MDS and disks. With several, each also has a member of etcd."""
    disks: int = 1
    tls: bool = False
    witness: str | None = None
    """It has only a member of etcd."""

    @property
    def gateways(self) -> tuple[str, ...]:
        return tuple(machine for machine in GATEWAYS if machine != self.witness)


CHEAP = Layout((STORE,))
FULL = Layout(GATEWAYS, disks=3, tls=True)
PAIR = Layout(GATEWAYS[:2], disks=3, tls=True, witness=GATEWAYS[2])


def missing() -> str | None:
    """Why a site cannot run here, or None."""
    for program in ("keepalived", "etcd", "etcdctl"):
        if which(program) is None:
            return f"no {program}: packaging/install-deps.sh integration installs it"
    return network.missing() or iscsi.missing()


def portal(ip: str = FLOATING) -> str:
    return f"[{ip}]:{ISCSI_PORT}" if ":" in ip else f"{ip}:{ISCSI_PORT}"


def with_prefix(ip: str) -> str:
    return f"{ip}/{64 if ':' in ip else 24}"


def _kill(daemons: list[Daemon]) -> None:
    """Also ends their children at once, which would otherwise clean up."""
    pids = [pid for daemon in daemons if daemon.running for pid in processes_of(daemon.pid)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    for daemon in daemons:
        daemon.kill()
    wait_until(lambda: not any(map(runs, pids)), "killed processes to end")


class Site:
    """`daemons[machine]` has "etcd", "mds", "cs1" and so on, "iscsi" and "portal", in order."""

    def __init__(self, folder: Path, hosts: Network, layout: Layout) -> None:
        self.folder, self.network, self.layout = folder, hosts, layout
        self.sockets = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))  # a short path
        self.daemons: dict[str, dict[str, Daemon]] = {
            machine: {} for machine in (*layout.stores, *GATEWAYS, CLIENTS)
        }
        self._members = layout.stores if len(layout.stores) > 1 else ()
        self._members += (layout.witness,) if layout.witness else ()
        self._copygate = [COPYGATE, "--mds", self._addresses(layout.stores, _MDS)]

    def close(self) -> None:
        _kill([daemon for machine in self.daemons.values() for daemon in machine.values()])
        shutil.rmtree(self.sockets, ignore_errors=True)

    def _addresses(self, machines: tuple[str, ...], port: int, scheme: str = "") -> str:
        return ",".join(f"{scheme}{self.network.address(one)}:{port}" for one in machines)

    def _identity(self, user: str) -> str:
        return str(self.folder / "identities" / user) if self.layout.tls else "none"

    def add(self, machine: str, name: str, argv: list[Any], ready: int | str) -> Daemon:
        """Launches a daemon. `ready` is its port, or a text in its log."""
        log = self.folder / f"{machine}-{name}.log"

        def is_ready() -> bool:
            if isinstance(ready, str):
                return says(log, ready)
            address = self.network.address(machine)
            return self.network.on(machine, lambda: tcp_accepts(ready, address))

        words = self.network.argv(machine, [str(word) for word in argv])
        env = {**CLEAN_ENV, VARIABLE: self._identity("admin" if machine == CLIENTS else machine)}
        daemon = self.daemons[machine][name] = Daemon(log.stem, words, log, is_ready, env=env)
        daemon.launch()
        return daemon

    def start(self) -> None:
        for machine in self.daemons:
            self._configure(machine)
        for daemon in [self._add_etcd(machine) for machine in self._members]:
            daemon.wait_ready()
        first, *others = self.layout.stores
        self._add_mds(first).wait_ready()
        if self.layout.tls:
            self._secure(first)
        for machine in others:
            self._add_mds(machine)
        for machine in self.layout.stores:
            for disk in range(1, self.layout.disks + 1):
                self._add_chunkserver(machine, disk)
        for machine in self.layout.gateways:
            run_dir = ["--run-dir", self.sockets / machine]
            argv = [*self._copygate, "iscsi", "serve", "--gateway", machine, *run_dir]
            self.add(machine, "iscsi", argv, "runs until")
            self.add(machine, "portal", [COPYGATE, "iscsi", "portal", *run_dir], "following")
        for machine in self.daemons.values():
            for daemon in machine.values():
                daemon.wait_ready()
        if self.layout.witness:
            self.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")
        self.healthy()

    def _configure(self, machine: str) -> None:
        """The buffers hold all that the hosts can send to a frozen machine."""
        self.network.add_ipv6(machine)
        for name in ("tcp_rmem", "tcp_wmem"):
            self.sysctl(machine, f"ipv4/{name}", "4096 4194304 4194304")

    def sysctl(self, machine: str, name: str, value: str) -> None:
        """Sets a parameter of the machine's network namespace."""
        self.network.on(machine, lambda: Path("/proc/sys/net", name).write_text(value))

    def run(self, machine: str, *argv: str, stdin: str = "") -> str:
        """Runs a program on a machine, and returns its output."""
        words = [which(argv[0]) or argv[0], *argv[1:]]
        return run(*self.network.argv(machine, words), stdin=stdin.encode()).stdout

    def _add_etcd(self, machine: str) -> Daemon:
        peers = (f"{m}={self._addresses((m,), _ETCD_PEERS, 'http://')}" for m in self._members)
        argv = ["etcd", f"--name={machine}", f"--data-dir={self.folder / machine}-etcd"]
        argv += ["--logger=zap", "--log-level=warn", f"--initial-cluster={','.join(peers)}"]
        client, peer = (self._addresses((machine,), p, "http://") for p in (_ETCD, _ETCD_PEERS))
        argv += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        argv += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        return self.add(machine, "etcd", argv, _ETCD)

    def _add_mds(self, machine: str) -> Daemon:
        argv = [COPYGATE, "mds", "--data", self.folder / f"{machine}-mds", "--allow-remote"]
        argv += ["--replicas", len(self.layout.stores)]
        argv += ["--listen", self._addresses((machine,), _MDS)]
        argv += ["--grpc-listen", self._addresses((machine,), _GRPC)]
        if self._members:
            argv += ["--etcd", self._addresses(self._members, _ETCD, "http://")]
        return self.add(machine, "mds", argv, _GRPC)

    def _add_chunkserver(self, machine: str, disk: int) -> None:
        argv = [*self._copygate, "chunkserver", "--data", self.folder / f"{machine}-cs{disk}"]
        argv += ["--listen", self._addresses((machine,), _CHUNKSERVER + disk), "--zone", machine]
        argv += ["--wal-size", "32M", *([] if self.layout.tls else ["--allow-remote"])]
        self.add(machine, f"cs{disk}", argv, REGISTERED)

    def _secure(self, first: str) -> None:
        def succeeds(*words: str) -> bool:
            return self.copygate(*words, on=first, status=None).returncode == 0

        init = ["cluster", "init", "--name", first, "--machine-identity", self._identity(first)]
        wait_until(lambda: succeeds(*init), "cluster init")
        wait_until(lambda: succeeds("user", "list"), "TLS at the MDS")
        for machine in self.daemons.keys() - {first, CLIENTS}:
            roles = ["--role=mds", "--role=chunkserver", "--role=gateway"]
            self.copygate("user", "create", machine, *roles, "--output", self._identity(machine))

    # Commands

    def command(self, *words: str | Path) -> list[str]:
        return [*self._copygate, *map(str, words)]

    def copygate(
        self, *words: str | Path, on: str = CLIENTS, status: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command as the administrator."""
        argv = self.network.argv(on, self.command(*words))
        return run(*argv, status=status, env={VARIABLE: self._identity("admin")})

    def export(self, volume: str, *options: str | Path, ip: str = FLOATING) -> str:
        """Creates a volume and exports it, by default to anyone and for several hosts at once.
        Returns its default target."""
        self.copygate("volume", "create", volume, "1G")
        words = ["iscsi", "export", volume, "--floating", with_prefix(ip)]
        self.copygate(*words, *(options or ["--anyone", "--shared"]))
        return f"{PREFIX}:{volume}"

    def status(self) -> dict[str, Any]:
        """What `status --check` prints. Its exit status must agree."""
        done = self.copygate("status", "--check", "--json", status=None)
        found: dict[str, Any] = json.loads(done.stdout)
        assert (found.get("state") == "healthy") == (done.returncode == 0), done.stdout
        return found

    def exports(self) -> dict[str, Any]:
        """What `iscsi list` prints, by target."""
        found = json.loads(self.copygate("iscsi", "list", "--json").stdout)["exports"]
        return {one["iqn"]: one for one in found}

    def healthy(self) -> None:
        """Waits until the cluster is healthy, and every gateway serves its exports."""

        def is_healthy() -> bool:
            if self.status().get("state") != "healthy":
                return False
            exports = self.exports().values()
            return all(g["state"] == "serving" for one in exports for g in one["gateways"])

        wait_until(is_healthy, "a healthy cluster", interval=0.5)

    # What the kernels know

    def addresses(self, machine: str) -> dict[str, Any]:
        """Netlink's message for each address of the machine."""

        def read() -> dict[str, Any]:
            with IPRoute() as route:
                return {one.get_attr("IFA_ADDRESS"): one for one in route.get_addr()}

        return self.network.on(machine, read)

    def holders(self, ip: str = FLOATING) -> list[str]:
        return [machine for machine in GATEWAYS if ip in self.addresses(machine)]

    def holder(self, ip: str = FLOATING, *, other_than: str | None = None) -> str:
        """Waits until exactly one machine has the address, not counting `other_than`."""

        def found() -> str | None:
            holders = [machine for machine in self.holders(ip) if machine != other_than]
            return holders[0] if len(holders) == 1 else None

        return str(wait_until(found, f"one holder of {ip}", interval=0.1))

    def _has_unacknowledged_data(self) -> bool:
        argv = ["ss", "-Htn", "state", "established", f"dport = :{ISCSI_PORT}"]
        return any(int(line.split()[1]) for line in self.run(CLIENTS, *argv).splitlines())

    # Leaders

    def _etcdctl(self, machines: tuple[str, ...], *words: str) -> str:
        argv = ["etcdctl", f"--endpoints={self._addresses(machines, _ETCD, 'http://')}", *words]
        return run(*self.network.argv(CLIENTS, argv), env={"ETCDCTL_API": "3"}).stdout

    def mds_leader(self) -> str:
        """Waits for one. All machines must run."""

        def leaders() -> list[str]:
            found = self._etcdctl(self._members, "get", "copygate/leader", "--print-value-only")
            return [one for one in self._members if self._addresses((one,), _GRPC) in found]

        return str(wait_until(leaders, "a leading MDS")[0])

    def lead_etcd(self, machine: str) -> None:
        [member] = json.loads(self._etcdctl((machine,), "endpoint", "status", "--write-out=json"))
        self._etcdctl(self._members, "move-leader", f"{member['Status']['header']['member_id']:x}")

    # Failures

    def power_off(self, machine: str, *, after_acknowledging: bool = False) -> None:
        """The machine ends, and nobody is told.

        With `after_acknowledging` it freezes first, until its kernel has acknowledged all that the
        hosts have sent. Their TCP then has nothing to repeat, and so cannot notice the failure.
        """
        daemons = [*self.daemons[machine].values()]
        with contextlib.ExitStack() as frozen:
            if after_acknowledging:
                frozen.enter_context(contextlib.suppress(ProcessLookupError))  # they cannot thaw
                frozen.enter_context(hanging(*(one for one in daemons if one.running)))
                time.sleep(_DELAYED_ACK_S)
                wait_until(lambda: not self._has_unacknowledged_data(), "acknowledgements")
            self.network.isolate(machine)
            _kill(daemons)
        self._clear(machine)

    def shut_down(self, machine: str) -> None:
        """Stops the daemons in systemd's order: the portal, the gateway, and then the store."""
        for daemon in reversed(self.daemons[machine].values()):
            daemon.stop()
        self.network.isolate(machine)
        self._clear(machine)

    def _clear(self, machine: str) -> None:
        self.network.reboot(machine)
        self._configure(machine)
        for name in (machine, f"{machine}-portal"):
            shutil.rmtree(self.sockets / name, ignore_errors=True)

    def move_address(self, machine: str) -> None:
        """Makes the machine the holder of all addresses, and waits for a healthy cluster."""
        others = [self.daemons[one]["portal"] for one in self.layout.gateways if one != machine]
        for daemon in others:
            daemon.stop()
        self.holder()
        for daemon in others:
            daemon.start()
        self.healthy()

    def boot(self, machine: str) -> Callable[[], None]:
        """Connects the machine and launches what does not run on it. The result waits for that."""
        self.network.rejoin(machine)
        launched = [daemon for daemon in self.daemons[machine].values() if not daemon.running]
        for daemon in launched:
            daemon.launch()

        def wait() -> None:
            for daemon in launched:
                daemon.wait_ready()

        return wait


@contextlib.contextmanager
def running(folder: Path, layout: Layout) -> Iterator[Site]:
    """A healthy site without volumes."""
    folder.mkdir(parents=True, exist_ok=True)
    with Network([*dict.fromkeys((*layout.stores, *GATEWAYS, CLIENTS))], folder) as hosts:
        site = Site(folder, hosts, layout)
        try:
            site.start()
            yield site
        finally:
            site.close()
