# SPDX-License-Identifier: BSD-3-Clause
"""The event loop that runs coroutines for blocking callers."""

import asyncio
import inspect

import pytest

from gateway.base import loop


def test_interrupted_start_leaves_no_coroutine_to_warn_about(monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    monkeypatch.setattr(loop, "_loops", [])
    monkeypatch.setattr(asyncio, "new_event_loop", interrupt)
    call = asyncio.sleep(0)
    with pytest.raises(KeyboardInterrupt):
        loop.wait(call)
    assert inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
