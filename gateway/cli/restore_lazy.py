# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.backup.operations.restore_lazy."""

from gateway.backup.layout import Source
from gateway.backup.operations import restore_lazy
from gateway.backup.operations.restore_lazy import POLL_S
from gateway.backup.repository import Backup
from gateway.base.progress import Monitor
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
