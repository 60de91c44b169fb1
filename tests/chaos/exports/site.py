# SPDX-License-Identifier: BSD-3-Clause
"""Three machines, each with its own network namespace and host name, that carry out the steps.

`one` runs `copygate up` with the MDS, the default pool and the gateway g1. `two` runs
`copygate iscsi serve`. `admin` has the chunkserver of the pool "fast" and the NBD servers.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import sys
import tempfile
from pathlib import Path

from pyroute2.netns import setns
from support import libnbd
from support.ceph import POOL, USER
from support.forked import copygate_after
from support.process import Daemon, says, unix_accepts
from support.stack import REGISTERED, SHORT_LEASE_S, processes_of
from support.tools import run
from support.waiting import wait_until

from chaos.exports.state import FIRST_SIZE, LOOPBACK, OCCUPIED, UP_VOLUME, port_of

MACHINES = ("one", "two", "admin")
IOPS = 40
"""The limit of volumes in pools, which keeps the hosts' writes queued during a command."""
_SECRETS = {
    word: f"secret-of-{word.strip('{}')}-.." for word in ("-", *(f"{{s{n}}}" for n in "1234"))
}
_PRELUDE = """
import ctypes, functools, socket
from gateway.mds.config import MdsConfig
MdsConfig.__init__ = functools.partialmethod(MdsConfig.__init__, lease_s={lease_s})
if ctypes.CDLL(None).unshare(0x04000000):  # CLONE_NEWUTS
    raise SystemExit("cannot create a UTS namespace")
socket.sethostname({host_name!r})
"""
_TAKE_OVER = """
import sys, copygate
with copygate.connect(sys.argv[1]) as cluster:
    cluster.volumes.open(sys.argv[2], "r+b", take_over=True).close()
"""


@contextlib.contextmanager
def inside(namespace):
    """Moves the calling thread to the network namespace with this descriptor."""
    with Path("/proc/thread-self/ns/net").open() as own:
        setns(namespace)
        try:
            yield
        finally:
            setns(own.fileno())


