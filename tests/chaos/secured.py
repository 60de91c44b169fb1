# SPDX-License-Identifier: BSD-3-Clause
"""The identities of a secured cluster, with certificates that expire during a campaign.

Daemons renew their own. The IO core does not, so this module also runs as a process that renews
those of the clients and of the administrator:

    python -m chaos.secured GRPC_ADDRESS DIRECTORY...
"""

import asyncio
import logging
import sys
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path

from support.process import Daemon
from support.tools import CLEAN_ENV, COPYGATE, ROOT, run
from support.waiting import LIMIT_S, wait_until

from gateway.base import renewal
from gateway.security.identity import VARIABLE, Identity

LIFETIME_S = 90
"""Renewal is due after 30 s. The other 60 s outlast an outage of the MDS and a wrong clock."""
SKEW_MAX_S = 10
ADMIN = "admin"


class Identities:
    """The administrator's, and one for each host."""

    def __init__(
        self,
        folder: Path,
        client_hosts: Sequence[str],
        volumes: Sequence[str],
        lifetime_s: int = LIFETIME_S,
    ) -> None:
        self._folder = folder
        self._lifetime = f"{lifetime_s}s"
        self._client_hosts = client_hosts
        self._volumes = volumes
        self._expiry: dict[str, datetime] = {}
        self._renewals: dict[str, int] = {}
        self._renewer: Daemon | None = None

    def directory(self, name: str) -> Path:
        """Of a host, or of ADMIN."""
        return self._folder / "identities" / name

    def environment(self, name: str) -> dict[str, str]:
        """Selects that identity."""
        return {VARIABLE: str(self.directory(name))}

    def create(
        self,
        on_first: Callable[[Sequence[str]], list[str]],
        options: Sequence[str],
        metadata_hosts: Sequence[str],
        chunkserver_hosts: Sequence[str],
    ) -> None:
        """Creates the authority and the users. Only the first metadata server may be running.

        `on_first` makes a command line run on its host. `options` are those of a command.
        """
        first, *others = metadata_hosts

        def copygate(*words: str, status: int | None = 0) -> bool:
            return run(*on_first([COPYGATE, *options, *words]), status=status).returncode == 0

        init = ["cluster", "init", "--name", first, "--certificate-lifetime", self._lifetime]
        init += ["--machine-identity", str(self.directory(first))]
        wait_until(lambda: copygate(*init, status=None), "cluster init", interval=0.2)
        wait_until(lambda: copygate("user", "list", status=None), "TLS at the MDS", interval=0.2)
        users = {host: ["--role=mds"] for host in others}
        users |= {host: ["--role=chunkserver", "--role=gateway"] for host in chunkserver_hosts}
        users |= {host: [f"--write={v}" for v in self._volumes] for host in self._client_hosts}
        for name, rights in users.items():
            copygate("user", "create", name, *rights, "--output", str(self.directory(name)))
        self._renewals = dict.fromkeys([ADMIN, first, *users], 0)

    def start_renewing(self, on_host: Callable[[Sequence[str]], list[str]], address: str) -> None:
        """Starts the process that renews the identities that no daemon uses."""
        argv = [sys.executable, "-P", "-m", "chaos.secured", address]
        argv += [str(self.directory(name)) for name in (ADMIN, *self._client_hosts)]
        env = {**CLEAN_ENV, "PYTHONPATH": str(ROOT / "tests")}
        log = self._folder / "renewer.log"
        self._renewer = Daemon("renewer", on_host(argv), log, lambda: True, env=env).start()

    def close(self) -> None:
        """Ends that process."""
        if self._renewer is not None:
            self._renewer.kill()

    def begin_round(self) -> None:
        """Counts renewals from now on."""
        self._expiry.clear()
        self._renewals = dict.fromkeys(self._renewals, 0)
        self.observe()

    def observe(self) -> None:
        """Counts each identity that was renewed since the last call."""
        for name in self._renewals:
            expires = Identity(self.directory(name)).principal.expires
            self._renewals[name] += expires != self._expiry.get(name, expires)
            self._expiry[name] = expires

    def await_renewals(self) -> int:
        """Waits until every identity was renewed in this round. Returns the renewals seen."""

        def renewed() -> bool:
            self.observe()
            return all(self._renewals.values())

        try:
            wait_until(renewed, "renewals", interval=0.5, limits=1 + LIFETIME_S / LIMIT_S)
        except TimeoutError as error:
            raise AssertionError(f"{error}: {self._renewals}") from None
        return sum(self._renewals.values())


async def _main(address: str, *directories: str) -> None:
    identities = [Identity(Path(directory)) for directory in directories]
    await asyncio.gather(*(renewal.keep_renewed(identity, address) for identity in identities))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(_main(*sys.argv[1:]))
