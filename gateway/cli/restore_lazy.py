# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.api.restore_lazy."""

from gateway.api import restore_lazy
from gateway.api.progress import Monitor
from gateway.api.restore_lazy import POLL_S
from gateway.backup.layout import Source
from gateway.backup.repository import Backup
from gateway.cli.app import App
from gateway.cli.progress import progress_bar

__all__ = ["POLL_S", "restore_lazily"]


def restore_lazily(
    app: App, repository: Source, backup: Backup, new: str, *, listen: str | None, streams: int
) -> int:
    """Returns how many bytes were written."""
    with progress_bar(app) as progress:
        monitor = Monitor(progress, notice=app.note)
        return restore_lazy.restore_lazily(
            app, repository, backup, new, listen=listen, streams=streams, monitor=monitor
        )
