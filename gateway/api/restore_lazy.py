# SPDX-License-Identifier: BSD-3-Clause
"""A volume is used while it is being restored: this process answers reads of what is not there yet,
and writes it where the volume still has nothing."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from gateway.backup.serve import Content, Server
from gateway.backup.streams import parallel
from gateway.cli.app import volume_path
from gateway.cli.cluster import connect
from gateway.cli.image import STORE_TIMEOUT, progress
from gateway.client.mds import MdsClient
from gateway.core import Client
from gateway.daemon.run_folder import user_socket
from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import UNIX_PORT, Endpoint, parse_endpoint

if TYPE_CHECKING:
    from gateway.backup.layout import Piece, Source
    from gateway.backup.repository import Backup
    from gateway.cli.app import App
    from gateway.core import Volume

POLL_S = 0.2


def restore_lazily(
    app: App,
    repository: Source,
    backup: Backup,
    new: str,
    *,
    listen: str | None,
    streams: int,
) -> int:
    """Returns how many bytes were written."""
    path, source = volume_path(new), f"backup {backup.id}"
    endpoint = _endpoint(app, listen)
    pieces = repository.pieces(backup.id)
    content = Content(repository, pieces)

    def client() -> MdsClient:
        return MdsClient(app.grpc_address, owner=app.owner, root_password=app.root_password())

    with connect(app) as cluster, Server(content, path, client).serving(endpoint) as bound:
        volume = cluster.restore_volume(
            path, backup.size, source, bound.ip, UNIX_PORT if bound.is_unix else bound.port
        )
        app.note(f"{path} can be used now; its data is being restored in the background")
        with (
            Client(app.mds, owner=app.owner, root_password=app.root_password()) as core,
            core.open_volume(path, read_only=True, io_timeout=float(STORE_TIMEOUT)) as opened,
            progress(app, "restore") as report,
        ):
            written = _fill(content, pieces, opened, streams, report)
        cluster.detach_clone(path, volume.id)
        while cluster.get(path).is_clone:  # who has it open may still ask us
            time.sleep(POLL_S)
    return written


def _endpoint(app: App, listen: str | None) -> Endpoint:
    if listen is not None:
        return parse_endpoint(listen, "--listen", any_port=True)
    if not all(parse_endpoint(text.strip(), "--mds").is_local for text in app.mds.split(",")):
        raise InvalidArgumentError(
            "remote clients must be able to read from this machine during a lazy restore",
            hint="specify a local address with --listen IP:PORT (port 0: any free port)",
        )
    return user_socket(f"restore-{os.getpid()}")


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
