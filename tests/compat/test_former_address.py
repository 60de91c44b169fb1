# SPDX-License-Identifier: BSD-3-Clause
"""Clients that name the default addresses of 46a71d0 reach the store on its unix sockets.

Every process runs in a network namespace and with a run directory of this module, so 127.0.0.1:6700
can only be a server that a test started.
"""

import contextlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from chaos.network import Namespace
from support import isolation, pki
from support.process import Daemon, says
from support.tools import CLEAN_ENV, COPYGATE, run
from support.user_program import build, values
from support.waiting import wait_until

from gateway.nbd.nbdkit import find_plugin

pytestmark = pytest.mark.skipif(bool(isolation.missing()), reason=isolation.missing() or "")

FORMER = "127.0.0.1:6700"
MDS_CLIENT = """
import asyncio
from gateway.mds.client import MdsClient

async def main():
    async with MdsClient("127.0.0.1:6701") as client:
        print((await client.info("v")).size)

asyncio.run(main())
"""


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
            *("nbdkit", "-U", "-", *find_plugin(plugin), f"mds={FORMER}", "volume=v", *options),
            *("--run", 'nbdinfo --size "$uri"'),
            status=status,
        )

    @contextlib.contextmanager
    def store(self, folder: Path, size: str, *options: str) -> Iterator[None]:
        log = folder / "up.log"
        up = [COPYGATE, "up", "--data", str(folder / "data"), "--wal-size", "64M", "--nbd", "none"]
        daemon = Daemon(
            "up",
            self.network.argv([*up, "--volume", f"v:{size}", *options]),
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
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with empty_machine() as machine, machine.store(tmp_path_factory.mktemp("store"), "8M"):
        yield machine


@pytest.fixture
def machine(running: Machine) -> Iterator[Machine]:
    """Runs one store, on unix sockets only, with a volume of 8 MiB."""
    yield running
    for contact in running.sockets.glob("*former*"):
        contact.unlink()


def assert_no_fallback(machine: Machine, reason: str, identity: str = "none") -> None:
    machine.run(COPYGATE, "--mds", FORMER, "--identity", identity, "volume", "info", "v", status=8)
    # Every start must fail. One that stalls for its whole timeout cannot name the reason.
    options = ("timeout=1", f"identity={identity}")
    wait_until(lambda: reason in machine.nbdkit("c", *options, status=1).stderr, reason)


def test_nbdkit_plugin_falls_back_to_the_local_socket(machine: Machine, plugin: str) -> None:
    assert int(machine.nbdkit(plugin).stdout) == 8 << 20


def test_c_program_falls_back_to_the_local_socket(machine: Machine, tmp_path: Path) -> None:
    program = build(tmp_path, source="46a71d0", header="46a71d0")
    assert values(machine.run(program, FORMER, "v").stdout)["size"] == 8 << 20


def test_grpc_address_falls_back_to_the_local_socket(machine: Machine) -> None:
    assert int(machine.run(sys.executable, "-P", "-c", MDS_CLIENT).stdout) == 8 << 20
    machine.run(COPYGATE, "--mds", FORMER, "--mds-grpc", "127.0.0.1:6701", "volume", "info", "v")


def test_server_on_the_port_is_preferred_to_the_local_socket(
    machine: Machine, tmp_path: Path
) -> None:
    with tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as sockets:
        other_user = Machine(machine.network, Path(sockets))
        with other_user.store(tmp_path, "16M", "--mds-listen", FORMER):
            assert int(machine.nbdkit("c").stdout) == 16 << 20
            assert int(machine.run(sys.executable, "-P", "-c", MDS_CLIENT).stdout) == 16 << 20
    assert_no_fallback(machine, "another cluster had that address")


def test_identity_of_another_cluster_excludes_the_local_socket(
    machine: Machine, tmp_path: Path
) -> None:
    identity = str(pki.Authority().identity(tmp_path / "id", "alice", ["admin"]).directory)
    assert_no_fallback(machine, "identity", identity)
    refused = machine.run(COPYGATE, "--identity", identity, "volume", "info", "v", status=2)
    assert "another cluster" in refused.stderr
    plugin = ("nbdkit", "-U", "-", *find_plugin("c"), f"identity={identity}", "--run", "true")
    assert "another cluster" in machine.run(*plugin, status=1).stderr


def test_cluster_with_another_tcp_address_is_not_used(tmp_path: Path) -> None:
    with (
        empty_machine() as machine,
        machine.store(tmp_path, "8M", "--mds-listen", "127.0.0.1:7700"),
    ):
        assert_no_fallback(machine, "another TCP address")


def test_no_store_is_chosen_when_several_run(machine: Machine, tmp_path: Path) -> None:
    with machine.store(tmp_path, "16M"):
        refused = machine.nbdkit("c", "timeout=1", status=1)
        assert "2 clusters are running on this machine" in refused.stderr


def test_socket_is_ignored_in_a_world_writable_directory(machine: Machine) -> None:
    machine.sockets.chmod(0o777)
    try:
        assert "cannot open volume v" in machine.nbdkit("c", "timeout=1", status=1).stderr
    finally:
        machine.sockets.chmod(0o700)
