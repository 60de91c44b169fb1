# SPDX-License-Identifier: BSD-3-Clause
"""The process that serves a volume as a ublk device: makes the device, or goes on with that of a
process that has died."""

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from pathlib import Path

from gateway.attach.device import Device, find, give_name, whole_blocks
from gateway.attach.notes import Seen, folder_of, note_trouble
from gateway.attach.supervisor import Trouble
from gateway.attach.ublk import Driver, State
from gateway.attach.ublk_server import Server
from gateway.errors import CopygateError, FencedError

log = logging.getLogger("gateway.attach")

CLOSE_TIMEOUT_S = 3.0
"""For the metadata server to hear that the volume is closed."""


@dataclass(frozen=True)
class Served:
    """What is to be served, and where it is."""

    volume: str
    """Without the first slash."""
    mds: str
    owner: str
    root_password: str | None = None
    read_only: bool = False
    timeout_s: int | None = None
    """After so long a request fails; None: never."""
    identity: str | None = None

    def open(self, *, seen: bytes = b"", lost: bool = False) -> Server:
        """Takes the volume over, unless it is read-only. `seen`: by the device's last server;
        raises FencedError if somebody else has written since."""
        return Server(
            self.volume,
            mds=self.mds,
            owner=self.owner,
            root_password=self.root_password,
            identity=self.identity,
            read_only=self.read_only,
            lost=lost,
            seen=seen,
            timeout_s=self.timeout_s,
        )


def open_again(served: Served, folder: Path) -> Server:
    """A server for a device that is in use: what its users hold in memory is worth nothing when
    somebody else has written to the volume since."""
    try:
        server = served.open(seen=Seen.read(folder).told)
    except FencedError:
        log.error(
            "volume %s: another client wrote to it while this device had no server; all requests "
            "fail until the volume is detached and attached again",
            served.volume,
        )
        note_trouble(folder, "all requests fail: another client wrote to it; detach it")
        return served.open(lost=True)
    # Should we die before, our successor knows the last one still: we went on from that.
    Seen(server.seen).write(folder)
    return server


def open_new(served: Served, folder: Path) -> Server:
    """A server for a new device. The volume's folder is for `open_again`."""
    server = served.open()
    Seen(server.seen).write(folder)
    note_trouble(folder, "")
    return server


def _patiently[Result](work: Callable[[], Result]) -> Result:
    """Tries until it works: at boot the store may come later, and a device that has no server
    waits."""
    trouble = Trouble()
    while True:
        try:
            return work()
        except CopygateError as error:
            trouble.wait(error)


def _take(driver: Driver, served: Served) -> tuple[Server, int, Callable[[int], None]]:
    """The server, its device, and what is to be done when it runs."""
    folder = folder_of(served.volume)
    found = driver.find(served.volume)
    if found is not None and found[1] != State.DEAD:
        index = found[0]
        server = _patiently(lambda: open_again(served, folder))
        # The next steps follow each other at once: see csrc/frontends/ublk/server.c.
        driver.begin_recovery(index)
        server.take(index)
        return server, index, driver.end_recovery
    if found is not None:  # somebody was killed when he made it
        driver.remove(found[0])
    server = _patiently(lambda: open_new(served, folder))
    size = whole_blocks(server.size)
    index = driver.add(served.volume, size, read_only=server.read_only)
    server.take(index)
    return server, index, driver.start


def _begin[Result](work: Callable[[], Result]) -> Future[Result]:
    """On a thread for which the end of the process does not wait."""
    future: Future[Result] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001 - whoever waits gets it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def serve(driver: Driver, served: Served, ready: Callable[[Device], None]) -> None:
    """Returns when the volume is detached. When this process ends earlier, requests wait for the
    next one. `ready` is called when the device is there."""
    taken: Future[tuple[Server, int, Callable[[int], None]]] = Future()

    def work() -> None:
        # The kernel knows the thread that serves.
        try:
            taken.set_result(_take(driver, served))
        except BaseException as error:  # noqa: BLE001 - whoever waits gets it
            taken.set_exception(error)
            return
        taken.result()[0].run()

    served_out = _begin(work)
    server, index, start = taken.result()
    try:
        _begin(lambda: start(index)).result()
        give_name(Path(f"/sys/block/ublkb{index}"), served.volume)
        device = find(served.volume)
        if device is not None:
            ready(device)
        served_out.result()
        log.info("volume %s is detached", served.volume)
    finally:
        server.stop()
        wait([served_out], CLOSE_TIMEOUT_S)
