# SPDX-License-Identifier: BSD-3-Clause
"""The TLS options of the commands that serve NBD."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click


def tls_options[Function: Callable[..., Any]](prefix: str = "") -> Callable[[Function], Function]:
    """Adds --PREFIXtls, --PREFIXtls-certificates and --PREFIXtls-psk, for `Tls.chosen`."""
    options = [
        click.option(
            f"--{prefix}tls", is_flag=True,
            help="Require TLS with a cluster certificate from NBD clients. Each client can use "
            "only the volumes in its scope.",
        ),
        click.option(
            f"--{prefix}tls-certificates", metavar="DIR", type=click.Path(path_type=Path),
            help="Require TLS with a certificate of the authority in DIR/ca-cert.pem from NBD "
            "clients. DIR also contains server-cert.pem and server-key.pem.",
        ),
        click.option(
            f"--{prefix}tls-psk", metavar="FILE", type=click.Path(path_type=Path),
            help="Require TLS with a pre-shared key from NBD clients. FILE has lines of "
            "USER:HEXKEY.",
        ),
    ]  # fmt: skip

    def decorate(function: Function) -> Function:
        for option in reversed(options):
            function = option(function)
        return function

    return decorate
