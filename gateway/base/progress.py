# SPDX-License-Identifier: BSD-3-Clause
"""Progress and cancellation of long operations."""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from gateway import cancellation
from gateway.errors import OperationCancelledError, UnavailableError

RETRY_S = 0.5


@dataclass(frozen=True, slots=True)
class Progress:
    """How far an operation is. ``done`` and ``total`` are bytes, unless ``unit`` says otherwise."""

    step: str
    done: int
    total: int | None
    """None: not known, as when reading a pipe."""
    unit: str = "bytes"


type ProgressCallback = Callable[[Progress], None]
type NoticeCallback = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Monitor:
    """The ``progress``, ``cancel`` and ``notice`` arguments of an operation, for its steps."""

    progress: ProgressCallback | None = None
    cancel: threading.Event | None = None
    notice: NoticeCallback | None = None

    def check(self) -> None:
        """Raises OperationCancelledError if the caller has cancelled the operation."""
        if self.cancel is not None and self.cancel.is_set():
            raise OperationCancelledError("the operation was cancelled")

    def report(self, step: str, done: int, total: int | None, unit: str = "bytes") -> None:
        """Reports progress, then checks for cancellation."""
        if self.progress is not None:
            self.progress(Progress(step, done, total, unit))
        self.check()

    def notify(self, text: str) -> None:
        """Passes on a line for the user that is neither a result nor an error."""
        if self.notice is not None:
            self.notice(text)

    def sleep(self, seconds: float) -> None:
        """Waits, but raises as soon as the operation is cancelled."""
        with cancellation.scope(self.cancel):
            cancellation.sleep(seconds)
        self.check()

    def persist[T](self, call: Callable[[], T], limit_s: float = math.inf) -> T:
        """Repeats a call while a server is unavailable, for at most `limit_s`.

        The call must be harmless to repeat after a try that took effect without an answer.
        """
        deadline = None
        while True:
            try:
                return call()
            except UnavailableError as error:
                if deadline is None:
                    deadline = time.monotonic() + limit_s
                    if limit_s:
                        self.notify(f"still waiting: {error.message}")
                if time.monotonic() >= deadline:
                    raise
            self.sleep(RETRY_S)
