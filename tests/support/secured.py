# SPDX-License-Identifier: BSD-3-Clause
"""A cluster of real processes that refuses plain connections.

    with SecuredStack(folder, replicas=3) as stack:
        stack.create_volume("disk", "1G")                  # commands run as the administrator
        alice = stack.user("alice", write=["disk"])        # an identity directory
        stack.copygate("--identity", alice, "volume", "info", "disk")
        stack.users.disable("alice")

Each daemon is a user of its own, with the daemon's name. `stack.env` names the administrator's
identity, which is `stack.admin`.
"""

import hashlib
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from gateway.api import join
from gateway.api.security import Security
from gateway.api.users import Users
from gateway.base.session import Session
from gateway.errors import UnavailableError
from gateway.proto import security_pb2 as sec
from gateway.security.identity import VARIABLE, Identity
from support.process import Daemon, says
from support.stack import REGISTERED, Gateway, Stack
from support.waiting import wait_until


def unix_socket(stack: Stack, server: Daemon) -> str:
    """The address of a metadata server's Unix socket."""
    data = os.fsencode((stack.folder / server.name).resolve())
    run_folder = Path(stack.env["COPYGATE_RUN_FOLDER"]) / hashlib.sha256(data).hexdigest()[:8]
    return f"unix:{run_folder}/mds"


def wait_for_tls(session: Session) -> None:
    """Waits until the leading MDS has picked up its identity and accepts the session's."""

    def accepts() -> bool:
        try:
            return bool(Users(session).list())
        except UnavailableError:
            return False

    wait_until(accepts, "the MDS to accept TLS")


class SecuredStack(Stack):
    """`certificate_lifetime_s` applies to every identity except the administrator's."""

    def __init__(
        self,
        folder: Path,
        *,
        certificate_lifetime_s: int | None = None,
        env: Mapping[str, str] | None = None,
        **options: Any,
    ) -> None:
        self.identities = folder / "identities"
        self.admin = self.identities / "admin"
        self._lifetime_s = certificate_lifetime_s
        super().__init__(folder, env={VARIABLE: str(self.admin), **(env or {})}, **options)
        self.session = Session(self.mds_address, self._grpc_address, identity=str(self.admin))
        self.users = Users(self.session)
        self.security = Security(self.session)

    def user(self, name: str, roles: Iterable[str] = ("client",), **scope: Iterable[str]) -> Path:
        """Creates a user and returns its identity directory. `scope` is `read=` and `write=`."""
        self.users.create(name, roles=roles, output=self.identities / name, **scope)
        return self.identities / name

    def start(self) -> SecuredStack:
        self.mds.environment[VARIABLE] = str(self.identities / self.mds.name)
        self.mds.start()
        if not self.admin.exists():
            self._initialise()
        for server in self.metadata_servers[1:]:
            self._enrol(server, "mds").start()
        for daemon in self.chunkservers:
            self._enrol(daemon, "chunkserver").start()
            wait_until(lambda log=daemon.log: says(log, REGISTERED), "registration")
        self.wait_for_leaders()
        return self

    def add_chunkserver(self, *options: str) -> Daemon:
        name = f"chunkserver-{len(self.chunkservers) + 1}"
        daemon = self._new_chunkserver(name, self.folder / name, options)
        self._enrol(daemon, "chunkserver").start()
        wait_until(lambda: says(daemon.log, REGISTERED), "registration")
        return daemon

    def gateway_daemon(self, volume: str, **options: Any) -> Gateway:
        gateway = super().gateway_daemon(volume, **options)
        self._enrol(gateway.daemon, "gateway")
        return gateway

    def stop(self, *, clean: bool = True) -> None:
        self.session.close()
        super().stop(clean=clean)

    def _initialise(self) -> None:
        wait_until(lambda: says(self.mds.log, "serving as the metadata server"), "a leader")
        local = Session(unix_socket(self, self.mds), identity=str(self.admin))
        machine = self.identities / self.mds.name
        Security(local).init(name=self.mds.name, machine_identity=machine)
        if self._lifetime_s is not None:
            shorten = sec.InitAuthorityRequest(lifetime_s=self._lifetime_s)
            join.call(local, "InitAuthority", shorten, sec.SecurityState)
            join.renew(local, Identity(machine))
        wait_for_tls(self.session)

    def _enrol(self, daemon: Daemon, role: str) -> Daemon:
        if not (self.identities / daemon.name).exists():
            self.user(daemon.name, [role])
        daemon.environment[VARIABLE] = str(self.identities / daemon.name)
        return daemon
