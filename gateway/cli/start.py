# SPDX-License-Identifier: BSD-3-Clause
"""Where `copygate` begins: Ctrl-C ends it without a traceback from here on, and the rest takes a
while to load."""

import atexit
import gc
import sys


def main() -> None:
    """Loads the command and runs it."""
    # Searching the loaded modules for garbage is a large part of a short command's time.
    atexit.register(gc.freeze)
    try:
        gc.disable()
        from gateway.cli.main import main as run  # noqa: PLC0415

        gc.freeze()
        gc.enable()
        run()
    except KeyboardInterrupt:
        sys.exit(130)
