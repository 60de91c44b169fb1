# SPDX-License-Identifier: BSD-3-Clause
"""What a daemon does beside answering, as tasks that do not die silently.

A daemon that goes on without a part of itself looks well: it serves, but its sessions never run out
or it sends no heartbeats. So a task that fails is told to the event loop's exception handler; that
of a daemon (gateway/daemon/lifecycle.py) logs it and ends the process, which its supervisor starts
again.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

FATAL = "fatal"
"""In the context of the exception handler: the name of the task that failed."""


def start[T](work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
    """Runs `work` as a task; `name` says in the log what does not work without it."""
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(_ended)
    return task


async def stop(task: asyncio.Task[Any] | None) -> None:
    """Cancels a task and waits until it has ended. How it ended is no matter: that was told."""
    if task is not None:
        task.cancel()
        await asyncio.wait([task])


def _ended(task: asyncio.Task[Any]) -> None:
    error: BaseException | None
    if task.cancelled():
        error = (
            None
            if task.cancelling()
            else RuntimeError("an operation that the task awaited was cancelled")
        )
    else:
        error = task.exception()
    if error is not None:
        task.get_loop().call_exception_handler(
            {
                "message": f"{task.get_name()} failed",
                "exception": error,
                "task": task,
                FATAL: task.get_name(),
            }
        )
