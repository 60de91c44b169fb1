# SPDX-License-Identifier: BSD-3-Clause
"""The output of a rollback, and the former location of gateway.transfer.rollback."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from gateway.base.progress import Monitor
from gateway.cli.app import App
from gateway.cli.progress import progress_bar
from gateway.transfer import rollback
from gateway.transfer.rollback import BLOCK, PARALLEL, PIECE, ZEROS

if TYPE_CHECKING:
    from gateway.base.session import Session
    from gateway.records import Snapshot

__all__ = ["BLOCK", "PARALLEL", "PIECE", "ZEROS", "printed_notes", "roll_back"]


@contextlib.contextmanager
def printed_notes() -> Iterator[None]:
    """Prints the notes of an exception, Ctrl-C included, to standard error."""
    try:
        yield
    except BaseException as error:
        for note in getattr(error, "__notes__", ()):
            click.echo(note, err=True)
        raise


def roll_back(
    app: App, session: Session, snapshot: Snapshot, path: str, *, keep: bool
) -> tuple[int, Snapshot | None]:
    with printed_notes(), progress_bar(app) as bar:
        monitor = Monitor(bar, notice=app.note)
        return rollback.roll_back(app, snapshot, path, monitor, keep=keep, take_over=True)
