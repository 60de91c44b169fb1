# SPDX-License-Identifier: BSD-3-Clause
"""A secured cluster with two pools, an iSCSI gateway, a backup target and a second site."""

import time
from datetime import UTC, datetime

from support.forked import copygate_after
from support.process import Daemon, says
from support.tools import CLEAN_ENV, COPYGATE, run
from support.waiting import LIMIT_S, PATIENCE, wait_until

from chaos.cluster import Cluster
from chaos.metadata import FIRST, SHARING
from chaos.operations.content import ProblemError
from chaos.operations.model import Periods
from chaos.secured import ADMIN, Identities
from gateway.security.identity import VARIABLE

POOLS = {"default": ("cs1", "cs2", "cs3", "cs4"), "fast": ("cs5", "cs6")}
REPLICAS = {"default": 3, "fast": 1}
CHUNKSERVERS = [host for hosts in POOLS.values() for host in hosts]
CLIENT, SECOND = "app", "second"
COPYSETS = 3
"""Of each pool."""
LIMITS = 2
"""Of a wait. It can span a recovery and its repetitions, each of which waits for the leases."""
_LEADER_LEASE_S = 5
"""With the default, a busy machine changes the leader often, even while the cluster is set up."""
_LIFETIME_S = max(300, round(2.5 * LIMIT_S))
"""Of certificates. Renewal is due after a third of it, and the rest outlasts an outage."""
_PATIENT_MDS = copygate_after(
    "from gateway.mds.rebuild import holders\n"
    f"holders.WAIT_S *= {10 * PATIENCE}; holders.FIRST_WAIT_S *= {10 * PATIENCE}"
)
"""The MDS acknowledges a change that the chunkservers have not stored within a second, and a
recovery may then lose it (decision 74). A slow machine must not cause that.
"""


def metadata_hosts(etcd):
    return SHARING if etcd else (FIRST,)


def all_hosts(etcd):
    return [*metadata_hosts(etcd), *CHUNKSERVERS, CLIENT, SECOND]


class Site:
    def __init__(self, folder, network, *, etcd):
        self.folder = folder
        self.metadata_hosts = metadata_hosts(etcd)
        self.target = folder / "target"
        self.failure = None
        """The first problem of any thread. It ends the others."""
        self.outdated = Periods()
        """From the loss of the metadata to the end of the recovery."""
        self._network = network
        self._began = time.monotonic()
        self._identities = Identities(folder, (), (), lifetime_s=_LIFETIME_S)
        self.cluster = Cluster(
            folder,
            network,
            CHUNKSERVERS,
            replica_count=REPLICAS["default"],
            megabytes=2048,
            wal_size="64M",
            breakable=(),
            operator=CLIENT,
            metadata_hosts=self.metadata_hosts,
            identities=self._identities,
            preload=False,
        )
        self.mds = self.cluster.metadata.address
        self.second_mds = f"{network.address(SECOND)}:6700"
        self.client_address = network.address(CLIENT)
        self.client_environment = {**CLEAN_ENV, **self._identities.environment(ADMIN)}
        self.daemons = {
            **self.cluster.metadata.daemons,
            **self.cluster.chunkservers,
            "iscsi": self._gateway(),
            SECOND: self._second_site(),
        }
        for host in self.metadata_hosts:
            argv = self.daemons[host].argv
            at = argv.index(COPYGATE)
            argv[at : at + 1] = _PATIENT_MDS
            argv += [f"--leader-lease={_LEADER_LEASE_S}"] if etcd else []

    def _gateway(self):
        log = self.folder / "iscsi.log"
        argv = self.on_client([COPYGATE, "--mds", self.mds, "iscsi", "serve"])
        env = {**CLEAN_ENV, VARIABLE: str(self.identity("gateway"))}
        return Daemon("iscsi", argv, log, lambda: says(log, "Ctrl-C"), env)

    def _second_site(self):
        log = self.folder / "second.log"
        argv = [COPYGATE, "up", "--data", str(self.folder / SECOND), "--allow-remote"]
        argv += ["--mds-listen", self.second_mds, "--wal-size", "64M"]
        argv += ["--chunkserver-listen", f"{self._network.address(SECOND)}:6710"]
        argv = self._network.argv(SECOND, argv)
        return Daemon(SECOND, argv, log, lambda: says(log, "Ctrl-C"), CLEAN_ENV)

    def identity(self, name):
        return self._identities.directory(name)

    def on_client(self, argv):
        return self._network.argv(CLIENT, argv)

    def is_healthy(self):
        """The verdict of `copygate status --check`."""
        argv = [COPYGATE, *self.cluster.metadata.command_options, "status", "--check"]
        return run(*self.on_client(argv), status=None).returncode == 0

    def on_metadata(self, *words, check=True):
        """Runs `copygate mds` with the data directory and the etcd of the first server.

        Without `check`, it returns the error message of a failure.
        """
        argv = self.daemons[FIRST].argv
        options = [w for o in ("--data", "--etcd") if o in argv for w in argv[argv.index(o) :][:2]]
        command = self._network.argv(FIRST, [COPYGATE, "mds", *options, *map(str, words)])
        done = run(*command, status=0 if check else None)
        return done.returncode and done.stderr

    def start(self):
        run("mount", "-t", "tmpfs", "copygate-chaos", "/run")  # in the campaign's mount namespace
        self.daemons[SECOND].launch()
        self.cluster.metadata.start(CHUNKSERVERS)
        self.cluster.await_metadata()
        topology = self.folder / "topology.toml"
        topology.write_text(
            "".join(
                f'[[pool]]\nname = "{pool}"\nreplicas = {count}\ncopysets = {COPYSETS}\n'
                for pool, count in REPLICAS.items()
            )
        )
        self.cluster.copygate("topology", "apply", str(topology))
        for host in POOLS["fast"]:
            self.daemons[host].argv += ["--pool", "fast"]
        self.cluster.start_chunkservers()
        output = f"--output={self.identity('gateway')}"
        self.cluster.copygate("user", "create", "gateway", "--role=gateway", output)
        self.daemons["iscsi"].start()
        self.daemons[SECOND].wait_ready()
        self.ids = self.cluster.ids()

    def close(self):
        for daemon in self.daemons.values():
            daemon.kill()
        self.cluster.close()

    def check(self):
        if self.failure is not None:
            raise ProblemError("another thread has failed")

    def check_daemons(self):
        for daemon in self.daemons.values():
            if not daemon.running:
                raise ProblemError(f"{daemon.name} ended by itself; see {daemon.log}")
            if "Traceback (most recent call last)" in daemon.log.read_text(errors="replace"):
                raise ProblemError(f"{daemon.name} logged a traceback; see {daemon.log}")

    def until(self, condition, what):
        """Waits until `condition` returns nothing. What it returns describes the obstacle."""
        found = []

        def clear():
            self.check()
            found[:] = [condition()]
            return not found[0]

        try:
            wait_until(clear, what, interval=0.3, limits=LIMITS)
        except TimeoutError as error:
            raise ProblemError(f"{error}: {found[0]}") from None

    def note(self, text):
        """Adds a line to operations.log, with the time as the daemons' logs have it."""
        with (self.folder / "operations.log").open("a") as log:
            log.write(f"{datetime.now(UTC):%H:%M:%S.%f}"[:-3] + f" {text}\n")

    def say(self, text):
        self.note(text)
        print(f"[{time.monotonic() - self._began:7.1f} s] {text}", flush=True)
