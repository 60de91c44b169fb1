# SPDX-License-Identifier: BSD-3-Clause
"""The former location of the steps of flattening in gateway.api.clones."""

from gateway.api import clones
from gateway.api.clones import LET_GO_S, PARALLEL, PIECE, POLL_S
from gateway.base.progress import Monitor
from gateway.cli.app import App
from gateway.cli.progress import progress_bar

__all__ = ["LET_GO_S", "PARALLEL", "PIECE", "POLL_S", "copy_missing", "let_go"]


def copy_missing(app: App, path: str, rate: int | None) -> tuple[int, int]:
    with progress_bar(app) as bar:
        return clones.copy_missing(app, path, rate or 0, Monitor(bar))


def let_go(app: App, path: str, volume_id: int) -> None:
    clones.let_go(app, path, volume_id, Monitor(notice=app.note))
