# SPDX-License-Identifier: BSD-3-Clause
"""The actions that only a second address needs."""

import contextlib
import time
from dataclasses import replace
from pathlib import Path

from gateway import cancellation
from gateway.errors import UnavailableError
from gateway.health import health
from gateway.setup import layout, state, systemd
from gateway.setup.actions import Actions, require_release, session
from gateway.setup.step import Step

SETTLE_S = 30


def check_release(_actions: Actions) -> None:
    require_release("0.8.0", "second addresses")


CHECK_RELEASE = Step("check that all servers know second addresses", check_release)


def stop(_actions: Actions) -> None:
    systemd.systemctl("disable", "--now", layout.NETWORK)
    Path(layout.NETWORK_SETTINGS).unlink(missing_ok=True)
    applied = state.load().applied
    units = tuple(unit for unit in applied.units if unit != layout.NETWORK)
    state.save(state.APPLIED, replace(applied, units=units))


def await_use(_actions: Actions, name: str) -> None:
    """The summary names a link that stays unused."""
    deadline = time.monotonic() + SETTLE_S
    with session("machine") as mds:
        while time.monotonic() < deadline:
            with contextlib.suppress(UnavailableError):
                links = health.status(mds).second_network
                if not any(one.reason for one in links if name in one.machines):
                    return
            cancellation.sleep(1)
