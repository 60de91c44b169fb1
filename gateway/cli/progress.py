# SPDX-License-Identifier: BSD-3-Clause
"""Shows the progress of a library operation."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from gateway.base.progress import Progress, ProgressCallback
from gateway.cli.app import App, console


@contextlib.contextmanager
def progress_bar(app: App) -> Iterator[ProgressCallback | None]:
    """Draws a bar for each step on standard error. Yields None with --json or no terminal."""
    if app.json or not os.isatty(2):
        yield None
        return
    from rich import progress as rich  # noqa: PLC0415

    title = rich.TextColumn("{task.description}", markup=False)
    columns = (title, rich.BarColumn(), rich.TaskProgressColumn(), rich.TimeRemainingColumn())
    with rich.Progress(*columns, console=console(stderr=True), redirect_stdout=False) as bars:
        tasks: dict[str, rich.TaskID] = {}

        def show(now: Progress) -> None:
            if now.step not in tasks:
                tasks[now.step] = bars.add_task(now.step, total=now.total)
            bars.update(tasks[now.step], completed=now.done, total=now.total)

        yield show
