# SPDX-License-Identifier: BSD-3-Clause
"""A metadata server in the test's process, used through the blocking API."""

import shutil
import tempfile
import time
from pathlib import Path

import pytest
from support.secured import wait_for_tls
from support.waiting import LIMIT_S

from gateway.api.security import Security
from gateway.api.users import Users
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.mds.config import MdsConfig
from gateway.mds.server import MdsServer
from gateway.security import identity


class Site:
    """`local` uses the Unix socket, and `admin` TLS."""

    def __init__(self, folder):
        self.folder = folder
        self.data = folder / "mds"
        self.data.mkdir(parents=True)
        self.sockets = Path(tempfile.mkdtemp(prefix="cg-", dir="/tmp"))
        self.machine = folder / "machine"
        self.ahead_s = 0
        self.local = Session(f"unix:{self.sockets}/mds", identity=str(folder / "admin"))

    def start(self):
        config = MdsConfig(
            store=self.data / "metadata.sqlite",
            listen=(self.local.mds, "127.0.0.1:0"),
            grpc_listen=(self.local.grpc_address, "127.0.0.1:0"),
            identity=str(self.machine),
        )

        async def start():
            self.server = MdsServer(config, now_us=lambda: int(self.now_s() * 1e6))
            await self.server.start()

        wait(start())
        self.admin = self.session("admin")
        self.users, self.security = Users(self.admin), Security(self.admin)

    def stop(self):
        wait(self.server.stop())

    def now_s(self):
        return time.time() + self.ahead_s

    def session(self, name):
        """Over TCP, with the identity directory `name`."""
        addresses = self.server.addresses[1], self.server.grpc_addresses[1]
        named = name if name == "none" else str(self.folder / name)
        return Session(*map(str, addresses), identity=named)

    def init(self, **options):
        return Security(self.local).init(name="node1", machine_identity=self.machine, **options)

    def secure(self, **options):
        self.init(**options)
        self.restart()  # quicker than to wait for the server to notice its identity
        wait_for_tls(self.admin)
        return self

    def restart(self):
        self.stop()
        self.start()

    def join(self, token, folder, **options):
        return Security(self.session(folder)).join(token.token, **options)


@pytest.fixture(autouse=True)
def private_defaults(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(tmp_path / "run"))
    monkeypatch.delenv(identity.VARIABLE, raising=False)
    monkeypatch.setattr(identity, "SYSTEM_DIRECTORY", tmp_path / "system")


@pytest.fixture(autouse=True)
def _long_deadlines(monkeypatch):
    """After their expiry, a renewal is skipped or a refusal loses its reason."""
    monkeypatch.setattr("gateway.base.renewal.TIMEOUT_S", LIMIT_S)
    monkeypatch.setattr("gateway.client.link.PROBE_TIMEOUT_S", LIMIT_S)


@pytest.fixture
def new_site(tmp_path):
    """Starts a server without an authority."""
    sites = []

    def start(name="site"):
        sites.append(Site(tmp_path / name))
        sites[-1].start()
        return sites[-1]

    yield start
    for one in sites:
        one.stop()
        shutil.rmtree(one.sockets)


@pytest.fixture
def site(new_site):
    return new_site().secure()
