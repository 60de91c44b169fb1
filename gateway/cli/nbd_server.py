# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.nbd.host, whose functions now take the log level."""

import socket
from typing import Any

from gateway.cli.app import App
from gateway.daemon.lifecycle import Stopper
from gateway.nbd import host
from gateway.nbd.nbdkit import Export
from gateway.nbd.server import Server
from gateway.rpc.endpoint import Endpoint


def start_server(app: App, export: Export, sock: socket.socket, **options: Any) -> Server:
    return host.start_server(app, export, sock, log_level=app.log_level, **options)


async def serve(
    app: App, export: Export, sock: socket.socket | None, endpoint: Endpoint, stopper: Stopper
) -> None:
    await host.serve(app, export, sock, endpoint, stopper, log_level=app.log_level)
