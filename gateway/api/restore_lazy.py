# SPDX-License-Identifier: BSD-3-Clause
"""A volume is used while it is being restored: this process answers reads of what is not there yet,
and writes it where the volume still has nothing."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from gateway.api.names import volume_path
from gateway.api.timeouts import STORE_TIMEOUT
from gateway.backup.serve import Content, Server
from gateway.backup.streams import parallel
from gateway.daemon.run_folder import user_socket
from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import UNIX_PORT, Endpoint, parse_endpoint

if TYPE_CHECKING:
    from gateway.api.cluster import Cluster
    from gateway.api.progress import Monitor
    from gateway.api.session import Session
    from gateway.backup.layout import Piece, Source
    from gateway.backup.repository import Backup
    from gateway.client.mds import Volume as VolumeRecord
    from gateway.core import Volume

POLL_S = 0.2


def restore_lazily(
    session: Session,
    repository: Source,
    backup: Backup,
    new: str,
    *,
    listen: str | None,
    streams: int,
    monitor: Monitor,
    on_ready: Callable[[], None] | None = None,
) -> int:
    """Returns how many bytes were written."""
    path, source = volume_path(new), f"backup {backup.id}"
    endpoint = _endpoint(session, listen)
    pieces = repository.pieces(backup.id)
    content = Content(repository, pieces)
    cluster = session.cluster

    def report(done: int) -> None:
        monitor.report("restore", done, 100, "percent")

    with Server(content, path, lambda: _SharedMds(cluster)).serving(endpoint) as bound:
        volume = cluster.restore_volume(
            path, backup.size, source, bound.ip, UNIX_PORT if bound.is_unix else bound.port
        )
        monitor.notify(f"{path} can be used now; its data is being restored in the background")
        if on_ready is not None:
            on_ready()
        with (
            session.core() as core,
            core.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT)) as opened,
        ):
            written = _fill(content, pieces, opened, streams, report)
        cluster.detach_clone(path, volume.id)
        while cluster.get(path).is_clone:  # who has it open may still ask us
            monitor.sleep(POLL_S)
    return written


class _SharedMds:
    """The session's connection, for the server's event loop. gRPC must stay on one loop."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def info(self, path: str) -> VolumeRecord:
        return await asyncio.to_thread(self._cluster.get, path)

    async def close(self) -> None:
        """The session closes the connection."""


def _endpoint(session: Session, listen: str | None) -> Endpoint:
    if listen is not None:
        return parse_endpoint(listen, "--listen", any_port=True)
    if not all(parse_endpoint(text.strip(), "--mds").is_local for text in session.mds.split(",")):
        raise InvalidArgumentError(
            "remote clients must be able to read from this machine during a lazy restore",
            hint="specify a local address with --listen IP:PORT (port 0: any free port)",
        )
    # Unique on the machine like a process ID, but several threads can each run a restore.
    return user_socket(f"restore-{threading.get_native_id()}")


def _fill(
    content: Content,
    pieces: Sequence[Piece],
    volume: Volume,
    streams: int,
    report: Callable[[int], None],
) -> int:
    def write(piece: Piece) -> int:
        written = 0
        for part in piece.parts:
            for extent in volume.block_status(part.length, part.offset):
                if extent.inherited:
                    start = part.start + extent.offset - part.offset
                    data = memoryview(content.piece(piece))[start : start + extent.length]
                    volume.write_missing(data, extent.offset)
                    written += extent.length
        return written

    written = 0
    for count, length in enumerate(parallel(write, pieces, streams), 1):
        written += length
        report(100 * count // len(pieces))
    return written
