# SPDX-License-Identifier: BSD-3-Clause
"""When a client uses the Unix socket of the cluster on its machine, and when it does not.

Every process runs in a network namespace and with a run directory of this module, so 127.0.0.1:6700
can only be a server that a test started.
"""

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from chaos.network import Namespace
from support import isolation, pki
from support.process import Daemon, says
from support.tools import CLEAN_ENV, COPYGATE, run

from gateway.nbd.nbdkit import find_plugin

pytestmark = pytest.mark.skipif(bool(isolation.missing()), reason=isolation.missing() or "")

LOOPBACK = "127.0.0.1:6700"


@dataclass(frozen=True)
class Machine:
    network: Namespace
    sockets: Path

    def run(self, *argv: str | Path, status: int = 0) -> subprocess.CompletedProcess[str]:
        env = {"COPYGATE_RUN_FOLDER": str(self.sockets)}
        return run(*self.network.argv([]), *argv, env=env, status=status)

    def nbdkit(
        self, plugin: str, *options: str, status: int = 0
    ) -> subprocess.CompletedProcess[str]:
        """Prints the size of the volume."""
        return self.run(
            *("nbdkit", "-U", "-", *find_plugin(plugin), "volume=v", *options),
            *("--run", 'nbdinfo --size "$uri"'),
            status=status,
        )

    @contextlib.contextmanager
    def store(self, folder: Path, size: str) -> Iterator[None]:
        log = folder / "up.log"
        up = [COPYGATE, "up", "--data", str(folder / "data"), "--wal-size", "64M", "--nbd", "none"]
        daemon = Daemon(
            "up",
            self.network.argv([*up, "--volume", f"v:{size}"]),
            log,
            lambda: says(log, "is ready"),
            env={**CLEAN_ENV, "COPYGATE_RUN_FOLDER": str(self.sockets)},
        )
        try:
            daemon.start()
            yield
        finally:
            daemon.kill()


@contextlib.contextmanager
def empty_machine() -> Iterator[Machine]:
    with (
        contextlib.closing(Namespace()) as network,
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as sockets,
    ):
        machine = Machine(network, Path(sockets))
        machine.run("ip", "link", "set", "lo", "up")
        yield machine


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with empty_machine() as machine, machine.store(tmp_path_factory.mktemp("store"), "8M"):
        yield machine


def test_unserved_loopback_address_fails_with_the_remedy(machine: Machine, plugin: str) -> None:
    refused = machine.run(COPYGATE, "--mds", LOOPBACK, "volume", "info", "v", status=8)
    assert "remove the address" in refused.stderr
    refused = machine.nbdkit(plugin, f"mds={LOOPBACK}", "timeout=1", status=1)
    assert "remove the address" in refused.stderr
    assert int(machine.nbdkit(plugin).stdout) == 8 << 20


def test_identity_of_another_cluster_excludes_the_local_socket(
    machine: Machine, tmp_path: Path
) -> None:
    identity = str(pki.Authority().identity(tmp_path / "id", "alice", ["admin"]).directory)
    refused = machine.run(COPYGATE, "--identity", identity, "volume", "info", "v", status=2)
    assert "another cluster" in refused.stderr
    assert "another cluster" in machine.nbdkit("c", f"identity={identity}", status=1).stderr


def test_no_store_is_chosen_when_several_run(machine: Machine, tmp_path: Path) -> None:
    with machine.store(tmp_path, "16M"):
        assert "2 clusters are running on this machine" in machine.nbdkit("c", status=1).stderr


def test_socket_is_ignored_in_a_world_writable_directory(machine: Machine) -> None:
    machine.sockets.chmod(0o777)
    try:
        assert "no cluster running" in machine.nbdkit("c", status=1).stderr
    finally:
        machine.sockets.chmod(0o700)
