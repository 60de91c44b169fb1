# SPDX-License-Identifier: BSD-3-Clause
"""Looks after an attached volume: the kernel gets a new connection when its own is lost, and is
told when the volume has grown. Without this process the device works until its server goes
away. With TLS, the device's data passes through this process, and waits without it."""

import contextlib
import fcntl
import logging
import os
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from gateway.attach.device import Device, find, whole_blocks
from gateway.attach.kernel import Kernel, take_name
from gateway.attach.notes import (
    Seen,
    folder_of,
    make_folder_of,
    note_encryption,
    note_trouble,
    writes_of,
)
from gateway.daemon.backoff import Backoff
from gateway.daemon.folder import HOLDER_MAX
from gateway.errors import BusyError, CopygateError, FencedError, UnavailableError
from gateway.nbd.client import READ_ONLY, Connection
from gateway.nbd.tls import Tls
from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.attach")

POLL_S = 5.0
"""A new size is seen within this time."""

END_TIMEOUT_S = 10.0


@dataclass(frozen=True)
class Attachment:
    """What is to be attached, and how."""

    volume: str
    """Without the first slash."""
    server: Endpoint
    read_only: bool = False
    timeout_s: int | None = None
    """So long requests wait for a server that is away; None: for ever."""
    tls: Tls | None = None


def supervisor_of(volume: str) -> int | None:
    """The process that looks after a volume, if one does."""
    try:
        pid = int((folder_of(volume) / "lock").read_bytes()[:HOLDER_MAX])
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError, ValueError:
        return None
    return pid if b"attach" in words else None


def end_supervisor(volume: str) -> bool:
    """Returns when it has ended, so that the next one finds the volume without; whether there was
    one."""
    pid = supervisor_of(volume)
    if pid is None:
        return False
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + END_TIMEOUT_S
    while supervisor_of(volume) == pid and time.monotonic() < deadline:
        time.sleep(0.01)
    return True


def attached(kernel: Kernel, volume: str, *, read_only: bool) -> Device | None:
    """The volume's device, if it is attached. Raises BusyError for one that was disconnected while
    it was in use, and still is, and for one that can be written if that is not wanted."""
    device = find(volume)
    if device is None:
        return None
    kernel.check(device)
    device.check_access(read_only=read_only)
    return device


class SupervisorNeededError(Exception):
    """The server knows a client only by its process, as nbdkit does. The process that will
    reconnect the device must therefore also make its first connection."""


def attach(kernel: Kernel, wanted: Attachment, *, is_supervisor: bool = True) -> Device:
    """The volume's device, which is made if there is none. Raises as `attached`, and for another
    process than the supervisor possibly SupervisorNeededError."""
    with _alone(wanted.volume):
        device = attached(kernel, wanted.volume, read_only=wanted.read_only)
        if device is not None:
            return device
        with Connection(wanted.server, wanted.tls) as connection:
            export = connection.go(wanted.volume)
            if not (export.seen or is_supervisor):
                raise SupervisorNeededError
            if wanted.read_only:
                export = replace(export, flags=export.flags | READ_ONLY)
            folder = folder_of(wanted.volume)
            writes = {disk.name: writes_of(disk) for disk in Path("/sys/block").glob("nbd*")}
            Seen(export.seen).write(folder)  # before the device can write
            note_encryption(folder, encrypted=wanted.tls is not None)
            device = kernel.connect(wanted.volume, connection.socket, export, wanted.timeout_s)
            Seen(export.seen, writes.get(device.name, 0)).write(folder)
            note_trouble(folder, "")
            return device


@contextlib.contextmanager
def _alone(volume: str) -> Iterator[None]:
    """Others who attach the volume in this moment wait: it would get two devices."""
    with (make_folder_of(volume) / "attaching").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def attach_patiently(kernel: Kernel, wanted: Attachment) -> Device:
    """The same, tried until it works: at boot the server may come later."""
    trouble = Trouble()
    while True:
        try:
            return attach(kernel, wanted)
        except CopygateError as error:
            trouble.wait(error)


