# SPDX-License-Identifier: BSD-3-Clause
"""Ends the waits of an operation that was cancelled or interrupted.

An operation runs in a scope that knows its `cancel` event. Every wait for the MDS, the IO core or a
rate limit polls the scope of its thread. After Ctrl-C or a cancellation the operation still has to
release what it holds, so each call of that clean-up gets GRACE_S before it is abandoned.
"""

import contextlib
import functools
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field, replace

from gateway.errors import DeadlineError, OperationCancelledError

POLL_S = 0.05
GRACE_S = 0.75
SHORT_GRACE_S = 0.1
"""For the calls after one that was abandoned, so that a frozen server costs GRACE_S only once."""


@dataclass(frozen=True, slots=True)
class _Scope:
    events: tuple[threading.Event, ...] = ()
    handled: BaseException | None = None
    """What the caller was handling when the operation began. It does not concern the operation."""
    abandoned: threading.Event = field(default_factory=threading.Event)

    def is_cancelled(self) -> bool:
        return any(event.is_set() for event in self.events)

    def interruption(self) -> BaseException | None:
        """The first interruption among the exceptions that this thread is handling."""
        found, error, seen = None, sys.exception(), set()
        while error is not None and error is not self.handled and id(error) not in seen:
            seen.add(id(error))
            if isinstance(error, KeyboardInterrupt | SystemExit | OperationCancelledError):
                found = error
            error = error.__context__
        return found


_current: ContextVar[_Scope | None] = ContextVar("scope", default=None)


@contextlib.contextmanager
def scope(cancel: threading.Event | None = None) -> Iterator[None]:
    """Runs an operation. If its clean-up fails, the interruption is raised, not that failure."""
    outer = _current.get() or _Scope(handled=sys.exception())
    inner = outer if cancel is None else replace(outer, events=(*outer.events, cancel))
    before, token = sys.exception(), _current.set(inner)
    try:
        yield
    except Exception as error:
        first = replace(inner, handled=before).interruption()
        if first is None or first is error:
            raise
        raise first from None
    finally:
        _current.reset(token)


def operation[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Runs a function in the scope of its keyword argument `cancel`, if it has one."""

    @functools.wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        with scope(kwargs.get("cancel")):  # type: ignore[arg-type]
            return function(*args, **kwargs)

    return run


def worker[**P, T](function: Callable[P, T], stop: threading.Event) -> Callable[P, T]:
    """The function for other threads, which are cancelled with this thread, or by `stop`."""
    outer = _current.get() or _Scope()
    inner = _Scope((*outer.events, stop), None, outer.abandoned)

    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        token = _current.set(inner)
        try:
            check()
            return function(*args, **kwargs)
        finally:
            _current.reset(token)

    return run


def check() -> None:
    """Raises OperationCancelledError if the operation is cancelled and is not cleaning up yet."""
    current = _current.get()
    if current is not None and current.is_cancelled() and current.interruption() is None:
        raise OperationCancelledError("the operation was cancelled")


def check_call(waited_s: float, *, closing: bool = False) -> None:
    """Raises if a call that a server has not answered for `waited_s` is to be abandoned.

    Closing a volume is `closing`: it is a clean-up even outside an operation.
    """
    current = _current.get() or (_Scope() if closing else None)
    if current is None or waited_s < (SHORT_GRACE_S if current.abandoned.is_set() else GRACE_S):
        return
    if current.interruption() is not None:
        current.abandoned.set()
        raise DeadlineError("the cluster did not respond while the operation was ending")
    if current.is_cancelled():
        current.abandoned.set()
        check()


def sleep(seconds: float) -> None:
    """Waits, but raises as soon as the operation is cancelled."""
    end = time.monotonic() + seconds
    check()
    while (left := end - time.monotonic()) > 0:
        time.sleep(min(left, POLL_S))
        check()
