# SPDX-License-Identifier: BSD-3-Clause
"""The output of a rollback."""

import contextlib
from collections.abc import Iterator

import click


@contextlib.contextmanager
def printed_notes() -> Iterator[None]:
    """Prints the notes of an exception, Ctrl-C included, to standard error."""
    try:
        yield
    except BaseException as error:
        for note in getattr(error, "__notes__", ()):
            click.echo(note, err=True)
        raise