def supervise(kernel: Kernel, wanted: Attachment) -> None:
    """Returns when the volume is detached. Raises UnavailableError when its server was away for too
    long; requests have failed then."""
    losses = kernel.lost_connections()
    sizes = _Sizes(wanted)
    lost = True  # maybe, before we looked
    while (device := find(wanted.volume)) is not None:
        if lost:
            sizes.close()  # a server that has lost the volume opens it anew when all have left
            try:
                reconnect(kernel, wanted, device)
            except FencedError as error:
                _attach_anew(kernel, wanted, device, error)
                continue
        size = sizes.ask()
        if size not in (None, device.size):
            log.info("volume %s was resized to %d bytes", wanted.volume, size)
            kernel.resize(device, size)
        lost = losses.wait(device, POLL_S)
    log.info("volume %s is detached", wanted.volume)


class Trouble:
    """Pauses between tries; says what is wrong, but not again and again."""

    def __init__(self) -> None:
        self._pauses = Backoff(0.1, 2.0)
        self._said = ""
        self._began = time.monotonic()

    @property
    def seconds(self) -> float:
        """Since the first try."""
        return time.monotonic() - self._began

    def wait(self, error: CopygateError) -> None:
        if str(error) != self._said:
            self._said = str(error)
            log.warning("%s; retrying", error)
        time.sleep(self._pauses.take())


class _Sizes:
    """Asks a server for the volume's size on a connection that stays: a new one would count as
    another client, which may take the volume over."""

    def __init__(self, wanted: Attachment) -> None:
        self._wanted = wanted
        self._connection: Connection | None = None

    def ask(self) -> int | None:
        """What the device should have. None: the server is away."""
        try:
            if self._connection is None:
                self._connection = Connection(self._wanted.server, self._wanted.tls)
            return whole_blocks(self._connection.info(self._wanted.volume).size)
        except CopygateError:
            self.close()
            return None

    def close(self) -> None:
        """Until it is asked again."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _attach_anew(kernel: Kernel, wanted: Attachment, device: Device, error: FencedError) -> None:
    """What the device's users hold in memory is worth nothing any more, and must not be written.
    Returns when there are none, and there is another device."""
    log.error("%s; all requests fail until %s is no longer in use", error, device.path)
    trouble = "all requests fail: another client wrote to it; unmount it"
    note_trouble(folder_of(wanted.volume), trouble)
    kernel.disconnect(device)
    take_name(device)
    attach_patiently(kernel, wanted)
    (device.sys / "uevent").write_text("change")  # it may be another one now
    log.info("volume %s is attached again", wanted.volume)


def reconnect(
    kernel: Kernel, wanted: Attachment, device: Device, admit: Callable[[], None] = lambda: None
) -> None:
    """Gives the device a new connection if it has lost its own. Raises FencedError if another
    client has written since. `admit` runs before the kernel gets the connection, and can refuse it
    with FencedError or BusyError."""
    trouble = Trouble()
    folder = folder_of(wanted.volume)
    seen = Seen.read(folder)
    while find(wanted.volume) is not None:
        try:
            with Connection(wanted.server, wanted.tls) as connection:
                export = connection.go(wanted.volume, seen.claim_of(device))
                admit()
                replace(seen, told=export.seen).write(folder)
                kernel.reconnect(device, connection.socket)
            return
        except BusyError, FencedError:
            raise
        except CopygateError as error:
            if wanted.timeout_s is not None and trouble.seconds > wanted.timeout_s:
                kernel.disconnect(device)
                raise UnavailableError(
                    f"volume {wanted.volume}: the NBD server was unreachable for more than "
                    f"{wanted.timeout_s} s; pending requests have failed"
                ) from error
            trouble.wait(error)
