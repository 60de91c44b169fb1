# SPDX-License-Identifier: BSD-3-Clause
"""Attaches and detaches the volume "one" as a CSI driver would. Runs in the guest.

Usage: attach_from_program.py nbd SERVER | ublk MDS
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

from gateway.attach import manager
from gateway.attach.device import Way
from gateway.base.session import Session
from gateway.errors import BusyError


def attach(by: Way, address: str) -> manager.Attached:
    # The background process inherits this mask, and detach must still be able to end it.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    if by == "nbd":
        return manager.attach(Session(), "one", server=address)
    return manager.attach(Session(address), "one", by=by)


async def main(by: Way, address: str) -> None:
    attached = await asyncio.to_thread(attach, by, address)
    assert attached.path == Path("/dev/copygate/one")
    assert attach(by, address) == attached  # in the thread of the event loop
    (status,) = manager.attached()
    assert status.device == attached.device
    assert status.supervisor_pid is not None

    with attached.device.open("rb"):
        try:
            manager.detach("one")
        except BusyError as error:
            refusal = error.message
        else:
            refusal = "detached while open"
    assert f"process {os.getpid()}" in refusal, refusal

    assert manager.detach("one") == manager.Detached("one", True, ())
    assert manager.attached() == []
    while os.path.exists(f"/proc/{status.supervisor_pid}"):  # noqa: ASYNC110, ASYNC240, PTH110
        await asyncio.sleep(0.05)
    assert "click" not in sys.modules


asyncio.run(main(*sys.argv[1:]))
