# SPDX-License-Identifier: BSD-3-Clause
"""The loop of copygate-network: follows its settings, and publishes its state."""

import contextlib
import signal
import time
from pathlib import Path

from pyroute2 import IPRoute

from gateway.daemon.lifecycle import INTERRUPTED, take_notify_socket, tell_ready, tell_systemd
from gateway.errors import AccessError, ConfigError
from gateway.network import files, routes
from gateway.network.files import Settings
from gateway.network.router import Router

REPAIR_S = 1.0
WATCHDOG_S = 0.25


def run(path: Path, folder: Path) -> int:
    """Returns the exit status after SIGTERM or SIGINT. `folder` must be locked."""
    received: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: received.append(number))
    systemd = take_notify_socket()
    with IPRoute() as netlink:
        try:
            routes.clear(netlink)
        except routes.ERRORS as error:
            raise AccessError(
                f"cannot change the routes: {error}", hint="start the unit copygate-network"
            ) from error
        settings = _settings(path)
        tell_ready(systemd)
        while not received:
            try:
                with contextlib.closing(Router(netlink, settings)) as router:
                    while not received and (settings := _settings(path)) == router.settings:
                        _run_period(router, folder, systemd, received)
            finally:
                routes.clear(netlink)
                (folder / files.STATE).unlink(missing_ok=True)
    return INTERRUPTED if received[0] == signal.SIGINT else 0


def _settings(path: Path) -> Settings:
    try:
        return files.read_settings(path)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the second network's settings: {error}", hint="run: copygate setup"
        ) from error


def _run_period(router: Router, folder: Path, systemd: str, received: list[int]) -> None:
    router.repair()
    end_s, alive_s = time.monotonic() + REPAIR_S, 0.0
    while not received and (now_s := time.monotonic()) < end_s:
        if now_s > alive_s + WATCHDOG_S:
            alive_s = now_s
            tell_systemd(systemd, "WATCHDOG=1")
        router.step()
    with contextlib.suppress(OSError):  # /run is full; the status will miss the report
        files.write_state(folder, router.settings.own.second, router.obstacles())
