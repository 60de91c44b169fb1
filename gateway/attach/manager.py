# SPDX-License-Identifier: BSD-3-Clause
"""Attaches volumes as block devices of this machine, and detaches them.

These functions block, and a program can call them from any thread. Attaching and detaching require
root. Each device has a background process that outlives the caller.
"""

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from gateway import filestat
from gateway.attach import launch, supervisor
from gateway.attach.device import Device, Way, devices, find
from gateway.attach.kernel import Kernel, take_name
from gateway.attach.notes import folder_of, trouble_of
from gateway.attach.request import Request
from gateway.attach.supervisor import Attachment, end_supervisor, supervisor_of
from gateway.attach.use import mounted_at, unused, users_of
from gateway.base.progress import Monitor
from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.nbd.client import Connection
from gateway.nbd.tls import Tls
lazy from gateway.attach.ublk import Driver

log = logging.getLogger("gateway.attach")


LINK_TIMEOUT_S = 10.0
UDEV_SOCKET = Path("/run/udev/control")

PATIENCE_S = 30.0
"""So long nobody wonders that a device is not there yet."""


@dataclass(frozen=True)
class Attached:
    """Where an attached volume is."""

    volume: str
    device: Path
    """The kernel's name, such as /dev/nbd0."""
    path: Path
    """/dev/copygate/VOLUME, or `device` if the udev rule is not installed."""


@dataclass(frozen=True)
class Detached:
    """The result of `detach`."""

    volume: str
    was_attached: bool
    still_used: tuple[str, ...]
    """The mounts or processes that keep a forcibly detached device in existence."""


@dataclass(frozen=True)
class DeviceStatus:
    """The state of an attached volume."""

    volume: str
    device: Path
    size: int
    read_only: bool
    mounted_at: tuple[str, ...]
    supervisor_pid: int | None
    """The device's background process. None: it has exited; attach the volume again."""
    trouble: str
    """Why the device fails all requests, or an empty string."""


def attach(
    session: Session,
    volume: str,
    *,
    by: Way | None = None,
    server: str | None = None,
    read_only: bool = False,
    timeout_s: int | None = None,
    log_level: str = "info",
    tls: bool = False,
    tls_certificates: str | Path | None = None,
    tls_psk: str | Path | None = None,
    tls_user: str | None = None,
    cancel: threading.Event | None = None,
) -> Attached:
    """Attaches a volume or snapshot, and returns when its device exists.

    An attached volume stays attached, and gets a new background process if it has none. Raises
    BusyError if it is attached with the other driver, or read-write although `read_only` is set.

    by: "nbd" uses the NBD server at `server` (unix:PATH or tcp:HOST:PORT; default: the server on
        this machine that exports the volume). "ublk" connects to the session's cluster. The default
        is the driver of the existing device, otherwise "nbd".
    timeout_s: how long IO waits for an unreachable server before it fails. None: forever.
    log_level: for the background process, which logs to /run/copygate-attach/VOLUME/log.
    tls, tls_certificates, tls_psk: connect to `server` with TLS, using the session's identity, a
        certificate directory or a key file. `tls_user` selects one of several keys.
    cancel: stops the wait for the background process. That process continues; `detach` ends it.
    """
    monitor = Monitor(cancel=cancel)
    monitor.check()
    request = Request.checked(
        volume, by=by, server=server, read_only=read_only, timeout_s=timeout_s, log_level=log_level,
        tls=Tls.chosen(session, tls, tls_certificates, tls_psk, side="client", user=tls_user),
    )  # fmt: skip
    if request.by == "ublk":
        return describe(_attach_by_ublk(session, request, monitor))
    return describe(_outside_event_loop(lambda: _attach_by_nbd(session, request, monitor)))


