# SPDX-License-Identifier: BSD-3-Clause
"""Shows the progress of a library operation."""

import contextlib
import functools
import os
import time
from collections.abc import Iterator

lazy from rich import progress as rich

from gateway.cli.app import App, console
lazy from gateway.base.progress import Progress, ProgressCallback

QUERY_DELAY_S = 1.0


@contextlib.contextmanager
def progress_bar(app: App, *, transient: bool = False) -> Iterator[ProgressCallback | None]:
    """Draws a bar for each step on standard error. Yields None with --json or no terminal."""
    if app.json or not os.isatty(2):
        yield None
        return
    title = rich.TextColumn("{task.description}", markup=False)
    columns = (title, rich.BarColumn(), rich.TaskProgressColumn(), rich.TimeRemainingColumn())
    with rich.Progress(
        *columns, console=console(stderr=True), redirect_stdout=False, transient=transient
    ) as bars:
        tasks: dict[str, rich.TaskID] = {}

        def show(now: Progress) -> None:
            if now.step not in tasks:
                tasks[now.step] = bars.add_task(now.step, total=now.total)
            bars.update(tasks[now.step], completed=now.done, total=now.total)

        yield show


@contextlib.contextmanager
def query_bar(app: App) -> Iterator[ProgressCallback]:
    """For a query that is usually fast: the bars appear after a delay, and vanish at the end."""
    due = time.monotonic() + QUERY_DELAY_S
    with contextlib.ExitStack() as stack:
        start = functools.cache(lambda: stack.enter_context(progress_bar(app, transient=True)))

        def show(now: Progress) -> None:
            if time.monotonic() >= due and (bar := start()) is not None:
                bar(now)

        yield show
