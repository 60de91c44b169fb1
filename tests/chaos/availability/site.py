# SPDX-License-Identifier: BSD-3-Clause
"""A cluster in which every server has its own network namespace, so that it can fail alone.

A machine is a group of these servers. The clients run in the namespace CLIENTS, and so must the
thread that uses a Site.
"""

import asyncio
import contextlib
import json
import shutil
import sys
import tempfile
from pathlib import Path

from support.forked import copygate_after
from support.process import Daemon, says, tcp_accepts
from support.stack import REGISTERED, hanging
from support.tools import CLEAN_ENV, COPYGATE, ROOT, run, which
from support.waiting import eventually, wait_until

CLIENTS = "clients"
NBD_PORTS = {"nbd": 10809, "nbdkit": 10810}
_MDS, _GRPC, _CHUNKSERVER, _ETCD, _ETCD_PEERS = 6700, 6701, 6710, 2379, 2380
_LEASE = """
import functools
from gateway.mds.config import MdsConfig
MdsConfig.__init__ = functools.partialmethod(MdsConfig.__init__, lease_s={})
"""


def _numbered(kind, count):
    return [f"{kind}{number}" for number in range(1, count + 1)]


def namespaces(layout):
    servers = [name for kind in ("mds", "cs") for name in _numbered(kind, layout.machines)]
    return [*servers, *_members(layout), *_numbered("gw", layout.gateways), CLIENTS]


def _members(layout):
    return _numbered("etcd", layout.machines + layout.has_witness) if layout.machines > 1 else []


