# SPDX-License-Identifier: BSD-3-Clause
"""The block devices of a node. They outlive the driver, which resumes their supervision."""

import contextlib
import logging
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from gateway.attach import manager, supervisor
from gateway.attach.device import Device, Way, find, whole_blocks
from gateway.attach.kernel import Kernel
from gateway.attach.notes import folder_of, note_trouble, trouble_of
from gateway.attach.request import find_server
from gateway.attach.supervisor import Attachment, Trouble, supervisor_of
from gateway.base.session import Session
from gateway.csi.status import PreconditionError
from gateway.errors import (
    BusyError,
    CopygateError,
    FencedError,
    OperationCancelledError,
    UnavailableError,
)
from gateway.nbd.client import Connection
from gateway.rpc.endpoint import Endpoint

log = logging.getLogger("gateway.csi")

POLL_S = 1.0
SIZE_TIMEOUT_S = 30.0
SYNC_TIMEOUT_S = 10.0

Admit = Callable[[], object]
"""Raises FencedError if the node may no longer use the volume."""


class Devices:
    """`server` is the NBD server; None selects the one on this machine that has the volume."""

    def __init__(self, session: Session, by: Way, server: Endpoint | None) -> None:
        self._session = session
        self._by = by
        self._server = server
        self._stops: dict[str, threading.Event] = {}
        self._detaching: set[str] = set()

    def path(self, volume: str) -> Path | None:
        """The volume's device, if it has one."""
        device = find(volume)
        return None if device is None else device.path

    def trouble(self, volume: str) -> str:
        """Why the device fails all requests, or an empty string."""
        return trouble_of(volume)

    def attach(self, volume: str, admit: Admit, *, read_only: bool) -> Path:
        """Creates the device. The caller detaches it after an error."""
        if self._by == "ublk":
            manager.attach(self._session, volume, by="ublk", read_only=read_only)
        else:
            with contextlib.closing(Kernel()) as kernel:
                supervisor.attach(kernel, Attachment(volume, self._server_of(volume), read_only))
        admit()
        self.supervise(volume, admit)
        return self._device(volume).path

    def supervise(self, volume: str, admit: Admit) -> None:
        """Keeps an existing device connected until it is detached."""
        device, stop = self._device(volume), threading.Event()
        self._stop(volume)
        self._stops[volume] = stop
        work = self._keep_served if device.by == "ublk" else self._keep_connected
        threading.Thread(target=_persist, args=(work, device, admit, stop), daemon=True).start()

    def grow(self, volume: str, size: int) -> None:
        """Returns when the device has the volume's new size."""
        device, size = self._device(volume), whole_blocks(size)
        if device.size >= size:
            return
        if device.by == "ublk":
            raise PreconditionError(
                "a ublk device cannot grow while it is attached",
                hint="stop the pods that use the volume; it grows when it is mounted again",
            )
        deadline = time.monotonic() + SIZE_TIMEOUT_S
        with Connection(self._server_of(volume)) as connection:
            while connection.info(volume).size < size:
                if time.monotonic() > deadline:
                    raise UnavailableError("the NBD server does not know the new size yet")
                time.sleep(0.2)
        with contextlib.closing(Kernel()) as kernel:
            kernel.resize(device, size)

    def detach(self, volume: str, *, force: bool = False) -> None:
        """Raises BusyError if the device is in use. It stays supervised then. With `force`, it
        fails all requests instead, and may exist until its last user closes it."""
        self._detaching.add(volume)
        try:
            manager.detach(volume, force=force)
            self._stop(volume)
        finally:
            self._detaching.discard(volume)

    def abandon(self) -> None:
        """Tries to sync, and then fails the requests of all supervised devices. Each detachment
        waits for the device's users, which may wait for another device."""
        if not (volumes := list(self._stops)):
            return
        log.warning("the node shuts down with attached volumes: %s", ", ".join(volumes))
        syncing = threading.Thread(target=os.sync, daemon=True)
        syncing.start()
        syncing.join(SYNC_TIMEOUT_S)
        with ThreadPoolExecutor(len(volumes)) as pool:
            detachments = [pool.submit(self.detach, volume, force=True) for volume in volumes]
        for detachment in detachments:
            detachment.result()

    def _stop(self, volume: str) -> None:
        if (stop := self._stops.pop(volume, None)) is not None:
            stop.set()

    def _device(self, volume: str) -> Device:
        if (device := find(volume)) is None:
            raise PreconditionError(f"the volume {volume} has no device on this node")
        return device

    def _server_of(self, volume: str) -> Endpoint:
        return self._server or find_server(volume)

    def _keep_connected(self, device: Device, admit: Admit, stop: threading.Event) -> None:
        def check() -> None:
            if stop.is_set():
                raise BusyError(f"the volume {device.volume} was detached")
            admit()

        with contextlib.closing(Kernel()) as kernel:
            losses = kernel.lost_connections()
            lost = True  # possibly before this thread has started
            with contextlib.closing(losses), contextlib.suppress(BusyError):
                while not stop.is_set():
                    if lost:
                        self._reconnect(kernel, device, check)
                    lost = losses.wait(device, POLL_S)

    def _reconnect(self, kernel: Kernel, device: Device, check: Callable[[], None]) -> None:
        try:
            check()
            wanted = Attachment(device.volume, self._server_of(device.volume), device.read_only)
            supervisor.reconnect(kernel, wanted, device, check)
        except FencedError as error:
            kernel.check(device)  # the device number may have passed to another volume
            log.error("%s; all requests on %s fail", error, device.path)
            note_trouble(folder_of(device.volume), f"all requests fail: {error}")
            kernel.disconnect(device)

    def _keep_served(self, device: Device, _: Admit, stop: threading.Event) -> None:
        """A new ublk server refuses to continue if the volume was fenced in the meantime."""
        volume = device.volume
        while not stop.is_set():
            # Without a device, `attach` would create one and take the volume over.
            if supervisor_of(volume) is None and volume not in self._detaching and find(volume):
                with contextlib.suppress(OperationCancelledError):
                    manager.attach(self._session, volume, by="ublk", cancel=stop)
            stop.wait(POLL_S)


def _persist(
    work: Callable[[Device, Admit, threading.Event], None],
    device: Device,
    admit: Admit,
    stop: threading.Event,
) -> None:
    trouble = Trouble()
    while not stop.is_set():
        try:
            work(device, admit, stop)
            return
        except Exception as error:  # noqa: BLE001 - without this thread, IO could wait forever
            trouble.wait(CopygateError(f"cannot supervise {device.path}: {error}"))
