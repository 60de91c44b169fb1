# SPDX-License-Identifier: BSD-3-Clause
"""The options that choose nbdkit."""

from collections.abc import Callable
from typing import Any

import click

lazy from gateway.nbd.nbdkit import DEFAULT_THREADS, PLUGINS


def plugin_options[Function: Callable[..., Any]](function: Function) -> Function:
    """--plugin and --threads, the same for all that serve volumes over NBD."""
    options = [
        click.option(
            "--plugin", type=click.Choice(PLUGINS),
            help="Serve through nbdkit with this Copygate plugin instead of the built-in NBD "
            "server.",
        ),
        click.option(
            "--threads", type=click.IntRange(1, 256), default=DEFAULT_THREADS, show_default=True,
            help="With --plugin: number of requests per connection that nbdkit handles "
            "concurrently.",
        ),
    ]  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function