class Site:
    """With one gateway, the NBD servers run beside it. With two, they run beside their clients."""

    def __init__(self, folder, network, layout, lease_s):
        self.folder, self.network, self.lease_s = folder, network, lease_s
        self.sockets = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))  # a short path
        self.gateways = _numbered("gw", layout.gateways)
        self.nbd_host = "gw1" if layout.gateways == 1 else CLIENTS
        self._machines = layout.machines
        self._servers = _numbered("mds", layout.machines)
        self._members, self.has_witness = _members(layout), layout.has_witness
        self._mds = self._addresses(self._servers, _MDS)
        self._written = None
        self._daemons = {host: [] for host in namespaces(layout)}

    def close(self):
        for daemon in self._on(self._daemons):
            daemon.kill()
        shutil.rmtree(self.sockets, ignore_errors=True)

    def _on(self, hosts):
        return [daemon for host in hosts for daemon in self._daemons[host]]

    def _addresses(self, hosts, port, scheme=""):
        return ",".join(f"{scheme}{self.network.address(host)}:{port}" for host in hosts)

    def add(self, host, name, argv, ready):
        """Launches a daemon. `ready` is a condition, a text in its log, or its port."""
        log = self.folder / f"{name}.log"

        def is_ready():
            if isinstance(ready, int):
                return tcp_accepts(ready, self.network.address(host))
            return says(log, ready) if isinstance(ready, str) else ready()

        argv = self.network.argv(host, [str(word) for word in argv])
        # An NBD server remembers its clients by address, and the next site has the same addresses.
        env = CLEAN_ENV | {"XDG_STATE_HOME": str(self.folder / "state")}
        daemon = Daemon(name, argv, log, is_ready, env=env)
        self._daemons[host].append(daemon)
        daemon.launch()
        return daemon

    def start(self):
        """Starts the store, and waits until it is healthy."""
        for host in self._members:
            self._start_etcd(host)
        for host in self._servers:
            argv = [*copygate_after(_LEASE.format(self.lease_s)), "mds", "--allow-remote"]
            argv += ["--data", self.folder / host, "--replicas", self._machines]
            argv += ["--listen", self._addresses([host], _MDS)]
            argv += ["--grpc-listen", self._addresses([host], _GRPC)]
            if self._members:
                argv += ["--etcd", self._addresses(self._members, _ETCD, "http://")]
            self.add(host, host, argv, _GRPC)
        for disk in range(3 if self.has_witness else 1):
            for host in _numbered("cs", self._machines):
                name = f"{host}-{disk}" if disk else host
                argv = [*self._copygate, "chunkserver", "--data", self.folder / name]
                argv += ["--listen", self._addresses([host], _CHUNKSERVER + disk), "--allow-remote"]
                self.add(host, name, [*argv, "--zone", host, "--wal-size", "32M"], REGISTERED)
        for daemon in self._on(self._daemons):
            daemon.wait_ready()
        if self.has_witness:
            self.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")

    def _start_etcd(self, host):
        peers = (f"{h}={self._addresses([h], _ETCD_PEERS, 'http://')}" for h in self._members)
        argv = ["etcd", f"--name={host}", f"--data-dir={self.folder / host}", "--logger=zap"]
        argv += ["--log-level=warn", f"--initial-cluster={','.join(peers)}"]
        client, peer = (self._addresses([host], port, "http://") for port in (_ETCD, _ETCD_PEERS))
        argv += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        argv += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        self.add(host, host, argv, _ETCD)

    def start_gateways(self):
        started = []
        for host in self.gateways:
            argv = ["iscsi", "serve", "--gateway", host, "--run-dir", self.sockets / host]
            started.append(self.add(host, host, [*self._copygate, *argv], "runs until"))
            if self.has_witness:
                argv = [COPYGATE, "iscsi", "portal", "--run-dir", self.sockets / host]
                started.append(self.add(host, f"{host}-portal", argv, "following"))
        for name, port in NBD_PORTS.items():
            argv = ["nbd", "serve", "--listen", f"tcp:{self._addresses([self.nbd_host], port)}"]
            argv += ["--allow-remote", *(["--plugin", "python"] if name == "nbdkit" else [])]
            started.append(self.add(self.nbd_host, name, [*self._copygate, *argv], port))
        for daemon in started:
            daemon.wait_ready()

    def _has_address(self, gateway, ip):
        return f" {ip}/" in run(*self.network.argv(gateway, [which("ip"), "address"])).stdout

    def move_address(self, ip, gateway):
        """Makes the gateway the holder of a floating address."""
        [other] = {*self.gateways} - {gateway}
        portal = self._daemons[other][-1]
        portal.stop()
        wait_until(lambda: self._has_address(gateway, ip), f"{gateway} to take {ip}")
        portal.start()

    @property
    def _copygate(self):
        return [COPYGATE, "--mds", self._mds]

    def copygate(self, *words, status=0):
        return run(*self._copygate, *words, status=status)

    def iscsi(self, gateway, *words):
        """Runs an `iscsi` command for the gateway's own machine."""
        return self.copygate("iscsi", *words, "--run-dir", self.sockets / gateway)

    def create_volumes(self, clients):
        self._written = clients[0]
        argv = [sys.executable, "-P", "-m", "chaos.availability.volumes", self._mds, *clients]
        run(*argv, env={"PYTHONPATH": str(ROOT / "tests")})

    def state(self):
        """As Row.status. The exit status must agree."""
        done = self.copygate("status", "--check", "--json", status=None)
        state = json.loads(done.stdout).get("state", "fails")
        assert (state == "healthy") == (done.returncode == 0), done.stdout
        return state

    def hosts_of(self, part):
        """The servers that fail. Of several, that is the one that leads."""
        if part == "machine":
            parts = ("MDS", "etcd member", "chunkserver", "gateway")
            return [host for each in parts for host in self.hosts_of(each)]
        if part == "link":  # the side without the leading MDS loses
            number = 3 - int(self._leading_mds()[0][-1])
            return [f"mds{number}", f"etcd{number}", f"cs{number}", "gw1"]
        if part == "witness":
            return self._members[-1:]
        if part == "MDS":
            return self._leading_mds()
        if part == "etcd member":
            return [host for host in self._members if self._leads_etcd(host)]
        return self._leading_chunkserver() if part == "chunkserver" else ["gw1"]

    def _leading_chunkserver(self):
        """Of the block that the first client overwrites all the time."""
        if self._written is None:
            return ["cs1"]
        found = json.loads(self.copygate("volume", "locate", self._written, "0", "--json").stdout)
        [address] = [m["address"] for m in found["copyset"]["members"] if m["role"] == "leader"]
        hosts = _numbered("cs", self._machines)
        return [host for host in hosts if self.network.address(host) == address.split(":")[0]]

    def _etcdctl(self, hosts, *words):
        endpoints = f"--endpoints={self._addresses(hosts, _ETCD, 'http://')}"
        return run("etcdctl", endpoints, *words, env={"ETCDCTL_API": "3"}).stdout

    def _leading_mds(self):
        if not self._members:
            return self._servers
        leader = self._etcdctl(self._members, "get", "copygate/leader", "--print-value-only")
        [host] = [h for h in self._servers if self._addresses([h], _GRPC) in leader]
        return [host]

    def _etcd_status(self, host):
        [member] = json.loads(self._etcdctl([host], "endpoint", "status", "--write-out=json"))
        return member["Status"]

    def _leads_etcd(self, host):
        status = self._etcd_status(host)
        return status["leader"] == status["header"]["member_id"]

    def move_etcd_leader(self, host):
        member_id = self._etcd_status(host)["header"]["member_id"]
        self._etcdctl(self.hosts_of("etcd member"), "move-leader", f"{member_id:x}")

    def power_off(self, hosts):
        """The servers end, and nobody is told: their connections are not reset."""
        self.network.isolate(*hosts)
        for daemon in self._on(hosts):
            daemon.kill()

    @contextlib.asynccontextmanager
    async def failure(self, part, hosts, fault):
        """The servers are away inside the block, and are started again after it.

        A gateway that is cut off loses the cluster, but its hosts still reach it.
        """
        daemons = self._on(hosts)
        if fault == "frozen":
            with hanging(*daemons):
                yield
        elif part == "link":
            others = self._daemons.keys() - {*hosts, self._members[-1], CLIENTS}
            self.network.separate(hosts, others)
            yield
            self.network.heal()
        elif fault == "cut off":
            self.network.isolate(*hosts)
            if part == "gateway":
                self.network.mend("gw1", CLIENTS)
            yield
            self.network.heal()
        else:
            for daemon in reversed(daemons):
                # nbdkit waits for its clients to leave, so its service manager has to kill it.
                is_clean = fault == "restarted" and daemon.name != "nbdkit"
                await asyncio.to_thread(daemon.stop if is_clean else daemon.kill)
            yield
            for daemon in daemons:
                daemon.launch()

    async def healthy(self):
        async def is_healthy():
            for daemon in self._on(self._daemons):
                assert daemon.running, f"{daemon.name} has exited; see {daemon.log}"
            return await asyncio.to_thread(self.state) == "healthy"

        await eventually(is_healthy, "a healthy cluster", interval=0.5)