def _outside_event_loop[T](work: Callable[[], T]) -> T:
    """pyroute2 runs its own event loop, which fails in a thread that already runs one."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(work).result()
    return work()


def _attach_by_nbd(session: Session, request: Request, monitor: Monitor) -> Device:
    with contextlib.closing(Kernel()) as kernel:
        if supervisor_of(request.volume):
            device = supervisor.attached(kernel, request.volume, read_only=request.read_only)
            if device is not None:  # also when its server is away
                return device
        wanted = request.for_nbd(session)
        if wanted.tls is not None:
            return _attach_with_tls(session, request, wanted, monitor)
        try:
            device = supervisor.attach(kernel, wanted, is_supervisor=False)
        except supervisor.SupervisorNeededError:
            return _start_serving(request, launch.nbd_command(request, wanted.server), monitor)
    with launch.start(request, launch.nbd_command(request, wanted.server)) as process:
        await_link(device)
        if not process.wait_ready(monitor):
            raise CopygateError(
                f"volume {wanted.volume} is attached, but its supervisor failed to start",
                context={"log": folder_of(wanted.volume) / "log"},
                hint="fix the error shown in the log, then attach the volume again",
            )
    return device


def _attach_with_tls(
    session: Session, request: Request, wanted: Attachment, monitor: Monitor
) -> Device:
    """The background process creates the device, because the data passes through that process."""
    if request.device is not None:
        request.device.check_access(read_only=request.read_only)
    with Connection(wanted.server, wanted.tls) as connection:
        connection.info(wanted.volume)  # the background process would retry a refusal forever
    return _start_serving(request, launch.nbd_command(request, wanted.server, session), monitor)


def _attach_by_ublk(session: Session, request: Request, monitor: Monitor) -> Device:
    Driver()  # raises if this user or kernel cannot use ublk
    volume = request.volume
    if request.device is not None:
        request.device.check_access(read_only=request.read_only)
        if supervisor_of(volume):
            return request.device
    else:  # The background process would retry a missing volume or a wrong password forever.
        with session.core() as client, client.open_volume(volume, read_only=True):
            pass
    return _start_serving(request, launch.ublk_command(request, session), monitor)


def _start_serving(request: Request, command: launch.Command, monitor: Monitor) -> Device:
    """Starts a background process that creates the device, and waits for the device."""
    volume = request.volume
    log_file = folder_of(volume) / "log"
    with launch.start(request, command) as process:
        if not process.responds(monitor, PATIENCE_S):
            log.warning(
                "volume %s is not served yet: see %s for the cause, or run `copygate detach %s` "
                "to cancel",
                *(volume, log_file, volume),
            )
        ready = process.wait_ready(monitor)
    deadline = time.monotonic() + PATIENCE_S  # another process may still be creating the device
    while ready and time.monotonic() < deadline:
        if (device := find(volume)) is not None:
            return device
        monitor.sleep(0.05)
    raise CopygateError(
        f"cannot serve volume {volume}",
        context={"log": log_file},
        hint="fix the error shown in the log, then attach the volume again",
    )


def await_link(device: Device) -> None:
    """Returns when udev has named it, or immediately where udev does not run."""
    if not filestat.exists(UDEV_SOCKET):
        return
    deadline = time.monotonic() + LINK_TIMEOUT_S
    while not device.is_named and time.monotonic() < deadline:
        time.sleep(0.05)


def describe(device: Device) -> Attached:
    """Returns the paths of a device. Logs a warning if udev has not named it."""
    if device.is_named:
        return Attached(device.volume, device.path, device.link)
    log.warning("%s does not exist: install the udev rule 60-copygate.rules", device.link)
    return Attached(device.volume, device.path, device.path)


def detach(volume: str, *, force: bool = False) -> Detached:
    """Removes a volume's device and ends its background process. The volume need not be attached.

    Raises BusyError if the device is mounted or open. With `force` it is detached anyway, and data
    that has not been written yet is lost.
    """
    return _outside_event_loop(lambda: _detach(volume.strip("/"), force=force))


def _detach(name: str, *, force: bool) -> Detached:
    device = find(name)
    users: list[str] = []
    if device is not None:
        with _way_to_disconnect(device) as disconnect:
            if force:
                users = users_of(device)
                disconnect(device)
            else:
                with unused(device):
                    disconnect(device)
        if device.by == "nbd":
            take_name(device)
    # Without a device it may wait for the volume's server.
    found = end_supervisor(name) or device is not None
    return Detached(name, found, tuple(users))


@contextlib.contextmanager
def _way_to_disconnect(device: Device) -> Iterator[Callable[[Device], None]]:
    if device.by == "nbd":
        with contextlib.closing(Kernel()) as kernel:
            yield kernel.disconnect
        return
    driver = Driver()

    def disconnect(device: Device) -> None:
        end_supervisor(device.volume)
        driver.remove(device.index)

    yield disconnect


def attached() -> list[DeviceStatus]:
    """Lists the volumes that are attached on this machine."""
    return [
        DeviceStatus(
            volume=device.volume,
            device=device.path,
            size=device.size,
            read_only=device.read_only,
            mounted_at=tuple(mounted_at(device)),
            supervisor_pid=supervisor_of(device.volume),
            trouble=trouble_of(device.volume),
        )
        for device in devices()
    ]
