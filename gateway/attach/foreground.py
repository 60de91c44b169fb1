# SPDX-License-Identifier: BSD-3-Clause
"""The process of one device: it supervises an NBD device or serves a ublk device."""

import asyncio
import contextlib
import logging
import os
import threading
from collections.abc import Callable

from gateway.attach.device import Device
from gateway.attach.kernel import Kernel
from gateway.attach.manager import Attached, await_link, describe
from gateway.attach.notes import make_folder_of
from gateway.attach.request import Request
from gateway.attach.supervisor import attach_patiently, supervise
from gateway.base.session import Session
from gateway.daemon.folder import hold
from gateway.daemon.lifecycle import take_notify_socket, tell_ready, unblock_stop_signals
from gateway.errors import BusyError, CopygateError
from gateway.security import identity as identities
lazy from gateway.attach.serve import Served, serve
lazy from gateway.attach.ublk import Driver
lazy from gateway.attach.ublk_server import set_log
lazy from gateway.base.renewal import keep_renewed

log = logging.getLogger("gateway.attach")


def run(session: Session, request: Request, on_ready: Callable[[Attached], None]) -> None:
    """Waits for the server, attaches the volume, and returns when the volume is detached.

    This function takes over the process: it changes the working directory, and `manager.detach`
    terminates the process. Other programs call `manager.attach`.
    """
    unblock_stop_signals()
    if request.by == "ublk":
        _serve_ublk(session, request, on_ready)
        return
    kernel = Kernel()
    wanted = request.for_nbd(session)
    _be_the_only_one(request.volume)
    os.chdir("/")  # it keeps no folder busy that somebody wants to unmount
    if request.tls is not None and request.tls.kind == "cluster":
        _renew_in_background(session, identities.find(request.tls.path))
    _announce(attach_patiently(kernel, wanted), on_ready)
    supervise(kernel, wanted)


def _serve_ublk(session: Session, request: Request, on_ready: Callable[[Attached], None]) -> None:
    driver = Driver()
    existing = request.device
    if existing is not None:
        existing.check_access(read_only=request.read_only)
    identity = identities.find(session.identity)
    served = Served(
        volume=request.volume,
        mds=session.mds,
        owner=session.owner,
        root_password=session.root_password(),
        read_only=request.read_only or (existing is not None and existing.read_only),
        timeout_s=request.timeout_s,
        identity=identities.NONE if identity is None else str(identity.directory),
    )
    _be_the_only_one(request.volume)
    set_log(request.log_level)
    os.chdir("/")  # it keeps no folder busy that somebody wants to unmount
    _renew_in_background(session, identity)
    serve(driver, served, lambda device: _announce(device, on_ready))


def _renew_in_background(session: Session, identity: identities.Identity | None) -> None:
    """A device can stay attached for longer than a certificate is valid."""
    if identity is None:
        return
    try:
        renewal = keep_renewed(identity, session.grpc_address)
    except CopygateError as error:
        log.warning("the certificate will not be renewed; give --mds: %s", error)
    else:
        threading.Thread(target=asyncio.run, args=(renewal,), name="renewal", daemon=True).start()


def _be_the_only_one(volume: str) -> None:
    """Until this process ends."""
    try:
        hold(make_folder_of(volume), "the lock file", option=None)
    except BusyError as error:
        raise BusyError(
            f"another process already supervises volume {volume}",
            context={"pid": error.context["pid"]},
            hint=f"run `copygate detach {volume}` to stop that process",
        ) from error


def _announce(device: Device, on_ready: Callable[[Attached], None]) -> None:
    """Notifies the process that started this one, and the service manager."""
    await_link(device)
    with contextlib.suppress(BrokenPipeError):  # whoever has started this did not wait for it
        on_ready(describe(device))
    tell_ready(take_notify_socket())
