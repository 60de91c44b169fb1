# SPDX-License-Identifier: BSD-3-Clause
"""The file metadata service of `copygate up`: a child process that starts when it is needed."""

import asyncio
import logging
import os
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.chunkserver.access import option_of
from gateway.daemon.child import Launch, Supervisor, relay_log
from gateway.daemon.run_folder import RunFolder
from gateway.standalone.plan import Plan
from gateway.volumes.attributes import FS_DEFAULT, FS_WANTED
lazy from gateway.daemon.metrics import fetch
lazy from gateway.mds.server import MdsServer
lazy from gateway.mds.store import Space
lazy from gateway.mds.volumes.file_services import registered

log = logging.getLogger(__name__)

NAME = "the file metadata service"
STOP_TIMEOUT_S = 30.0


class FileService:
    """A cluster without file systems pays nothing for it."""

    def __init__(self, session: Session, plan: Plan, sockets: RunFolder, mds: MdsServer) -> None:
        self._session = session
        self._plan = plan
        self._mds = mds
        self._metrics = sockets.endpoint("fs.metrics")
        self._supervisor: Supervisor | None = None
        self._leash, self._hold = os.pipe()
        self._is_stopped = False

    async def start(self) -> None:
        """Returns at once. Clients wait for the service, and repeat their request for it."""
        assert self._mds.term is not None  # noqa: S101 - without etcd, it leads from its start
        store, folder = self._mds.term.service.context.store, self._plan.folder / "fs"
        store.listen(Space.ATTRIBUTES, self._on_attributes)
        if self._plan.fs_listen is not None or filestat.exists(folder):
            self._launch()
        elif FS_DEFAULT in await store.run(registered):
            log.warning(
                "the cluster has file systems, but %s is missing; unless their service runs "
                "elsewhere, restore it (see `copygate manual recovery`)",
                folder,
            )

    async def stop(self) -> None:
        self._is_stopped = True
        if self._supervisor is not None:
            await self._supervisor.stop()
        self._remove_socket()
        os.close(self._leash)
        os.close(self._hold)

    def _remove_socket(self) -> None:
        Path(self._metrics.path).unlink(missing_ok=True)

    def _on_attributes(self, changed: Mapping[bytes, bytes | None]) -> None:
        if any(key[8:] == FS_WANTED.encode() for key in changed):
            self._launch()

    def _launch(self) -> None:
        if self._supervisor is not None or self._is_stopped:
            return
        self._supervisor = Supervisor(
            NAME,
            launch=lambda: Launch(self._command(), self._environment(), stdin=self._leash),
            ready=lambda _: asyncio.sleep(0),
            relay=partial(relay_log, "fs"),
            stop_timeout_s=STOP_TIMEOUT_S,
        )
        self._supervisor.keep_trying()
        if self._mds.metrics is not None:
            self._mds.page.add("fs", partial(fetch, self._metrics))

    def _command(self) -> list[str]:
        plan, session = self._plan, self._session
        words = [sys.executable, "-P", "-m", "gateway.cli.main", "--config", os.devnull]
        words += [
            "--mds",
            session.mds,
            "--mds-grpc",
            session.grpc_address,
            "--owner",
            session.owner,
        ]
        identity = session.identity if plan.fs_listen is None else option_of(plan.identity)
        words += ["--log-level", plan.log_level, *(["--identity", identity] if identity else [])]
        words += ["fs", "serve", "--child", "--data", str(plan.folder / "fs")]
        words += ["--listen", plan.fs_listen] if plan.fs_listen is not None else []
        words += ["--metrics", str(self._metrics)] if self._mds.metrics is not None else []
        words += ["--group", plan.group] if plan.group is not None else []
        return words + ["--allow-remote"] * plan.allow_remote

    def _environment(self) -> dict[str, str]:
        password = self._session.root_password()
        return {**os.environ, **({"COPYGATE_ROOT_PASSWORD": password} if password else {})}
