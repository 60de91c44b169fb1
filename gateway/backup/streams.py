# SPDX-License-Identifier: BSD-3-Clause
"""How a command's process runs a backup."""

import os
import signal


def yield_processor() -> None:
    """From now on this process gets what others leave, as something that may take its time."""
    os.nice(10)


def end_at_once() -> None:
    """SIGTERM does not wait for what is under way, however long a store or a target may take: there
    is nothing to be undone, and the next run goes on."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
