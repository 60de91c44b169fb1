# SPDX-License-Identifier: BSD-3-Clause
"""`copygate attach`, `detach` and `attached`: volumes as block devices of this machine."""

from __future__ import annotations

import contextlib
import logging
import os
import select
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import click

from gateway.attach.device import Device, Way, devices, find
from gateway.attach.kernel import Kernel, take_name
from gateway.attach.notes import folder_of, trouble_of
from gateway.attach.supervisor import (
    Attachment,
    attach,
    attach_patiently,
    attached,
    end_supervisor,
    supervise,
    supervisor_of,
)
from gateway.attach.use import mounted_at, unused, users_of
from gateway.cli.app import VOLUME, App, TimeoutType, pass_app, table
from gateway.cli.nbdkit import parse_nbd
from gateway.daemon.folder import hold, make_folder
from gateway.daemon.lifecycle import take_notify_socket, tell_ready
from gateway.daemon.run_folder import folders, socket_name, stores
from gateway.errors import (
    BusyError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.nbd.client import Connection
from gateway.rpc.endpoint import Endpoint
from gateway.rpc.sockets import accepts
from gateway.units import format_size

log = logging.getLogger("gateway.attach")

LINK_TIMEOUT_S = 10.0

PATIENCE_S = 30.0
"""So long nobody wonders that a device is not there yet."""

WAYS: tuple[Way, ...] = ("nbd", "ublk")
"""The first one is for who does not say. See docs/internals/decisions/0044-ublk.md."""


@click.command("attach")
@click.argument("volume", type=VOLUME)
@click.option(
    "--by", type=click.Choice(WAYS),
    help="Driver of the device: nbd uses an NBD server, ublk uses the kernel's ublk driver and a "
    f"dedicated process (default: {WAYS[0]}).",
)  # fmt: skip
@click.option(
    "--server", metavar="unix:PATH|tcp:HOST:PORT",
    help="Address of the NBD server (default: the server on this machine that exports the "
    "volume).",
)  # fmt: skip
@click.option("--read-only", is_flag=True, help="Create a read-only device.")
@click.option(
    "--timeout", type=TimeoutType(), default="forever", metavar="SECONDS|forever",
    help="How long requests wait for an unreachable server before they fail (default: forever).",
)  # fmt: skip
@click.option(
    "--foreground", is_flag=True,
    help="Wait for the server, then stay in the foreground and monitor the device. Use this under "
    "a service manager.",
)  # fmt: skip
@pass_app
def attach_command(
    app: App,
    *,
    volume: str,
    by: Way | None,
    server: str | None,
    read_only: bool,
    timeout: str,
    foreground: bool,
) -> None:
    """Attach a volume as a local block device.

    The device is /dev/copygate/VOLUME. If the process that serves the device restarts or crashes,
    I/O to the device waits. A volume that is already attached stays attached.
    """
    name = volume.strip("/")
    device = find(name)
    by = by or (WAYS[0] if device is None else device.by)
    if device is not None and device.by != by:
        raise BusyError(
            f"volume {name} is already attached with --by {device.by}",
            context={"device": device.path},
            hint=f"run `copygate detach {name}`, then attach it again",
        )
    timeout_s = None if timeout == "forever" else int(timeout)
    if by == "ublk":
        if server:
            raise InvalidArgumentError(
                "--server requires --by nbd", hint="with --by ublk, select the cluster with --mds"
            )
        _attach_by_ublk(
            app, name, device, read_only=read_only, timeout_s=timeout_s, foreground=foreground
        )
    else:
        _attach_by_nbd(
            app, name, server, read_only=read_only, timeout_s=timeout_s, foreground=foreground
        )


def _attach_by_nbd(
    app: App,
    name: str,
    server: str | None,
    *,
    read_only: bool,
    timeout_s: int | None,
    foreground: bool,
) -> None:
    kernel = Kernel()
    if not foreground and supervisor_of(name):
        device = attached(kernel, name, read_only=read_only)
        if device is not None:  # also when its server is away
            _tell(app, device)
            return
    wanted = Attachment(
        volume=name,
        server=parse_nbd(server, "--server", allow_remote=True) if server else find_server(name),
        read_only=read_only,
        timeout_s=timeout_s,
    )
    if not foreground:
        device = attach(kernel, wanted)
        _start_supervisor(wanted, device)
        _tell(app, device)
        return
    _be_the_only_one(name)
    os.chdir("/")  # it keeps no folder busy that somebody wants to unmount
    device = attach_patiently(kernel, wanted)
    _tell_all(app, device)
    supervise(kernel, wanted)


def _attach_by_ublk(
    app: App,
    name: str,
    device: Device | None,
    *,
    read_only: bool,
    timeout_s: int | None,
    foreground: bool,
) -> None:
    from gateway.attach.serve import Served, serve  # noqa: PLC0415 - the core's libraries
    from gateway.attach.ublk import Driver  # noqa: PLC0415
    from gateway.attach.ublk_server import set_log  # noqa: PLC0415

    driver = Driver()
    if device is not None:
        device.check_access(read_only=read_only)
        if not foreground and supervisor_of(name):
            _tell(app, device)
            return
    served = Served(
        volume=name,
        mds=app.mds,
        owner=app.owner,
        root_password=app.root_password(),
        read_only=read_only or (device is not None and device.read_only),
        timeout_s=timeout_s,
    )
    if foreground:
        _be_the_only_one(name)
        set_log(app.log_level)
        os.chdir("/")  # it keeps no folder busy that somebody wants to unmount
        serve(driver, served, lambda device: _tell_all(app, device))
        return
    if device is None:
        served.check()  # what is wrong with it is said here
    _tell(app, _start_server(name))


def _start_server(volume: str) -> Device:
    """Returns when the device has a server."""
    process = _in_background(volume, [*sys.argv[1:], "--foreground"])
    assert process.stdout is not None  # noqa: S101 - a pipe
    log_file = folder_of(volume) / "log"
    if not select.select([process.stdout], [], [], PATIENCE_S)[0]:
        log.warning(
            "volume %s is not served yet: see %s for the cause, or run `copygate detach %s` "
            "to cancel",
            *(volume, log_file, volume),
        )
    if process.stdout.readline() or process.wait() == BusyError.exit_code:
        deadline = time.monotonic() + PATIENCE_S  # another one makes it in this moment
        while time.monotonic() < deadline:
            if (device := find(volume)) is not None:
                return device
            time.sleep(0.05)
    raise CopygateError(
        f"cannot serve volume {volume}",
        context={"log": log_file},
        hint="fix the error shown in the log, then attach the volume again",
    )


def _be_the_only_one(volume: str) -> None:
    """Until this process ends."""
    try:
        hold(make_folder(folder_of(volume), "the supervisor's directory"), "the lock file")
    except BusyError as error:
        raise BusyError(
            f"another process already supervises volume {volume}",
            context={"pid": error.context["pid"]},
            hint=f"run `copygate detach {volume}` to stop that process",
        ) from error


def find_server(volume: str) -> Endpoint:
    """This machine's server that has the volume. Raises UnavailableError if there is none."""
    units = Path("/run/copygate-nbd")
    places = [units / volume / "nbd.sock"]
    places += [base / socket_name(f"nbd-{name}") for base in folders() for name in (volume, "all")]
    for store in stores():
        places += [Path(store.data) / "nbd.sock", Path(store.mds.path).with_name("nbd")]
    places += sorted(units.glob("*/nbd.sock"))  # a unit's name may be another than its volume's
    trouble: CopygateError | None = None
    for place in dict.fromkeys(places):
        server = Endpoint(path=str(place))
        if not accepts(server):
            continue
        try:
            with Connection(server) as connection:
                connection.info(volume)
        except NotFoundError:
            continue
        except CopygateError as error:
            trouble = trouble or error
        else:
            return server
    raise trouble or UnavailableError(
        f"no NBD server on this machine exports volume {volume}",
        hint=f"run `copygate nbd serve {volume}`, or specify a server with --server",
    )


def _start_supervisor(wanted: Attachment, device: Device) -> None:
    """Returns when it looks after the device, or when another one does."""
    words = ["attach", "--foreground", "--by", "nbd", "--server", str(wanted.server)]
    words += ["--timeout", str(wanted.timeout_s or "forever"), wanted.volume]
    words += ["--read-only"] if wanted.read_only else []
    process = _in_background(wanted.volume, words)
    _await_link(device)
    assert process.stdout is not None  # noqa: S101 - a pipe
    if not process.stdout.readline() and process.wait() != BusyError.exit_code:
        raise CopygateError(
            f"volume {wanted.volume} is attached, but its supervisor failed to start",
            context={"log": folder_of(wanted.volume) / "log"},
            hint="fix the error shown in the log, then attach the volume again",
        )


def _in_background(volume: str, words: list[str]) -> subprocess.Popen[bytes]:
    """Runs this program with other words; it prints a line when the device is there."""
    folder = make_folder(folder_of(volume), "the supervisor's directory")
    program = os.path.abspath(sys.argv[0])  # noqa: PTH100 - a link stays one
    with (folder / "log").open("w") as file:
        return subprocess.Popen(
            [program, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=file,
            start_new_session=True,
        )  # fmt: skip


def _await_link(device: Device) -> None:
    """Returns when udev has named it."""
    deadline = time.monotonic() + LINK_TIMEOUT_S
    while not device.is_named and time.monotonic() < deadline:
        time.sleep(0.05)


def _tell_all(app: App, device: Device) -> None:
    """Who has started this, and the service manager."""
    _await_link(device)
    with contextlib.suppress(BrokenPipeError):  # whoever has started this did not wait for it
        _tell(app, device)
    tell_ready(take_notify_socket())


def _tell(app: App, device: Device) -> None:
    """Says where the device is."""
    place = device.link if device.is_named else device.path
    if not device.is_named:
        log.warning("%s does not exist: install the udev rule 60-copygate.rules", device.link)
    app.emit(
        {"volume": device.volume, "device": str(device.path), "path": str(place)},
        lambda: click.echo(str(place)),
    )
    sys.stdout.flush()


@click.command("detach")
@click.argument("volume", type=VOLUME)
@click.option(
    "--force", is_flag=True,
    help="Detach even if the device is in use or its server is unreachable. Data that has not "
    "been written yet is lost.",
)  # fmt: skip
@pass_app
def detach_command(app: App, *, volume: str, force: bool) -> None:
    """Detach the block device of a volume.

    The command refuses a device that is in use, unless --force is given.
    """
    name = volume.strip("/")
    device = find(name)
    users: list[str] = []
    if device is not None:
        disconnect = _way_to_disconnect(device)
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
    app.emit(
        {"volume": name, "was_attached": found, "still_used": users},
        lambda: _tell_detached(name, users, found=found),
    )


def _way_to_disconnect(device: Device) -> Callable[[Device], None]:
    if device.by == "nbd":
        return Kernel().disconnect
    from gateway.attach.ublk import Driver  # noqa: PLC0415 - the core's libraries

    driver = Driver()

    def disconnect(device: Device) -> None:
        end_supervisor(device.volume)
        driver.remove(device.index)

    return disconnect


def _tell_detached(volume: str, users: list[str], *, found: bool) -> None:
    click.echo(f"volume {volume} is {'detached' if found else 'not attached'}")
    if users:
        click.echo(
            "  the device fails all requests and remains until it is no longer in use:\n"
            f"  {', '.join(users)}"
        )


@click.command("attached")
@pass_app
def attached_command(app: App) -> None:
    """List the volumes attached as local block devices."""
    found = [(device, mounted_at(device), supervisor_of(device.volume)) for device in devices()]
    rows = [
        {
            "volume": device.volume,
            "device": str(device.path),
            "size": device.size,
            "read_only": device.read_only,
            "mounted_at": mounts,
            "supervisor_pid": pid,
            "trouble": trouble_of(device.volume),
        }
        for device, mounts, pid in found
    ]
    columns = ["VOLUME", "DEVICE", ">SIZE", "ACCESS", "MOUNTED AT", "SUPERVISOR"]
    cells = [
        (
            device.volume,
            device.path,
            format_size(device.size),
            "read-only" if device.read_only else "read-write",
            ", ".join(mounts) or "-",
            trouble_of(device.volume) or pid or "none: attach it again",
        )
        for device, mounts, pid in found
    ]
    app.emit(rows, lambda: table(columns, cells, "no volume is attached"))
