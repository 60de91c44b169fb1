# SPDX-License-Identifier: BSD-3-Clause
"""The chunkservers of `copygate up --replicas N`: one process and one folder each, as children that
are started again when they die."""

import asyncio
import contextlib
import logging
import os
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from gateway.daemon.child import Launch, Supervisor, end_orphan, relay_log
from gateway.errors import CopygateError, InvalidArgumentError, UnavailableError
from gateway.rpc.endpoint import PORT_MAX, parse_endpoint
lazy from gateway.client.mds import MdsClient
lazy from gateway.proto.cluster_pb2 import ChunkserverStatus

log = logging.getLogger("gateway.up")

STOP_TIMEOUT_S = 120.0  # a checkpoint syncs every chunk file that was written
POLL_S = 0.05
TELL_S = 10.0
"""Who waits for so long is told for what, again and again."""


@dataclass(frozen=True)
class Settings:
    """What they have in common. The first listens at ``listen``, the others at the ports behind."""

    folder: Path
    count: int
    listen: str
    mds: str
    mds_grpc: str
    wal_bytes: int
    backlog: str
    chunk_cache_bytes: int
    scrub_rate: int | None
    log_level: str
    allow_remote: bool
    group: str | None
    identity: str = "none"
    """As for --identity."""
    fair_admission: bool = True


def addresses(listen: str, count: int) -> list[str]:
    """Where each listens; port 0 picks one for each. Raises InvalidArgumentError."""
    first = parse_endpoint(listen, "--chunkserver-listen", any_port=True)
    if first.is_unix:
        return [f"{first}-{number}" for number in range(1, count + 1)]
    if first.port + count - 1 > PORT_MAX:
        raise InvalidArgumentError(
            f"--chunkserver-listen {listen}: {count} chunkservers need consecutive ports, but the "
            f"highest port is {PORT_MAX}",
            hint=f"use port {PORT_MAX - count + 1} or lower",
        )
    return [str(replace(first, port=first.port and first.port + n)) for n in range(count)]


