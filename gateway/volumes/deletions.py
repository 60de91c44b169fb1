# SPDX-License-Identifier: BSD-3-Clause
"""Lets the deletion of a parent follow that of its clones, which ends in the background."""

import time
from collections.abc import Callable

from gateway.base.timeouts import ProgressDeadline
from gateway.errors import BusyError
from gateway.volume_rules import AWAITS_DELETION

WAIT_S = 60.0
_POLL_S = 0.2


def after_clones(delete: Callable[[], None], notify: Callable[[str], None]) -> None:
    """Repeats `delete` while only clones that are being deleted prevent it, and those advance."""
    deadline, reason = ProgressDeadline(WAIT_S), ""
    while True:
        try:
            return delete()
        except BusyError as error:
            if AWAITS_DELETION not in error.message:
                raise
            if not reason:
                notify("waiting for the deletion of a clone or its snapshot")
            if error.message != reason:  # it says how far the deletions are
                deadline.renew()
            elif deadline.has_expired():
                raise
            reason = error.message
        time.sleep(_POLL_S)
