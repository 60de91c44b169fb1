# SPDX-License-Identifier: BSD-3-Clause
"""Lets the deletion of a parent follow that of its clones, which ends in the background."""

from __future__ import annotations

import time
from collections.abc import Callable

from gateway.errors import BusyError
from gateway.volume_rules import AWAITS_DELETION

WAIT_S = 60.0
_POLL_S = 0.2


def after_clones(delete: Callable[[], None], notify: Callable[[str], None]) -> None:
    """Repeats `delete` for up to a minute while only clones that are being deleted prevent it."""
    deadline = None
    while True:
        try:
            return delete()
        except BusyError as error:
            if AWAITS_DELETION not in str(error) or (deadline and time.monotonic() > deadline):
                raise
            if deadline is None:
                deadline = time.monotonic() + WAIT_S
                notify("waiting for the deletion of a clone or its snapshot")
        time.sleep(_POLL_S)