class Chunkservers:
    """Start them, wait until they are ready, stop them."""

    def __init__(self, settings: Settings, mds: MdsClient) -> None:
        self._settings = settings
        self._mds = mds
        # While we live nothing comes out of it; when we die, however, they see its end.
        self._leash, self._hold = os.pipe()
        self._supervisors = [
            self._supervise(number, address)
            for number, address in enumerate(addresses(settings.listen, settings.count), 1)
        ]

    async def start(self, timeout_s: float) -> list[tuple[str, int | None]]:
        """Starts them, and returns the addresses and pids of those that serve when every copyset
        has a leader: if not all of them start, too, as long as these are few enough. In a new store
        all have to, or there are no copysets. Raises a CopygateError when it cannot come to
        that."""
        began = time.monotonic()
        deadline, told = began + timeout_s, 0
        new = not (await self._mds.status()).copysets.copysets
        for number, supervisor in enumerate(self._supervisors, 1):
            end_orphan(self._pidfile(number), supervisor.name)
            supervisor.keep_trying()
            if new:  # so that their ids are in the order of the folders
                with suppress(TimeoutError):
                    async with asyncio.timeout(timeout_s):
                        await supervisor.settled.wait()
                self._check(dispensable=0)
        while True:
            status = await self._mds.status()
            if status.copysets.copysets and not status.copysets.leaderless:
                return self._ours(status.chunkservers)
            made = bool(status.copysets.copysets)
            failures = self._check(dispensable=(self._settings.count - 1) // 2 if made else 0)
            if status.not_fit:
                deadline = time.monotonic() + timeout_s  # somebody has to bring the MDS up to date
            if time.monotonic() > deadline:
                raise UnavailableError(
                    f"not every copyset has a leader after {timeout_s:.0f} s",
                    context={
                        "copysets": status.copysets.copysets,
                        "without a leader": status.copysets.leaderless,
                    },
                    hint=failures[0] if failures else "see the chunkserver log above",
                )
            if (waited := time.monotonic() - began) > (told + 1) * TELL_S:
                told += 1
                lacks = f"{status.copysets.leaderless} of {status.copysets.copysets} copysets have"
                lacks += " no leader yet"
                log.warning(
                    "still starting after %.0f s: %s",
                    waited,
                    lacks if made else "there are no copysets yet",
                )
            await asyncio.sleep(POLL_S)

    def _check(self, dispensable: int) -> list[str]:
        """Why some do not start; raises if they are more than ``dispensable``."""
        failures = [s.failure for s in self._supervisors if s.failure and s.settled.is_set()]
        if len(failures) > dispensable:
            raise CopygateError(
                failures[0], hint="see the log above for the cause; the stored data is unchanged"
            )
        return failures

    async def stop(self) -> None:
        """Ends them in order, all at once."""
        await asyncio.gather(*(supervisor.stop() for supervisor in self._supervisors))
        for number in range(1, self._settings.count + 1):
            self._pidfile(number).unlink(missing_ok=True)
        os.close(self._leash)
        os.close(self._hold)

    def _data(self, number: int) -> Path:
        return self._settings.folder / f"chunkserver-{number}"

    def _pidfile(self, number: int) -> Path:
        return self._settings.folder / f"chunkserver-{number}.pid"

    def _ours(self, servers: Iterable[ChunkserverStatus]) -> list[tuple[str, int | None]]:
        address = {s.data_directory: s.address for s in servers if s.online}
        return [
            (address[str(self._data(number))], supervisor.pid)
            for number, supervisor in enumerate(self._supervisors, 1)
            if str(self._data(number)) in address
        ]

    def _command(self, number: int, address: str) -> list[str]:
        settings = self._settings
        command = [sys.executable, "-P", "-m", "gateway.cli.main"]
        command += ["--mds", settings.mds, "--mds-grpc", settings.mds_grpc]
        command += ["--identity", settings.identity]
        command += ["--log-level", settings.log_level, "chunkserver"]
        command += ["--data", str(self._data(number)), "--listen", address]
        command += ["--zone", f"zone-{number}"]
        if settings.wal_bytes:
            command += ["--wal-size", str(settings.wal_bytes)]
        command += ["--backlog", settings.backlog]
        command.append("--fair-admission" if settings.fair_admission else "--no-fair-admission")
        if settings.chunk_cache_bytes:
            command += ["--chunk-cache", str(settings.chunk_cache_bytes)]
        if settings.scrub_rate is not None:
            command += ["--scrub-rate", str(settings.scrub_rate)]
        if settings.allow_remote:
            command.append("--allow-remote")
        if settings.group is not None:
            command += ["--group", settings.group]
        return [*command, "--child", "--pidfile", str(self._pidfile(number))]

    def _supervise(self, number: int, address: str) -> Supervisor:
        name = f"chunkserver {number}"

        async def ready(process: asyncio.subprocess.Process) -> None:
            began = time.monotonic()
            with contextlib.suppress(OSError):  # the disk may be full; the leash ends it, too
                self._pidfile(number).write_text(f"{process.pid}\n", encoding="ascii")
            while True:
                if await self._reports(number, began):
                    return
                await asyncio.sleep(POLL_S)

        return Supervisor(
            name,
            launch=lambda: Launch(
                self._command(number, address), dict(os.environ), stdin=self._leash
            ),
            ready=ready,
            relay=lambda line: relay_log(name, line),
            stop_timeout_s=STOP_TIMEOUT_S,
        )

    async def _reports(self, number: int, since: float) -> bool:
        """Whether the MDS has heard of it since then."""
        folder = str(self._data(number))
        with suppress(UnavailableError):
            for server in (await self._mds.status()).chunkservers:
                if server.data_directory == folder and server.HasField("last_heartbeat_ms_ago"):
                    ago_s = server.last_heartbeat_ms_ago / 1000
                    if ago_s < time.monotonic() - since:
                        return True
        return False
