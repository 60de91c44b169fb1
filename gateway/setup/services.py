# SPDX-License-Identifier: BSD-3-Clause
"""Actions that give a machine's running services a new address or identity."""

import contextlib
import time
from collections.abc import Callable

from gateway import cancellation
from gateway.errors import AccessError, CopygateError
from gateway.setup import layout, state, systemd
from gateway.setup.actions import Actions, patiently, session
from gateway.setup.model import Machine

DENIAL_S = 60


def restart(_actions: Actions, *units: str) -> None:
    """Also those that have failed, but not those that the user has disabled."""
    if wanted := [unit for unit in units if _is_enabled(unit) or unit in systemd.active_units()]:
        systemd.systemctl("restart", *wanted)


def _is_enabled(unit: str) -> bool:
    with contextlib.suppress(CopygateError):
        return systemd.systemctl("is-enabled", unit) == "enabled\n"
    return False


def restart_disks(actions: Actions, machine: Machine) -> None:
    """A dead disk must not keep the operation from its end. The status will name it."""
    try:
        restart(actions, *(disk.unit for disk in machine.disks))
    except CopygateError as error:
        actions.notice(f"warning: {error}")


def reload_gateways(actions: Actions) -> None:
    """The clients of the NBD server stay connected."""
    nbd, *others = layout.GATEWAYS
    try:
        systemd.systemctl("try-reload-or-restart", nbd)
    except CopygateError:  # such as with an open Ceph image
        restart(actions, nbd)
    restart(actions, *others)


def despite_denials[T](operation: Callable[[], T]) -> T:
    """During an election, a server that still has a former identity causes an AccessError."""
    deadline = time.monotonic() + DENIAL_S
    while True:
        try:
            return patiently(operation)
        except AccessError:
            if time.monotonic() > deadline:
                raise
        cancellation.sleep(1)


def await_leader(_actions: Actions) -> None:
    def fetch() -> None:
        with session("token", "machine") as mds:
            state.fetch(mds)

    despite_denials(fetch)