class Site:
    """`hosts` has each machine's namespace and address. The actions are those of the model."""

    def __init__(self, folder, hosts, ceph):
        self._folder, self._ceph = folder, ceph
        self._sockets = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))  # a short path
        self._namespaces = {machine: namespace for machine, (namespace, _) in hosts.items()}
        self._words = {machine: address for machine, (_, address) in hosts.items()}
        subnet, _, last = self._words["one"].rpartition(".")
        self._words["floating"] = f"{subnet}.{int(last) + 128}"
        self._words["long"] = "n" * 223
        self._host_names = {"one": "g1", "admin": "admin"}
        self._homes = {machine: self._sockets / machine for machine in MACHINES}
        self._daemons, self._images, self._listeners = {}, {}, []
        self.nbd_clients = {}
        folder.mkdir(parents=True)
        for word, secret in _SECRETS.items():
            path = self._words[word.strip("{}")] = folder / f"secret{word.strip('{}')}"
            path.touch(0o600)
            path.write_text(secret)
        for machine in ("one", "two"):
            with self.on(machine):
                self._listeners.append(socket.create_server((LOOPBACK, port_of(OCCUPIED))))

    def close(self):
        for daemon in self._daemons.values():
            daemon.kill()
        for listener in self._listeners:
            listener.close()
        self._route_to_ceph("del", status=None)
        for machine in self.holders():  # the next seed uses the same namespaces
            with self.on(machine):
                run("ip", "address", "flush", "to", self._words["floating"])
        shutil.rmtree(self._sockets, ignore_errors=True)

    def on(self, machine):
        return inside(self._namespaces[machine])

    def expand(self, word, machine="admin"):
        return word.format(**self._words, run_dir=self._homes[machine] / "iscsi")

    def account(self, account):
        """The name and the secret."""
        return account and (self.expand(account[0]), _SECRETS[account[1]])

    def _argv(self, machine, words):
        lease_s = max(SHORT_LEASE_S, 8)
        prelude = _PRELUDE.format(lease_s=lease_s, host_name=self._host_names[machine])
        mds = () if words[0] == "up" else ("--mds", "{one}:6700")
        return [*copygate_after(prelude), *(self.expand(str(w), machine) for w in (*mds, *words))]

    def _env(self, machine):
        return {**self._ceph.env, "COPYGATE_RUN_FOLDER": str(self._homes[machine])}

    def copygate(self, machine, *words, status=0):
        argv, secret = self._argv(machine, words), _SECRETS["-"].encode()
        with self.on(machine):
            return run(*argv, env=self._env(machine), status=status, stdin=secret)

    def _insist(self, *words):
        """For a command that fails until a lease has expired or a server has registered."""
        with contextlib.suppress(TimeoutError):
            wait_until(
                lambda: self.copygate("admin", *words, status=None).returncode == 0, interval=0.5
            )
            return
        self.copygate("admin", *words)

    def _start(self, machine, name, words, ready):
        log = self._folder / f"{name}.log"
        condition = ready if callable(ready) else lambda: says(log, ready)
        daemon = Daemon(name, self._argv(machine, words), log, condition, env=self._env(machine))
        self._daemons[name] = daemon
        with self.on(machine):
            daemon.start()

    def _end(self, name, kill):
        if daemon := self._daemons.pop(name, None):
            assert daemon.running, f"{name} has exited by itself"
            if kill:
                daemon.kill()
            else:
                daemon.stop()

    def check_daemons(self):
        for name, daemon in self._daemons.items():
            assert daemon.running, f"{name} has exited by itself"

    def up(self, step, _state):
        self._end("one", "--kill" in step)
        self._host_names["one"] = step.value("--host-name", self._host_names["one"])
        words = ["up", "--data", self._folder / "up", "--wal-size", "32M", "--nbd", "none"]
        words += ["--volume", f"{UP_VOLUME}:{FIRST_SIZE}", "--allow-remote"]
        words += ["--mds-listen", "{one}:6700", "--chunkserver-listen", "{one}:6710"]
        words += [option for option in ("--read-only", "--iscsi") if option in step]
        self._start("one", "one", words, "is ready")
        if not (pools := self._folder / "pools.toml").exists():
            pools.write_text('[[pool]]\nname = "fast"\nreplicas = 1\n')
            self.copygate("admin", "topology", "apply", pools)
            self._start_pool()

    def _start_pool(self):
        words = ["chunkserver", "--data", self._folder / "fast", "--wal-size", "32M"]
        words += ["--pool", "fast", "--listen", "{admin}:6720", "--allow-remote"]
        self._start("admin", "fast", words, REGISTERED)

    def serve(self, step, _state):
        self._host_names["two"] = step.value("--host-name", self._host_names["two"])
        words = list(step.words[2:] if "--host-name" in step else step.words)
        self._start("two", "two", ["iscsi", "serve", *words], "runs until")

    def install(self, step, _state):
        """A new machine takes the address, and the old one never returns."""
        self._end("two", kill=True)
        self._host_names["two"], self._homes["two"] = step.name, self._sockets / step.name
        self._start("two", "two", ["iscsi", "serve"], "runs until")

    def stop(self, step, _state):
        self._end("two", "--kill" in step)

    def _kill_children(self, name, program):
        for pid in processes_of(self._daemons[name].pid):
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text() == f"{program}\n":
                    os.kill(pid, signal.SIGKILL)

    def crash(self, step, _state):
        self._kill_children(step.machine, "tgtd")

    def portal(self, step, _state):
        """With --clean-up, first kills the running command so that it leaves its address."""
        name, words = f"portal-{step.machine}", ["iscsi", "portal", *step.words]
        if "--clean-up" not in step:
            self._start(step.machine, name, words, "following")
            return
        self._kill_children(name, "keepalived")
        self._end(name, kill=True)
        self.copygate(step.machine, *words)
        assert step.machine not in self.holders(), "--clean-up has left the address"

    def holders(self):
        """The machines whose kernels have the floating address."""

        def holds(machine):
            with self.on(machine), socket.socket() as probe, contextlib.suppress(OSError):
                probe.bind((self._words["floating"], 0))
                return True
            return False

        return [*filter(holds, MACHINES)]

    def _route_to_ceph(self, verb, status=0):
        """The Ceph cluster is shared with other seeds, so its outage is a lost route."""
        for machine in ("one", "two"):
            with self.on(machine):
                run("ip", "route", verb, "blackhole", self._ceph.address, status=status)

    def outage(self, step, _state):
        if step.name == "ceph":
            self._route_to_ceph("add")
        else:
            self._end("fast", kill=True)

    def recover(self, step, _state):
        if step.name == "ceph":
            self._route_to_ceph("del")
        else:
            self._start_pool()

    def blocklist(self, step, state):
        with self.on("admin"):
            image = self._images[state.volume(step.name).uid]
            for lock in json.loads(self._ceph.rbd("lock", "ls", "--format=json", image)):
                self._ceph.ceph("osd", "blocklist", "add", lock["address"])

    def create(self, step, state):
        if (pool := step.value("--pool")) != "ceph":
            self._insist("volume", "create", step.name, FIRST_SIZE, "--pool", pool)
            self.copygate("admin", "volume", "limit", step.name, "--iops", IOPS)
            return
        image = self._images[state.created + 1] = f"{self._sockets.name}-{state.created + 1}"
        with self.on("admin"):
            self._ceph.rbd("create", "--size", f"{FIRST_SIZE}B", image)
        self.copygate(
            "admin", "volume", "link", step.name, f"rbd:{POOL}/{image}", "--ceph-user", USER
        )

    def snapshot(self, step, _state):
        self._insist("snapshot", "create", step.words[1])

    def clone(self, step, _state):
        self.copygate("admin", "clone", *step.words)

    def rename(self, step, _state):
        self._insist("volume", "rename", *step.words)

    def delete(self, step, state):
        words = ("volume", "delete", step.name, "--permanent")
        if state.target_of(state.volume(step.name)):
            assert self.copygate("admin", *words, status=None).returncode, "deleted while exported"
        else:
            self._insist(*words)

    def serve_nbd(self, volume):
        """Returns the URI."""
        uid = volume.uid
        path = self._sockets / f"nbd{uid}"
        words = ["nbd", "serve", volume.name, "--listen", f"unix:{path}"]
        self._start("admin", f"nbd{uid}", words, lambda: unix_accepts(path))
        uri = libnbd.unix_uri(path, volume.name)
        # A killed server remembers this process, and fences it until it has closed the volume.
        libnbd.close(libnbd.connect(uri))
        return uri

    def take_over(self, name):
        """Fences the volume's writer, and closes the volume again."""
        with self.on("admin"):
            argv = [sys.executable, "-Pc", _TAKE_OVER, self.expand("{one}:6700"), name]
            run(*argv, env=self._env("admin"))

    def disconnect(self, step, state):
        self.end_nbd(state.volume(step.name).uid, "--kill" in step)

    def end_nbd(self, uid, kill=False):
        client = self.nbd_clients.pop(uid, None)
        if client and not kill:
            libnbd.close(client)
        self._end(f"nbd{uid}", kill)
