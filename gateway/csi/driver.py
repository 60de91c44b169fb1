# SPDX-License-Identifier: BSD-3-Clause
"""The process of `copygate csi`."""

import asyncio
import logging
import threading
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

from gateway.attach import shutdown
from gateway.attach.device import Way, need_root
from gateway.base import loop, renewal
from gateway.base.session import Session
from gateway.csi import readiness, secret, server
from gateway.csi.catalog import Catalog
from gateway.csi.controller import Controller
from gateway.csi.devices import Devices
from gateway.csi.node import Node
from gateway.csi.reaper import Reaper
from gateway.csi.shared import Router
from gateway.csi.shared_controller import SharedController
from gateway.csi.shared_node import SharedNode
from gateway.daemon import background
from gateway.daemon.folder import hold, make_folder
from gateway.daemon.lifecycle import Stopper
from gateway.errors import ConfigError
from gateway.rpc.endpoint import Endpoint
from gateway.security import identity as identities

log = logging.getLogger("gateway.csi")

STOP_TIMEOUT_S = 60.0
"""For calls in progress. Devices stay supervised meanwhile, because those calls may need them."""

Role = Literal["all", "controller", "node"]


@dataclass(frozen=True)
class Settings:
    """The options of `copygate csi`."""

    endpoint: Endpoint
    role: Role
    driver_name: str
    directory: str
    recycle_bin: bool
    identity_secret: str | None
    node_id: str
    by: Way
    nbd_server: Endpoint | None
    state_dir: Path
    ready_file: Path | None = None
    host_init: Path | None = None


async def serve(session: Session, settings: Settings, stopper: Stopper) -> None:
    """Serves until a signal arrives. Starts also while the cluster is unreachable."""
    if settings.ready_file is not None:
        readiness.withdraw(settings.ready_file)
    catalog, address = Catalog(session, settings.directory), session.grpc_address
    services: dict[str, object] = {"Identity": server.Identity(settings.driver_name)}
    identity = identities.find(session.identity)
    if settings.identity_secret is not None and identity is None:
        raise ConfigError("--identity-secret requires --identity, the directory of that Secret")
    devices = Devices(session, settings.by, settings.nbd_server)
    if settings.role != "controller":
        services["Node"] = _node(catalog, devices, settings)
    reaper = Reaper(catalog, recycle=settings.recycle_bin)
    if settings.role != "node":
        block = Controller(catalog, reaper)
        shared = SharedController(catalog, block, keep=settings.recycle_bin)
        services["Controller"] = Router(block, shared)
    renewing = None
    if identity is not None:
        work = (
            renewal.keep_renewed(identity, address)
            if settings.identity_secret is None
            else secret.keep_renewed(
                identity, address, secret.Secret.in_this_pod(settings.identity_secret)
            )
        )
        renewing = background.start(loop.shared(work), "the renewal of the certificate")
    running = server.start(settings.endpoint, services)
    if settings.role != "node":
        threading.Thread(target=reaper.run, name="reaper", daemon=True).start()
    log.info("serving %s at %s", ", ".join(services), settings.endpoint)
    if settings.ready_file is not None:
        write_nothing = partial(catalog.change, {"probe": None})
        readiness.announce(settings.ready_file, session, write_nothing, settings.nbd_server)
    await stopper.wait()
    init = settings.host_init
    if init is not None and await asyncio.to_thread(shutdown.is_in_progress, init):
        await asyncio.to_thread(devices.abandon)
    await asyncio.to_thread(running.stop(STOP_TIMEOUT_S).wait)
    await background.stop(renewing)


def _node(catalog: Catalog, devices: Devices, settings: Settings) -> Router:
    need_root()
    state = make_folder(settings.state_dir, "the state directory", "--state-dir")
    hold(state, "the state directory", "--state-dir")
    node = Node(catalog, settings.node_id, devices, state)
    node.resume()
    shared = SharedNode(state)
    shared.resume()
    return Router(node, shared)
