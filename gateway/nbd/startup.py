# SPDX-License-Identifier: BSD-3-Clause
"""The start and the log of a Python plugin. csrc/frontends/nbdkit_startup.h has the design.

This module can be imported only inside nbdkit.
"""

from __future__ import annotations

import contextlib
import os
import traceback
from collections.abc import Iterator
from types import TracebackType

from gateway.errors import CopygateError
from gateway.nbd import callbacks

_format_exception = traceback.format_exception


def _format_briefly(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> list[str]:
    if isinstance(error, CopygateError):
        return [f"{error}: {error.hint}" if error.hint else str(error)]
    if isinstance(error, callbacks.QuietError):
        return [str(error)]
    return _format_exception(kind, error, trace)


def log_through_nbdkit() -> None:
    """Sends the IO core's messages to nbdkit's log. Expected errors get no traceback there."""
    callbacks.redirect_core_log()
    # nbdkit formats the exceptions of callbacks with this function.
    traceback.format_exception = _format_briefly  # type: ignore[assignment]


def check_access(mds: str) -> None:
    """Ends nbdkit with status 1 if `mds` is a Unix socket that this user may not open."""
    if not callbacks.startup_check_access(mds):
        os._exit(1)


def prepare(*, keep_directory: bool) -> None:
    """Call last in `get_ready`. The next fork counts as nbdkit's own."""
    if not callbacks.startup_prepare(keep_directory):
        os._exit(1)


@contextlib.contextmanager
def resumed() -> Iterator[None]:
    """Encloses the work of `after_fork`. An exception ends nbdkit with status 1."""
    if not callbacks.startup_resume():
        os._exit(1)
    try:
        yield
    except Exception as error:  # noqa: BLE001
        # nbdkit would log the exception to syslog, where the user who waits does not look.
        callbacks.log_error("".join(_format_briefly(type(error), error, error.__traceback__)))
        os._exit(1)
    if not callbacks.startup_finish():
        os._exit(1)
